"""Random calls on real sockets keep their guarantees, and the checks find planted faults."""

import pytest

from liferaft.rpc.protocol.last_call import Action, LastCall
from liferaft.rpc.transport.line_socket import can_detach_sockets
from tests.rpc import random_calls

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not can_detach_sockets(), reason="this platform has no lines"),
]


def test_calls_keep_their_guarantees_while_lines_are_cut_and_servers_restart():
    ledger = random_calls.run(calls=2 * random_calls.EPISODE_CALLS, seed=1)

    assert ledger.faults == []
    assert [name for name in random_calls.REQUIRED if not ledger.counts[name]] == []


@pytest.mark.second_tier
def test_a_claim_that_always_executes_is_found(monkeypatch):
    monkeypatch.setattr(LastCall, "claim", lambda *_: (Action.EXECUTE, b""))

    ledger = random_calls.run(calls=random_calls.EPISODE_CALLS, seed=1)

    assert any(fault.startswith("executed twice") for fault in ledger.faults)
