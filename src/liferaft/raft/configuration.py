"""Validates cluster configurations, computes membership changes, and tracks the current members.

Section 6: "Once a given server adds the new configuration entry to its log, it uses that
configuration for all future decisions (a server always uses the latest configuration in its log,
regardless of whether the entry is committed)." When the entry is deleted, the previous
configuration is in effect again. membership.py decides when the leader appends a configuration
entry.
"""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from liferaft.errors import ConfigurationError, InvariantViolated
from liferaft.raft.types import CONFIGURATION, Configuration, Entry, NodeId, Promotion

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Configuration).decode


def checked(configuration: Configuration) -> Configuration:
    """Return `configuration` unchanged; raises `ConfigurationError` if it is invalid."""
    if not configuration.voters:
        raise ConfigurationError("a configuration without voters is invalid: name at least one")
    for name in ("voters", "voters_outgoing", "learners", "learners_next", "retired"):
        nodes: tuple[NodeId, ...] = getattr(configuration, name)
        if list(nodes) != sorted(set(nodes)):
            raise ConfigurationError(f"{name} must be sorted and without duplicates, not {nodes}")
    voting = {*configuration.voters, *configuration.voters_outgoing}
    if both := set(configuration.learners) & voting:
        raise ConfigurationError(f"{_names(both)} cannot be both voter and learner")
    outgoing = set(configuration.voters_outgoing) - set(configuration.voters)
    if others := set(configuration.learners_next) - outgoing:
        raise ConfigurationError(
            f"{_names(others)} cannot become a learner: it is not an outgoing voter"
        )
    for promotion in configuration.promotions:
        if promotion.node not in configuration.learners:
            raise ConfigurationError(f"{promotion.node} cannot be promoted: it is not a learner")
        if promotion.replaces and promotion.replaces not in configuration.voters:
            raise ConfigurationError(f"{promotion.replaces} cannot be replaced: it is not a voter")
    if again := set(members(configuration)) & set(configuration.retired):
        raise ConfigurationError(
            f"{_names(again)} was removed before, so its name cannot be used again: choose another"
        )
    return configuration


def members(configuration: Configuration) -> tuple[NodeId, ...]:
    """Return all nodes that receive the log, sorted."""
    return tuple(
        sorted({*configuration.voters, *configuration.voters_outgoing, *configuration.learners})
    )


def is_voter(configuration: Configuration, node_id: NodeId) -> bool:
    """Return whether the node is a voter; in joint consensus, in the old or the new voter set."""
    return node_id in configuration.voters or node_id in configuration.voters_outgoing


def priority_of(configuration: Configuration, node_id: NodeId) -> int:
    """Return the priority of a node; 0 if the configuration names none."""
    return dict(configuration.priorities).get(node_id, 0)


def is_outranked(
    configuration: Configuration, node_id: NodeId, *, except_for: NodeId | None = None
) -> bool:
    """Return whether a voter other than `except_for` has a higher priority than this node."""
    if not configuration.priorities:
        return False
    own = priority_of(configuration, node_id)
    others = set(configuration.voters) - {except_for}
    return any(priority_of(configuration, voter) > own for voter in others)


def first_step(current: Configuration, target: Configuration) -> Configuration:
    """Return the configuration to append first for a change from `current` to `target`.

    If the voters change, this is the joint configuration of section 6, C_old,new. Otherwise no
    majority changes, and `target` itself can be appended.
    """
    assert not current.voters_outgoing
    retired = _retired(current, target)
    target = replace(target, revoked=tuple(sorted({*current.revoked, *target.revoked})))
    if current.voters == target.voters:
        return replace(target, retired=retired)
    outgoing = set(current.voters)
    joint = replace(
        target,
        voters_outgoing=current.voters,
        learners=tuple(node for node in target.learners if node not in outgoing),
        learners_next=tuple(node for node in target.learners if node in outgoing),
        addresses=_sorted_pairs({**dict(current.addresses), **dict(target.addresses)}),
        disks=_sorted_pairs({**dict(current.disks), **dict(target.disks)}),
    )
    # A learner that the same change removes is gone at once.
    return replace(joint, retired=_retired(current, joint))


def after_joint(joint: Configuration) -> Configuration:
    """Return the configuration that ends joint consensus; C_new in section 6."""
    final = replace(
        joint,
        voters_outgoing=(),
        learners=tuple(sorted((*joint.learners, *joint.learners_next))),
        learners_next=(),
    )
    kept = set(members(final))
    return replace(
        final,
        addresses=tuple(pair for pair in joint.addresses if pair[0] in kept),
        disks=tuple(pair for pair in joint.disks if pair[0] in kept),
        retired=_retired(joint, final),
    )


def promoted(configuration: Configuration, nodes: Sequence[NodeId]) -> Configuration:
    """Return `configuration` with the learners in `nodes` promoted to voters.

    If a promoted learner replaces a voter, that voter is removed.
    """
    done = [each for each in configuration.promotions if each.node in nodes]
    replaced = {each.replaces for each in done}
    kept = {*configuration.voters, *configuration.learners} - replaced
    return replace(
        configuration,
        voters=tuple(sorted(({*configuration.voters} - replaced) | {each.node for each in done})),
        learners=tuple(node for node in configuration.learners if node not in nodes),
        promotions=tuple(
            Promotion(each.node) if each.replaces in replaced else each
            for each in configuration.promotions
            if each not in done
        ),
        priorities=tuple(pair for pair in configuration.priorities if pair[0] in kept),
        addresses=tuple(pair for pair in configuration.addresses if pair[0] in kept),
        disks=tuple(pair for pair in configuration.disks if pair[0] in kept),
    )


def encoded(configuration: Configuration) -> bytes:
    """Return the data of a log entry that contains `configuration`."""
    return _encode(configuration)


def decoded(data: bytes) -> Configuration:
    """Return the configuration in the data of an entry; raises `ConfigurationError` if invalid."""
    try:
        return checked(_decode(data))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ConfigurationError(
            f"a log entry contains an invalid configuration: {error}"
        ) from error


class ConfigurationLog:
    """The configurations of the log that are still needed, with the indexes of their entries.

    `latest` is in effect; its entry is at `latest_index`. Earlier configurations are kept because
    the entry of a later one may be deleted, and because a snapshot contains the configuration at
    its index.
    """

    def __init__(self, base: Configuration, index: int, entries: Sequence[Entry]) -> None:
        self._held = [(index, base)]
        self.latest, self.latest_index = base, index
        self.append(entries)

    def bootstrap(self, first: Configuration) -> None:
        """Set the initial members of a new cluster, which were unknown when the node started."""
        if self.latest.voters or len(self._held) > 1:
            raise InvariantViolated(
                f"the cluster cannot be bootstrapped with {first}: it has {self.latest}"
            )
        self.latest = checked(first)
        self._held = [(self.latest_index, first)]

    def append(self, entries: Sequence[Entry]) -> None:
        """Activate any configurations that the newly appended `entries` contain."""
        for entry in entries:
            if entry.kind == CONFIGURATION:
                if entry.index <= self.latest_index:
                    raise InvariantViolated(
                        f"the configuration at {entry.index} follows the one at {self.latest_index}"
                    )
                self._hold(entry.index, decoded(entry.data))

    def truncate_from(self, index: int) -> None:
        """Remove the configurations whose entries are deleted from the log, from `index` on."""
        while len(self._held) > 1 and self._held[-1][0] >= index:
            self._held.pop()
        self.latest_index, self.latest = self._held[-1]

    def at(self, index: int) -> Configuration:
        """Return the configuration in effect at an index that was applied and not compacted."""
        for appended, configuration in reversed(self._held):
            if appended <= index:
                return configuration
        raise InvariantViolated(f"the configuration at {index} was discarded")

    def discard_before(self, index: int) -> None:
        """Discard the configurations that were replaced at `index` or before."""
        while len(self._held) > 1 and self._held[1][0] <= index:
            del self._held[0]

    def _hold(self, index: int, configuration: Configuration) -> None:
        self._held.append((index, configuration))
        self.latest_index, self.latest = index, configuration


def _retired(before: Configuration, after: Configuration) -> tuple[NodeId, ...]:
    return tuple(sorted({*before.retired, *(set(members(before)) - set(members(after)))}))


def _sorted_pairs(pairs: dict[NodeId, str]) -> tuple[tuple[NodeId, str], ...]:
    return tuple(sorted(pairs.items()))


def _names(nodes: set[NodeId]) -> str:
    return ", ".join(sorted(nodes))
