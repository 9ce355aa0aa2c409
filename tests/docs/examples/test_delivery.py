"""The examples of docs/explanation/delivery.md."""

import time
from typing import Any
from unittest.mock import Mock

import pytest

import liferaft
from liferaft.interceptors import Invocation, Proceed


class Wallet:
    def __init__(self) -> None:
        self.balance = 0
        self.payments: dict[str, int] = {}

    def deposit(self, payment_id: str, cents: int) -> None:
        if payment_id in self.payments:
            return  # An earlier attempt got through.
        self.balance += cents
        self.payments[payment_id] = cents


TEMPORARY = (
    liferaft.OutcomeUnknown,
    liferaft.Unreachable,
    liferaft.NoLeader,
    liferaft.Overloaded,
    liferaft.NotStarted,
)


def deposit_until_done(wallet: Wallet, payment_id: str, cents: int) -> None:
    while True:
        try:
            return wallet.deposit(payment_id, cents)
        except TEMPORARY:
            time.sleep(1)


def test_a_deposit_counts_once_although_its_replies_are_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(globals(), "time", Mock())
    errors = [liferaft.CommandTimedOut(), liferaft.OutcomeUnknown()]

    async def lose_reply(invocation: Invocation, proceed: Proceed) -> Any:
        result = await proceed(invocation)
        if errors:
            raise errors.pop()
        return result

    wallet = Wallet()
    with liferaft.serve(wallet, "127.0.0.1:0") as server:
        stub = liferaft.connect(Wallet, server.address, interceptors=[lose_reply])
        deposit_until_done(stub, "payment-1", 30)
        liferaft.close(stub)

    assert ([], 30) == (errors, wallet.balance)
