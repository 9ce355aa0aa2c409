"""Under the rules of a release, `JobQueue` does exactly what the real code of that release does."""

import pytest

from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import Jobs
from tests.docs.pages import wait_until
from tests.releases.installations import PRESENT, kill
from tests.support.running import output_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]

RANDOM_COMMANDS = """
import hashlib, random, sys
from liferaft.errors import LiferaftError
from liferaft.recipes.queue import Job, JobQueue
from liferaft.replicated.state.digest import encoded_state
from liferaft.testing import ManualClock

clock = ManualClock(queue := JobQueue())
clock._commands.rules = clock._queries.rules = int(sys.argv[1])
stub, draw = clock.stub, random.Random(1)
stub.set_quota(8000)

def fail():
    if isinstance(job := stub.take("q", 10), Job):
        stub.fail(job.id, job.token, "no", "traceback")

commands = [
    lambda: stub.put("q", b"job", attempts=draw.randint(1, 2), key=draw.choice([None, "k"])),
    lambda: stub.take("q", 10),
    lambda: stub.retry("q", queue._last_id - draw.randrange(5)),
    lambda: clock.advance(draw.choice([1, 11, 86400, 3 * 86400])),
    fail,
]
for _ in range(1500):
    try:
        reply = draw.choice(commands)()
    except LiferaftError as error:
        reply = error
    state = hashlib.sha256(repr(encoded_state("JobQueue", queue)).encode()).hexdigest()
    print(repr(reply), stub.status(), state, clock.next_timer_delay)
"""

SHORT_WEEK = """
import runpy
from liferaft.recipes import queue

queue.DEAD_SECONDS = 0.2
runpy.run_module("liferaft", run_name="__main__")
"""


@pytest.mark.parametrize(("old", "level"), [("0.1.0", "1"), ("0.2.0", "4")], indirect=["old"])
def test_random_commands_give_the_same_replies_states_and_timers(old, level):
    expected = old.run("-c", RANDOM_COMMANDS, level).splitlines()

    assert any("QuotaExceeded" in line for line in expected)
    assert expected == PRESENT.run("-c", RANDOM_COMMANDS, level).splitlines()


def test_a_replay_does_not_bring_back_a_dead_letter_that_has_expired(first, tmp_path):
    (address,) = free_addresses(1)
    node = "-c", SHORT_WEEK, "node", "--id=n1", f"--peers=n1={address}", f"--data={tmp_path}"
    with first.start(*node, "--recipes") as process, Jobs("q", cluster=address) as jobs:
        assert "listens on" in output_of(process).readline()
        job_id = jobs.put("job", attempts=1)
        with pytest.raises(ZeroDivisionError), jobs.take():
            _ = 1 / 0
        assert wait_until(lambda: jobs.job(job_id) is None)
        kill(process)

    with PRESENT.start(*node, "--recipes") as process, Jobs("q", cluster=address) as jobs:
        assert "listens on" in output_of(process).readline()
        assert jobs.job(job_id) is None
