"""The time limit for a question to another node."""

from typing import Final

QUESTION_TIMEOUT: Final = 3.0
"""Seconds for one call over a new connection.

TCP, TLS, `Hello`, `Bind` and the call take one round trip each: 1.5 s at 300 ms. The rest
is for a pause of each node.
"""
