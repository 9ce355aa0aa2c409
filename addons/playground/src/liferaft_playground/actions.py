"""Everything that a reader can do to the cluster, and `Run`, the record of those actions."""

import base64
import zlib
from typing import Annotated, Final, Literal, get_args

import msgspec
from msgspec import Meta

from liferaft.errors import ConfigurationError

VERSION: Final = 1
"""Raise this number when a change of the playground gives an old link a different meaning."""

SECONDS_MAX: Final = 600.0
"""The longest run in virtual seconds. Going back replays the run, so it must stay short."""

ACTIONS_MAX: Final = 2_000
RUN_BYTES_MAX: Final = 1024 * 1024

ClientName = Literal["alice", "bob", "carol"]
CLIENTS: Final[tuple[ClientName, ...]] = get_args(ClientName)

Rule = Literal["", "sessions", "commit"]
"""A rule that a run switches off: the stored replies of sessions, or that of Figure 8."""

Time = Annotated[float, Meta(ge=0, le=SECONDS_MAX)]
_Delay = Annotated[float, Meta(ge=0, le=5)]


class _Action(
    msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True, repr_omit_defaults=True
):
    """In JSON, the field `type` has the name of the class."""


# Nodes.


class Kill(_Action, frozen=True):
    """End a node's process. With `is_power_cut`, writes that were not synced may be lost."""

    node: str
    is_power_cut: bool = False


class Restart(_Action, frozen=True):
    """Start a node that is down, with its disk."""

    node: str


class Pause(_Action, frozen=True):
    """Stop a node's process while its clock continues, or let the process continue."""

    node: str
    is_paused: bool = True


class TimeOut(_Action, frozen=True):
    """Let a node's election timer expire now."""

    node: str


class StopTimers(_Action, frozen=True):
    """Stop all election timers, so that only `TimeOut` starts an election; or start them again."""

    is_stopped: bool = True


class SlowDisk(_Action, frozen=True):
    """Make a node's disk slow, or fast again."""

    node: str
    is_slow: bool = True


class TakeSnapshot(_Action, frozen=True):
    """Let a node replace the applied part of its log by a snapshot."""

    node: str


# The network.


class Partition(_Action, frozen=True):
    """Cut these nodes and clients off from all other nodes."""

    side: tuple[str, ...]


class Cut(_Action, frozen=True):
    """Drop everything in one direction."""

    source: str
    target: str


class Block(_Action, frozen=True):
    """Drop the messages of one `traffic.Flight.kind` that a node or a client sends.

    `targets` and `entry_term` narrow the choice: to these receivers, and to entries of this term.
    """

    source: str
    kind: str
    targets: tuple[str, ...] = ()
    entry_term: int = 0


class Heal(_Action, frozen=True):
    """End every `Partition`, `Cut` and `Block`."""


class SetLeak(_Action, frozen=True):
    """Set the probability that a message is lost, and its longest additional delay in seconds."""

    loss: Annotated[float, Meta(ge=0, le=1)] = 0.0
    delay: _Delay = 0.0


# Single messages, by their `traffic.Flight.id`.


class Drop(_Action, frozen=True):
    """Lose a message."""

    message: int


class Delay(_Action, frozen=True):
    """Let a message arrive `seconds` later. Other messages may overtake it."""

    message: int
    seconds: _Delay = 0.2


class Duplicate(_Action, frozen=True):
    """Deliver a message twice."""

    message: int


# Clients.


class Call(_Action, frozen=True):
    """Call a method, written as in Python with literal arguments: `add("milk")`.

    With `stale_at`, a query reads the state of that node. Otherwise it is linearizable.
    """

    client: ClientName
    text: Annotated[str, Meta(max_length=500)]
    stale_at: str = ""


class Automate(_Action, frozen=True):
    """Let a client make calls by itself, or stop that."""

    client: ClientName
    is_on: bool = True


NodeAction = Kill | Restart | Pause | TimeOut | SlowDisk | TakeSnapshot
MessageAction = Drop | Delay | Duplicate
NetworkAction = Partition | Cut | Block | Heal | SetLeak
Action = NodeAction | StopTimers | NetworkAction | MessageAction | Call | Automate


class Run(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    omit_defaults=True,
    repr_omit_defaults=True,
    forbid_unknown_fields=True,
):
    """A run of the playground up to `time`. Equal runs have equal traces, also in the browser.

    In a lesson, the actions follow from its number (from 1) and from `step`, the number of times
    that the reader has continued. Otherwise `actions` lists them with their virtual times.
    """

    seed: Annotated[int, Meta(ge=0, lt=2**53)] = 1
    size: Literal[1, 3, 5] = 3
    rule_off: Rule = ""
    lesson: Annotated[int, Meta(ge=0)] = 0
    step: Annotated[int, Meta(ge=0, le=10)] = 0
    actions: Annotated[tuple[tuple[Time, Action], ...], Meta(max_length=ACTIONS_MAX)] = ()
    time: Time = 0.0

    def link(self) -> str:
        """Return the run as a text for the address of the page."""
        packed = zlib.compress(msgspec.json.encode(self))
        return f"{VERSION}.{base64.urlsafe_b64encode(packed).decode().rstrip('=')}"

    @classmethod
    def from_link(cls, link: str) -> "Run":
        """Return the run of a `link`; raises `ConfigurationError` if the text is not valid."""
        version, _, text = link.partition(".")
        if version != str(VERSION):
            raise ConfigurationError(
                "this link is from another version of the playground, or is not complete"
            )
        try:
            packed = base64.urlsafe_b64decode(f"{text}==")
            data = zlib.decompressobj().decompress(packed, RUN_BYTES_MAX)
            return msgspec.json.decode(data, type=cls)
        except (ValueError, zlib.error, msgspec.DecodeError, RecursionError) as error:
            raise ConfigurationError(f"this link is damaged ({error}): copy it again") from error
