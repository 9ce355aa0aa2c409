"""The producer and the worker of RQ for the section `jobs`.

RQ's default worker forks for each job, so its process imports this small module and not `jobs`.
"""

from typing import Final

import redis
import rq

NotListening: Final = redis.ConnectionError


def _connect(address: str) -> redis.Redis:
    return redis.Redis.from_url(f"redis://{address}")


async def ping(address: str) -> bool:
    """Return True, or raise `NotListening` while Redis starts."""
    with _connect(address) as connection:
        return bool(connection.ping())


def fill(address: str, count: int) -> None:
    """Put trivial jobs. Like those of liferaft, they keep no result."""
    with _connect(address) as connection:
        jobs = [rq.Queue.prepare_data(abs, (each,), result_ttl=0) for each in range(count)]
        rq.Queue(connection=connection).enqueue_many(jobs)


async def work(address: str, class_name: str) -> int:
    """Run a worker until the queue is empty, and return the number of its successful jobs."""
    with _connect(address) as connection:
        worker = getattr(rq, class_name)(["default"], connection=connection)
        # Jobs do not need the listener for remote commands, and stopping it can take a minute.
        worker.subscribe = lambda: None
        worker.work(burst=True, logging_level="WARNING")
        worker.refresh()
        return int(worker.successful_job_count)
