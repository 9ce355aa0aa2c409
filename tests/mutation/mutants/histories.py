"""Broken histories of actors, which the simulator must detect.

Each name has the number of a rule in docs/development/actors.md.
"""

from tests.mutation.mutant import Edit, Mutant

_OPTIONS = {"recipe": "actors", "nodes": 1, "seconds": 2}

MUTANTS = (
    Mutant(
        "history_rule_1_never_cut_the_tail",
        Edit("HistoryType.cut", "len(whole) <= self._page_bytes", "True"),
        test="test_the_state_has_only_the_tail_of_a_history",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_2_forget_the_pages_of_the_turn",
        Edit("TurnPages.note_written", "table.store(self._written, page)", "pass"),
        test="test_pages_commit_and_are_undone_with_their_command",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_3_return_the_items_of_the_tail",
        Edit("state:History._items", "deepcopy", "(lambda item: item)"),
        test="test_no_reference_changes_a_stored_item",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_4_use_an_id_again",
        Edit("TurnPages.new_id", "self._turn.number", "1"),
        test="test_a_query_whose_page_was_dropped_runs_again",
        simulation=_OPTIONS,
    ),
    Mutant(
        "history_rule_5_keep_the_pages_of_a_deleted_actor",
        Edit("Pages.commit", "self.drop_all(actor)", "pass"),
        test="test_pages_follow_their_history_and_end_with_it",
        simulation=_OPTIONS,
    ),
)
