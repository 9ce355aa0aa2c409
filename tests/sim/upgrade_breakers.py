"""Patches that remove single checks of upgrades; see breakers.py."""

from collections.abc import Callable, Iterable

import pytest
from msgspec.structs import replace

from liferaft.cluster.members.member_table import MemberTable
from liferaft.cluster.node import ClusterNode
from liferaft.raft.types import Configuration
from tests.sim.breakers import Breaker


def _let_count(patch: pytest.MonkeyPatch, choose: Callable[[Iterable[int]], int]) -> None:
    """Enable a feature level that is chosen only from the levels reported so far."""
    target = MemberTable._target

    def broken(self: MemberTable, configuration: Configuration) -> Configuration:
        level = choose(said.level for said in self._infos.values())
        wanted = target(self, configuration)
        return replace(wanted, level=max(level, wanted.level))

    patch.setattr(MemberTable, "_target", broken)


def ignore_the_levels_of_absent_members(patch: pytest.MonkeyPatch) -> None:
    """A member that is away may run an older program."""
    _let_count(patch, min)


def let_the_newest_level_count(patch: pytest.MonkeyPatch) -> None:
    """A node with an older program does not understand the features of a newer level."""
    _let_count(patch, max)
    patch.setattr(ClusterNode, "_check_level", lambda *_: None)


UPGRADE_BREAKERS: tuple[Breaker, ...] = (
    ignore_the_levels_of_absent_members,
    let_the_newest_level_count,
)
