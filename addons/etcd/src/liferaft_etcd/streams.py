"""`Stream`: a call with many requests and responses, as its method sees it in either protocol."""

from typing import Final, Protocol

from liferaft_etcd.messages import Message

STREAM_BYTES_MAX: Final = 256 * 1024
"""A stream is full while this much waits for its client."""


class Stream(Protocol):
    """A method sends only while its stream is not full, give or take one page of the store."""

    async def receive(self) -> list[Message]:
        """Wait for requests, and return those that have arrived; none after the client's last.

        Raises `EtcdError` for a malformed one.
        """

    def send(self, response: Message) -> None:
        """Queue a response."""

    @property
    def is_full(self) -> bool:
        """Whether the client has to read before more is sent."""

    async def wait_for_space(self, *, is_urgent: bool = False) -> None:
        """Wait until the stream is not full. An urgent one ignores the others of its connection."""

    def try_hold(self, size_bytes: int) -> bool:
        """Count memory for the connection's limit, and return whether it fits.

        A negative size releases memory. The end of the stream releases all of it.
        """
