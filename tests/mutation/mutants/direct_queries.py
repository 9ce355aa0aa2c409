"""Mutants that give a direct query of an actor a wrong answer, or run it twice.

Each name has the number of a rule in docs/development/actors.md.
"""

from typing import Any

from tests.mutation.mutant import Edit, Mutant

_ONE_NODE = {"recipe": "actors", "nodes": 1, "seconds": 2}
_THREE_NODES = {"recipe": "actors", "nodes": 3, "seconds": 2}


def rule(
    number: int, name: str, *edits: Edit, test: str, simulation: dict[str, Any] | None = None
) -> Mutant:
    return Mutant(f"direct_rule_{number}_{name}", *edits, test=test, simulation=simulation)


MUTANTS = (
    rule(
        1,
        "skip_the_heartbeats",
        Edit(
            "Switchboard._peek",
            "self._host.driver.read(_Confirmation(partial(self._confirm, query)))",
            "self._confirm(query, True)",
        ),
        test="test_a_replaced_leader_gives_no_old_state_to_its_worker",
        simulation=_THREE_NODES,
    ),
    rule(
        2,
        "begin_the_numbers_again",
        Edit("Switchboard._place", "min(self._last_number - 1, first)", "self._last_number - 1"),
        test="test_the_report_for_an_earlier_leader_answers_no_other_query",
    ),
    rule(
        2,
        "accept_the_report_of_any_worker",
        Edit(
            "Switchboard._relay",
            "self._desks.get(worker_id)",
            "next(iter(self._desks.values()))",
        ),
        test="test_only_the_worker_that_has_a_query_can_answer_it",
    ),
    rule(
        3,
        "give_a_new_state_to_old_code",
        Edit("DirectReader.source_of", "row.version", "0"),
        Edit("RunningTurn._load", "self._version > code.version", "False"),
        test="test_a_worker_with_older_code_answers_no_query",
        simulation=_ONE_NODE,
    ),
    rule(
        4,
        "take_a_cold_state_for_none",
        Edit(
            "DirectReader.source_of",
            "if state is not None and not isinstance(state, bytes): return None",
            "state = state if isinstance(state, bytes) else None",
        ),
        test="test_a_query_waits_for_a_state_on_disk",
        simulation=_ONE_NODE,
    ),
    rule(
        7,
        "run_a_late_copy",
        Edit("Switchboard._peek", "key in self._answered", "False"),
        test="test_a_copy_of_an_answered_call_does_not_run",
    ),
)
