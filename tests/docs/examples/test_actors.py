"""The periodic work in docs/guides/actors/actors.md."""

from unittest.mock import Mock

import pytest

import liferaft

DAY = 24 * 60 * 60


def charge(cents: int, idempotency_key: str) -> None:
    """The test replaces this with a payment service."""


class Subscription:
    def __init__(self) -> None:
        self.day = 0

    def start(self) -> None:
        if self.day == 0:
            self._begin_day()

    def _begin_day(self) -> None:
        self.day += 1
        liferaft.after(24 * 60 * 60, self._begin_day)
        liferaft.after(0, self._bill, self.day)

    def _bill(self, day: int) -> None:
        charge(50, idempotency_key=f"subscription-{liferaft.key()}-{day}")


@pytest.mark.slow
def test_a_failed_day_keeps_its_dead_letter_while_the_billing_continues(local_actors, monkeypatch):
    service = Mock(side_effect=ConnectionError("the service is down"))
    monkeypatch.setitem(globals(), "charge", service)
    world = local_actors(Subscription, allow_failures=True)
    subscriptions = liferaft.Actors(Subscription)
    subscriptions["ann"].start()
    world.advance(DAY / 2)
    service.reset_mock(side_effect=True)

    world.advance(DAY)

    service.assert_called_once_with(50, idempotency_key="subscription-ann-2")
    assert ["_bill"] == [each.method for each in subscriptions.dead_letters()]
