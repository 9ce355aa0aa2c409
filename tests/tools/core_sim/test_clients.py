"""The clients of the simulation match each reply with its request."""

from random import Random

from tools.core_sim.clients import Client, History, Load, _Reply
from tools.core_sim.coverage import no_marks
from tools.core_sim.options import CoreOptions
from tools.core_sim.world import CoreWorld


def test_a_late_reply_is_not_taken_for_that_of_the_next_read() -> None:
    """A duplicate of the first read's reply arrives while the second read waits."""
    world = CoreWorld(1, CoreOptions(profile="calm"))
    history = History()
    client = Client(
        1,
        scheduler=world.scheduler,
        network=world.network,
        machines=world.machines,
        history=history,
        acknowledge=world.safety.acknowledged,
        random=Random(1),
        load=Load(),
        marks=no_marks(),
    )
    client.is_over = True  # so that it starts no operation by itself
    client.read(1)
    first = _Reply(client._attempt, [], version=3)
    client._answered(first)
    client.read(2)

    client._answered(first)

    assert 1 == history.reads
    assert not client.is_idle
