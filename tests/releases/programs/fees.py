"""A module that `warehouse` uses as a value, so that the fingerprint covers all of it."""

from decimal import Decimal

BASE = Decimal("4.90")


def standard():
    return BASE


def express():
    return 3 * BASE
