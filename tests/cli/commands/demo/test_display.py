"""The demonstration as plain lines and on a terminal."""

import io

import pytest
from rich.console import Console

from liferaft.cli.commands.demo.clients import CallCounts
from liferaft.cli.commands.demo.display import Display, PlainDisplay, RichDisplay, State
from liferaft.cluster.status.report import NodeStatus

STATUS = NodeStatus(
    node_id="n1",
    cluster_name="liferaft",
    role="leader",
    current_term=3,
    leader="n1",
    commit_index=41,
    applied_index=40,
    last_index=42,
)


def state(elapsed: float) -> State:
    return State(
        elapsed=elapsed,
        duration=20.0,
        nodes={"n1": STATUS, "n2": None},
        faults={"n2": "killed"},
        clients={"client 1": CallCounts(added=5, completed=2, failed=1, seen_items=9, seen_done=4)},
    )


def test_plain_lines_have_the_time_and_the_event() -> None:
    output = io.StringIO()
    PlainDisplay(output).event(3.21, "n1 is the leader of term 3")

    assert "   3.2 s  n1 is the leader of term 3\n" == output.getvalue()


def test_plain_lines_show_the_state_every_four_seconds() -> None:
    output = io.StringIO()
    display = PlainDisplay(output)
    for quarter in range(40):
        display.update(state(quarter / 4))

    client = "client 1: 5 items added, 2 completed, 1 failed; sees 9 items, 4 of them done"
    expected = (
        "   4.0 s  20 % done; commit index: n1 41, n2 does not answer\n"
        f"   4.0 s    {client}\n"
        "   8.0 s  40 % done; commit index: n1 41, n2 does not answer\n"
        f"   8.0 s    {client}\n"
    )

    assert expected == output.getvalue()


@pytest.mark.parametrize(
    ("is_ok", "last_line"),
    [(True, "Result: all checks passed."), (False, "Result: CHECKS FAILED.")],
)
def test_the_result_is_the_last_line(is_ok: bool, last_line: str) -> None:
    output = io.StringIO()
    PlainDisplay(output).finish(("a figure",), is_ok=is_ok)

    assert ["a figure", last_line] == output.getvalue().splitlines()


def test_a_terminal_shows_nodes_clients_and_progress() -> None:
    output = io.StringIO()
    display: Display = RichDisplay(
        Console(file=output, force_terminal=True, width=100, color_system=None)
    )
    display.event(1.0, "n1 is the leader of term 3")
    display.update(state(10.0))
    display.finish(("a figure",), is_ok=True)
    display.close()
    text = output.getvalue()

    expected = ("n1 is the leader of term 3", "killed", "41", "client 1", "9 items", "━")

    assert [] == [part for part in expected if part not in text]
    assert "all checks passed" in text
