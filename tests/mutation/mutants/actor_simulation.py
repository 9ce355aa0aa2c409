"""Broken actors, which their workload in the simulator must detect."""

from tests.mutation.mutant import Edit, Mutant

_OPTIONS = {"recipe": "actors", "nodes": 1, "seconds": 2}

MUTANTS = (
    Mutant(
        "keep_the_changes_of_a_failed_actor_command",
        Edit("RunningTurn._undo", "self._loaded = None", "pass"),
        simulation=_OPTIONS,
    ),
    Mutant(
        "ignore_the_cancellation_of_an_actor_timer",
        Edit("Reports._timers_after", "each.call_id not in cancelled", "True"),
        simulation=_OPTIONS,
    ),
    Mutant(
        "wake_no_watch_of_an_actor",
        Edit("Rows.write", "old.revision != new.revision", "False"),
        simulation=_OPTIONS,
    ),
    Mutant(
        "let_an_actor_timer_overtake_mail",
        Edit("Mailboxes.next_mail", "timer.order < mail.order", "timer.ready <= monotonic()"),
        simulation=_OPTIONS,
    ),
    Mutant(
        "drop_the_mail_of_an_actor_that_deletes_itself",
        Edit(
            "Reports._complete",
            "effects = report.effects",
            "effects = report.effects\n"
            "if effects and effects.is_deleted: self._mailboxes.empty(mailbox)",
        ),
        simulation=_OPTIONS,
    ),
    Mutant(
        "end_the_running_turn_of_a_deleted_actor",
        Edit("Deletions._drop_all", "turn.is_void = True", "self._placement.end_turn(turn)"),
        simulation=_OPTIONS,
    ),
)
