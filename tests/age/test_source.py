"""The counts of a real node reveal a small leak."""

from contextlib import ExitStack
from pathlib import Path

import pytest

import liferaft
from tests.age.classes import Seats
from tests.age.deployment import CLASSES
from tests.age.growth import BLOCKS, COMMANDS, Sample, leaks_of
from tests.age.source import LOWER_BOUNDS, Edit, blocks_and_garbage, edited_source
from tests.cli.provisioned import Provisioned

STORE_REPLY = "        session.replies[number] = reply\n"
LEAK = Edit(
    "replicated/sessions.py",
    STORE_REPLY,
    # The object takes 91 bytes, and its place in the list 8.
    STORE_REPLY + "        globals().setdefault('leaked', []).append(bytes(58))\n",
)


def leaks_of_a_node(directory: Path, *edits: Edit) -> list[str]:
    """Judge six samples of a node, as if it executed 300 commands in each minute."""
    samples = []
    with ExitStack() as stack:
        stack.enter_context(edited_source(directory, [*LOWER_BOUNDS, *edits]))
        cluster = Provisioned(directory, stack, ("n1",), options=(f"--object={CLASSES}:Seats",))
        cluster.start_all()
        seats = cluster.client().connect(Seats)
        stack.callback(liferaft.close, seats)
        for minute in range(6):
            for _ in range(150):
                seats.hold("A1", 3600.0)
                seats.free("A1")
            counts = blocks_and_garbage(cluster.processes["n1"].pid)
            assert counts is not None
            blocks, _ = counts
            samples.append(Sample(60 * minute, "n1", {BLOCKS: blocks, COMMANDS: 300 * minute}))
    return leaks_of(samples, 360)


@pytest.mark.second_tier
@pytest.mark.processes
@pytest.mark.linux("uses several loopback addresses")
class TestARealNode:
    def test_a_leak_of_100_bytes_for_each_command_is_detected(self, tmp_path: Path) -> None:
        (leak,) = leaks_of_a_node(tmp_path, LEAK)
        assert leak.startswith("n1 grows: live blocks")

    def test_without_that_leak_it_passes(self, tmp_path: Path) -> None:
        assert [] == leaks_of_a_node(tmp_path)
