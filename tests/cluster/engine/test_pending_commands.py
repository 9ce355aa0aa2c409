"""Commands are matched with the log entries that contain them."""

from collections.abc import Sequence

import pytest

from liferaft.cluster.engine.pending import Proposals
from liferaft.errors import InvariantViolated
from liferaft.raft.effects import Accepted, Rejected
from liferaft.raft.types import Entry, EntryKind, NodeId


class Client:
    """Records the outcome of its command."""

    def __init__(self) -> None:
        self.fate: list[tuple[str, object]] = []

    def applied(self, results: Sequence[bytes]) -> None:
        (outcome,) = results
        self.fate.append(("applied", outcome))

    def lost(self, leader: NodeId | None) -> None:
        self.fate.append(("lost", leader))

    def rejected(self, leader: NodeId | None, *, is_overloaded: bool) -> None:
        self.fate.append(("overloaded" if is_overloaded else "rejected", leader))


def command(term: int, index: int) -> Entry:
    return Entry(term=term, index=index, kind=EntryKind.COMMAND, data=b"")


def accepted(*, first: int, clients: int, term: int = 1) -> tuple[Proposals, list[Client]]:
    """Return this number of commands, appended from the index `first` on."""
    proposals = Proposals()
    waiting = [Client() for _ in range(clients)]
    for client in waiting:
        proposals.add(b"", client)
    proposals.take()
    proposals.accepted(Accepted(term=term, first=first, count=clients))
    return proposals, waiting


def test_all_waiting_commands_form_one_batch() -> None:
    proposals = Proposals()
    for data in (b"a", b"b", b"c"):
        proposals.add(data, Client())

    assert (b"a", b"b", b"c") == proposals.take()
    assert () == proposals.take()


def test_an_applied_entry_is_matched_with_its_proposal() -> None:
    proposals, clients = accepted(first=7, clients=3)

    assert proposals.claim(command(1, 8)) is clients[1]
    assert 2 == len(proposals)


def test_an_entry_of_another_term_at_the_index_means_that_the_command_is_lost() -> None:
    """Trap 40: the outcome is unknown, and the command has not necessarily failed."""
    proposals, [client] = accepted(first=7, clients=1, term=1)

    assert proposals.claim(command(2, 7)) is None
    assert [("lost", None)] == client.fate


def test_a_command_of_another_node_has_no_proposal_here() -> None:
    proposals, _ = accepted(first=7, clients=1)

    assert proposals.claim(command(1, 3)) is None


def test_a_rejected_batch_gets_the_name_of_the_leader() -> None:
    proposals, client = Proposals(), Client()
    proposals.add(b"", client)
    proposals.take()

    proposals.rejected(Rejected(leader="n2"))

    assert [("rejected", "n2")] == client.fate


def test_after_a_lost_leadership_each_command_is_lost_once() -> None:
    proposals, clients = accepted(first=7, clients=2)

    proposals.lose_all("n3")
    proposals.lose_all("n1")

    assert [[("lost", "n3")]] * 2 == [client.fate for client in clients]


def test_commands_of_a_new_term_replace_those_at_the_same_indexes() -> None:
    proposals, [first] = accepted(first=7, clients=1, term=1)
    second = Client()
    proposals.add(b"", second)
    proposals.take()

    proposals.accepted(Accepted(term=3, first=7, count=1))

    assert [("lost", None)] == first.fate
    assert proposals.claim(command(3, 7)) is second


def test_a_batch_with_another_size_than_proposed_violates_an_invariant() -> None:
    proposals = Proposals()
    proposals.add(b"", Client())
    proposals.take()

    with pytest.raises(InvariantViolated, match="1 entries were proposed and 2 accepted"):
        proposals.accepted(Accepted(term=1, first=1, count=2))


def test_the_commands_of_an_entry_are_counted() -> None:
    proposals = Proposals()
    proposals.add(b"", Client(), 3)
    proposals.add(b"", Client(), 2)
    proposals.take()
    proposals.accepted(Accepted(term=1, first=7, count=2))
    proposals.claim(command(1, 7))

    assert ([5], 2) == (proposals.accepted_counts, len(proposals))


def test_the_results_of_a_step_go_only_to_the_proposal_of_the_same_term() -> None:
    proposals, [client] = accepted(first=7, clients=1, term=1)
    proposals.partly_applied(command(2, 7), [b"of another client"])
    proposals.partly_applied(command(1, 7), [b"own"])

    assert [("applied", b"own")] == client.fate
