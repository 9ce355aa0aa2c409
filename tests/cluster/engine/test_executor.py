"""The executor holds a message back until the write that it needs is stored."""

from unittest.mock import Mock

from liferaft.cluster.engine.executor import Executor
from liferaft.raft.effects import Send
from liferaft.raft.messages import ReadIndex


def test_a_late_report_of_an_earlier_write_holds_no_message_back() -> None:
    core, deliver, message = Mock(), Mock(), ReadIndex(1, "n1", "n2", 1)
    core.take_effects.return_value = [Send(message, after=2)]
    executor = Executor(core, Mock(), deliver=deliver, on_role=Mock(), handlers={})
    executor.stored(2)
    executor.stored(1)
    executor.run_cycle(0.0)
    executor.flush()

    deliver.assert_called_once_with("n2", (message,))
