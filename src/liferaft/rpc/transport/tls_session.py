"""`TlsSession`: the encryption of one connection, without I/O.

The session has one user at a time: the event loop (`tls_stream`), or later the thread that uses a
`line_socket`. OpenSSL runs without the GIL, so two users would corrupt its memory.

TLS numbers its records. So the user must send all records that it gets, in order, and must pass all
received bytes to `decrypt`. If it cannot, it must abort the connection.
"""

import contextlib
import ssl
from typing import Final

RECORD_BYTES_MAX: Final = 16 * 1024
"""Maximum number of decrypted bytes in one record (RFC 8446, section 5.1)."""

PIECE_BYTES: Final = 64 * 1024
"""A `MemoryBIO` never shrinks, so large data passes through it in pieces of this size."""


class TlsSession:
    """Converts between data and TLS records. `server_name` is None on the server.

    Errors are stored instead of raised: a thread may find one, but the event loop reports it, after
    the data that came before it.
    """

    def __init__(self, context: ssl.SSLContext, server_name: str | None) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(
            self._incoming,
            self._outgoing,
            server_side=server_name is None,
            server_hostname=server_name,
        )
        self.is_server: Final = server_name is None
        self.received = b""
        """Decrypted bytes. The user removes them when it handles them."""
        self.has_ended = False
        """Whether nothing follows `received`, because the peer has closed or TLS has failed."""
        self.error: ssl.SSLError | None = None
        """Why TLS has failed."""

    @property
    def is_idle(self) -> bool:
        """Whether there is neither data nor an end to report."""
        return not self.received and not self.has_ended

    @property
    def peer_certificate(self) -> object:
        """The result of `ssl.SSLObject.getpeercert`."""
        return self._ssl.getpeercert()

    def continue_handshake(self, records: bytes) -> bool:
        """Process received bytes, and return whether the handshake has succeeded."""
        self._incoming.write(records)
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            self._fail(error)
            return False
        return True

    def take_records(self) -> bytes:
        """Return the records that TLS itself wants to send: handshake messages and alerts."""
        return self._outgoing.read()

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Return the records of `data`, preceded by the answer to a key update if one is due."""
        if len(data) > PIECE_BYTES:
            return b"".join([self.encrypt(piece) for piece in _pieces(data)])
        if self.error is None:
            try:
                written_bytes = self._ssl.write(data)
            except ssl.SSLError as error:
                self._fail(error)
            else:
                assert written_bytes == len(data), "a MemoryBIO is never full"
        return self._outgoing.read()

    def decrypt(self, records: bytes | memoryview) -> None:
        """Add the data of all complete records to `received`."""
        parts = [self.received] if self.received else []
        if len(records) <= PIECE_BYTES:
            self._decrypt_into(parts, records)
        else:
            for piece in _pieces(records):
                self._decrypt_into(parts, piece)
        self.received = b"".join(parts)

    def close(self) -> bytes:
        """Return the records that announce the end of this side's data (`close_notify`)."""
        if self.error is None:
            # `unwrap` raises because the peer's answer is missing. RFC 8446, section 6.1, allows
            # closing without it.
            with contextlib.suppress(ssl.SSLError):
                self._ssl.unwrap()
        return self._outgoing.read()

    def _decrypt_into(self, parts: list[bytes], records: bytes | memoryview) -> None:
        self._incoming.write(records)
        try:
            # OpenSSL does not read ahead, and each read returns a whole record. So no data is left
            # when the buffer is empty, which saves a last read and its exception.
            while self._incoming.pending and not self.has_ended:
                if data := self._ssl.read(RECORD_BYTES_MAX):
                    parts.append(data)
                else:
                    self.has_ended = True
        except ssl.SSLWantReadError:
            pass  # The last record is incomplete, or has no data, like a key update.
        except ssl.SSLError as error:
            self._fail(error)

    def _fail(self, error: ssl.SSLError) -> None:
        # The traceback would form a cycle, and keep OpenSSL's memory until a garbage collection.
        self.error = error.with_traceback(None)
        self.has_ended = True


def _pieces(data: bytes | bytearray | memoryview) -> list[memoryview]:
    view = memoryview(data)
    return [view[start : start + PIECE_BYTES] for start in range(0, len(view), PIECE_BYTES)]
