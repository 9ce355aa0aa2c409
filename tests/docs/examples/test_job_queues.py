"""The examples of docs/guides/recipes/job-queues.md."""

from collections.abc import Callable

import pytest

from liferaft.recipes import Jobs


@pytest.mark.slow
def test_emptying_a_queue_deletes_its_jobs(local_actors: Callable[[], object]) -> None:
    local_actors()
    with Jobs("mail") as jobs:
        ready = jobs.put("ann")
        delayed = jobs.put("bob", delay=3600)

    with Jobs("mail") as jobs:
        for state in ("running", "delayed", "ready", "dead"):
            for job in jobs.jobs(state):
                jobs.delete(job.id)

        assert jobs.job(ready) is None
        assert jobs.job(delayed) is None
