"""A set gets a second order, whatever the hashes of its elements are."""

import itertools
import random
from collections.abc import Collection

import pytest

from liferaft.testing.sim.checks.set_order import ELEMENTS_MAX, SetOrder


def check_two_orders(elements: Collection[int]) -> None:
    order = SetOrder([])
    with order.applied(is_changed=False):
        one = list(order.arrange(set(elements)))
    with order.applied(is_changed=True):
        other = list(order.arrange(set(elements)))

    assert sorted(elements) == sorted(one) == sorted(other)
    assert one[0] != other[0]


@pytest.mark.parametrize("size", [2, 3, 6, ELEMENTS_MAX])
def test_elements_with_random_hashes_get_another_first_element(size: int) -> None:
    # Unlike strings, integers have the same hashes in each process.
    hashes = random.Random(size)
    for _ in range(1000):
        check_two_orders([hashes.getrandbits(60) for _ in range(size)])


def test_small_integers_get_another_first_element() -> None:
    for pair in itertools.combinations(range(-3, 30), 2):
        check_two_orders(pair)
