"""Broken recipes that their simulated workloads must detect, and a job that runs twice."""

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
        "run_a_finished_job_again_after_an_outage",
        Edit("AsyncJobs._refusal_of", "self._attempts.get(job.id)", "None"),
        test="test_a_job_that_was_done_during_an_outage_does_not_run_again",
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
        "skip_run_times_silently",
        Edit("Schedule.claim", "_add_skipped(schedule, skipped)", "[]"),
        test="test_missed_times_follow_the_policy",
        simulation={"recipe": "schedule"},
    ),
    Mutant(
        "forget_the_taken_permits",
        Edit("RateLimiter.take", "now + within + per", "now + within + per / 2"),
        simulation={"recipe": "limiter"},
    ),
    Mutant(
        "count_twice",
        Edit("recipes:Counter.add", "self.set(name, value)", "self.set(name, value + 1)"),
        simulation={"recipe": "counter"},
    ),
)
