"""Random commands on lines keep their guarantees, and the checks find a planted fault."""

import pytest

from liferaft.rpc.protocol.outgoing import OutgoingCalls
from liferaft.rpc.transport.line_socket import can_detach_sockets
from tests.replicated import random_commands

pytestmark = [
    pytest.mark.slow,
    pytest.mark.processes,
    pytest.mark.skipif(not can_detach_sockets(), reason="this platform has no lines"),
]


def test_commands_run_once_with_tls_while_leaders_fail_and_sessions_expire():
    ledger = random_commands.run(episodes=1, seed=1)

    assert [] == ledger.faults
    assert ledger.counts["replies on lines"] > 0


@pytest.mark.second_tier
def test_an_adopted_command_with_a_new_number_is_found(monkeypatch):
    adopt = OutgoingCalls.adopt

    def with_new_number(calls, *arguments, **options):
        calls.session.next_number += 1
        adopt(calls, *arguments, **options)

    monkeypatch.setattr(OutgoingCalls, "adopt", with_new_number)

    ledger = random_commands.run(episodes=1, seed=2)

    assert any(fault.startswith("executed twice") for fault in ledger.faults)
