"""Rates and last values from a sequence of statuses."""

import json

from liferaft.admin.health import summarize
from liferaft.cluster.status.report import ConnectionStatus
from liferaft.http.dashboard.history import History
from tests.admin.reports import follower, leader

ADDRESSES = {"n1": "n1:7400", "n2": "n2:7400"}


def test_rates_come_from_the_clocks_of_the_nodes_and_survive_a_restart() -> None:
    history = History()
    for now, (uptime, commands) in enumerate([(10, 100), (12, 300), (1, 5), (2, 15)]):
        history.add(summarize([leader(uptime=uptime, commands=commands)], {}, {}), now)

    assert [None, 100, None, 10] == [each.commands for each in history.samples]
    assert 1 == json.loads(history.moment(0.5))["sample"]["time_wall"]
    assert 3 == json.loads(history.moment())["sample"]["time_wall"]


def test_a_silent_node_keeps_its_last_values_and_a_removed_one_disappears() -> None:
    history = History()
    history.add(summarize([leader(), follower("n2", applied_index=2)], ADDRESSES, {}), 1)
    history.add(summarize([leader()], ADDRESSES, {"n2": ConnectionStatus("network", "refused")}), 2)
    silent = history.nodes["n2"]
    history.add(summarize([leader()], {"n1": "n1:7400"}, {}), 3)

    assert ("refused", 1, 3) == (silent.problem, silent.seen_wall, silent.lag)
    assert ["n1"] == list(history.nodes)
