"""Broken recipes, which their workloads in the simulator must detect."""

from tests.mutation.mutant import Edit, Mutant

MUTANTS = (
    Mutant(
        "let_a_reader_join_a_writer",
        Edit(
            "_fits",
            'claim.kind == "read" and holder.kind == "read"',
            'claim.kind == "read"',
        ),
        simulation={"recipe": "coordination"},
    ),
    Mutant(
        "rely_on_a_lease_after_its_end",
        Edit("Renewal.seconds_left", "VALID_PART * self._seconds", "3 * self._seconds"),
        simulation={"recipe": "coordination"},
    ),
    Mutant(
        "keep_a_cancelled_claim",
        Edit("AsyncSession._claim", "await self._release(held)", "pass"),
        test="test_timeouts_raise_and_leave_no_claim",
        simulation={"recipe": "coordination"},
    ),
    Mutant(
        "reuse_a_fencing_token",
        Edit(
            "Coordination._grant",
            "self._admit(name, [key], self._next_token())",
            "self._admit(name, [key], self._last_token)",
        ),
        failure=47,
        test="test_a_lock_is_granted_in_the_order_of_arrival_with_rising_tokens",
        simulation={"recipe": "coordination"},
    ),
    Mutant(
        "accept_an_old_fencing_token",
        Edit("Fence.check", "token < self.greatest", "False"),
        failure=47,
        test="test_trap_48_a_former_holder_cannot_change_the_protected_object",
    ),
    Mutant(
        "skip_a_revision_in_a_watch",
        Edit("KeyValue.changes", "self._present() + 1", "self._present() + 2"),
        simulation={"recipe": "kv"},
    ),
    Mutant(
        "delete_the_job_of_a_silent_worker",
        Edit("JobQueue._handle_due", "self._fail(job, None)", "self.delete(job.queue, job.id)"),
        simulation={"recipe": "queue"},
    ),
    Mutant(
        "complete_a_job_whose_handler_was_cancelled",
        Edit("_Attempt.note_return", "was_cancelled or task._has_shown_loss", "False"),
        test="test_a_handler_that_returns_because_its_job_is_lost_has_not_done_it",
    ),
    Mutant(
        "run_a_finished_job_again_after_an_outage",
        Edit("AsyncJobs._refusal_of", "self._attempts.get(job.id)", "None"),
        test="test_a_job_that_was_done_during_an_outage_does_not_run_again",
    ),
    Mutant(
        "run_a_suspect_with_other_jobs",
        Edit("AsyncJobs._next", "answer.is_suspect", "False"),
        test="test_after_a_crash_each_job_runs_alone",
    ),
    Mutant(
        "give_a_run_time_to_each_worker",
        Edit(
            "Schedule.claim",
            "schedule.last_wall < run.time_wall <= now() + EARLY_MAX",
            "schedule.last_wall <= run.time_wall <= now() + EARLY_MAX",
        ),
        simulation={"recipe": "schedule"},
    ),
    Mutant(
        "catch_up_with_a_new_definition",
        Edit("_redefine", "max(schedule.last_wall, begin)", "schedule.last_wall"),
        test="test_a_new_definition_has_no_missed_times_but_another_spelling_has",
    ),
    Mutant(
        "let_an_outdated_worker_claim",
        Edit("Schedule._in_force", "schedule.definition.key == key", "True"),
        test="test_a_new_definition_begins_now_and_the_former_one_claims_nothing",
    ),
    Mutant(
        "give_the_schedule_to_the_last_worker_that_starts",
        Edit(
            "Schedule.join",
            "key not in schedule.keys[: schedule.keys.index(schedule.definition.key)]",
            "True",
        ),
        test="test_an_older_definition_returns_only_if_the_newer_one_does_not_answer",
        simulation={"recipe": "schedule"},
    ),
    Mutant(
        "never_return_to_an_older_definition",
        Edit("Schedule.join", "schedule.asked_at = monotonic()", "pass"),
        test="test_an_older_definition_returns_only_if_the_newer_one_does_not_answer",
    ),
    Mutant(
        "leave_an_outdated_worker_unanswered",
        Edit("AsyncCron._keep_definition", "await self._join(worker)", "pass"),
        test="test_an_old_worker_waits_while_a_new_one_lives_and_then_takes_over",
    ),
    Mutant(
        "skip_run_times_silently",
        Edit("Schedule.claim", "_add_skipped(schedule, skipped)", "[]"),
        test="test_missed_times_follow_the_policy",
        simulation={"recipe": "schedule"},
    ),
    Mutant(
        "skip_a_run_time_by_the_clock_of_a_worker",
        Edit("Schedule.skip", "now() - LATE_MAX", "now() + LATE_MAX"),
        test="test_a_worker_whose_clock_is_ahead_cannot_skip_the_coming_runs",
    ),
    Mutant(
        "let_a_busy_worker_use_up_run_times",
        Edit(
            "Schedule.note_skipped",
            "added = _add_skipped(schedule, skipped)",
            "added, schedule.last_wall = _add_skipped(schedule, skipped), _end(skipped[-1])",
        ),
        test="test_a_free_worker_can_claim_a_time_that_a_busy_one_has_noted",
    ),
    Mutant(
        "let_skipped_times_displace_runs",
        Edit("schedule:_add", "bool(each.token) == bool(run.token)", "True"),
        test="test_skipped_times_are_merged_and_push_no_run_out_of_the_history",
    ),
    Mutant(
        "forget_the_taken_permits",
        Edit("RateLimiter.take", "now + within + per", "now + within + per / 2"),
        simulation={"recipe": "limiter"},
    ),
    Mutant(
        "use_a_permit_from_a_late_reply",
        Edit("AsyncRateLimit._take", "began + within", "clock() + within"),
        test="test_a_late_reply_neither_exceeds_the_limit_nor_loses_a_permit",
    ),
    Mutant(
        "count_twice",
        Edit("recipes:Counter.add", "self.set(name, value)", "self.set(name, value + 1)"),
        simulation={"recipe": "counter"},
    ),
)
