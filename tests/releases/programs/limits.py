"""Calls at and beyond a limit. Only the releases run this module.

`at_most` checks that the limit is where the program expects it. A later release that moves it
in either direction then replays one of the calls with another result.
"""

import contextlib

import liferaft


def refused(error, function, *arguments, **keywords):
    with contextlib.suppress(error):
        function(*arguments, **keywords)
        raise AssertionError(f"{function} was not refused")


def at_most(limit, function, error=liferaft.BadInput):
    """Call a function with one more than the limit, and then with the limit."""
    refused(error, function, limit + 1)
    return function(limit)


def recipe(name, address):
    return liferaft.connect(liferaft.RECIPES[name], address, name=name, timeout=100)
