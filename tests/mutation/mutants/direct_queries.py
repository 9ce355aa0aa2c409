"""Each rule for the direct queries of actors in docs/development/actors.md, switched off."""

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
        3,
        "fail_although_other_code_fits",
        Edit("Switchboard._outcome_of", "query.has_other_code", "False"),
        test="test_a_query_moves_to_the_worker_that_has_its_method",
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
        5,
        "answer_with_the_newest_revision",
        Edit(
            "Switchboard._outcome_of",
            "query.revision",
            "self._reader().rows.read(query.mail.actor).revision",
        ),
        test="test_a_waiting_query_sees_a_change_during_its_method",
    ),
    rule(
        6,
        "wait_for_a_lost_worker",
        Edit("Switchboard._tick", "self._check_leases()", "pass"),
        test="test_a_query_moves_away_from_a_lost_worker",
    ),
    rule(
        6,
        "forget_the_crash",
        Edit("Switchboard._check_leases", "UseLog(has_crashed=True)", "UseLog()"),
        test="test_a_query_moves_away_from_a_lost_worker",
    ),
    rule(
        7,
        "keep_a_query_without_its_caller",
        Edit("Switchboard._abandon", "self._deliver(query.desk)", "pass"),
        test="test_a_worker_cancels_a_query_whose_caller_has_left",
    ),
    rule(
        7,
        "run_a_late_copy",
        Edit("Switchboard._peek", "key in self._answered", "False"),
        test="test_a_copy_of_an_answered_call_does_not_run",
    ),
    rule(
        8,
        "share_a_slot",
        Edit("HeldTurns.begin", "self._lacks_query_slot(turn)", "False"),
        test="test_both_paths_share_the_slots_of_a_worker",
    ),
    rule(
        8,
        "overtake_waiting_queries",
        Edit("DirectReader.source_of", 'each.kind == "query"', "False"),
        test="test_no_query_overtakes_one_that_waits_in_the_log",
    ),
    rule(
        9,
        "keep_any_number",
        Edit("Switchboard._peek", "len(self._queries) >= OPEN_MAX", "False"),
        test="test_beyond_a_limit_of_the_leader_a_query_uses_the_log",
    ),
    rule(
        9,
        "keep_any_size",
        Edit("Switchboard._place", "not self._has_headroom(state_bytes)", "False"),
        test="test_beyond_a_limit_of_the_leader_a_query_uses_the_log",
    ),
    rule(
        9,
        "reply_to_a_client_that_does_not_read",
        Edit("Switchboard._outcome_of", "query.call.is_congested", "False"),
        test="test_a_large_reply_to_a_congested_client_uses_the_log",
    ),
    rule(
        10,
        "prefer_a_worker_that_fails",
        Edit("Switchboard._load_of", "len(desk.failures)", "0"),
        test="test_a_worker_whose_queries_fail_gets_few_of_them",
    ),
)
