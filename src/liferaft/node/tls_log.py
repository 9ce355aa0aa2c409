"""Reports the TLS handshakes that fail on a node, which its listeners do not report."""

import ssl
from collections.abc import Callable
from typing import Final

from typing_extensions import override

_TLS_REASONS: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client has no certificate",
    "WRONG_VERSION_NUMBER": "the client does not use TLS",
    "RECORD_LAYER_FAILURE": "the client does not use TLS",
    "HTTP_REQUEST": "the client speaks HTTP, which this port does not serve",
    "TLSV1_ALERT_UNKNOWN_CA": "the client does not trust the certificate of this node",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the client does not accept the certificate of this node",
}


def watch_handshakes(context: ssl.SSLContext, refused: Callable[[str, str], None]) -> None:
    """Call `refused` with the client and the reason when a handshake of this server fails.

    The address of the client is unknown at this level.
    """

    class LoggingObject(ssl.SSLObject):
        @override
        def do_handshake(self) -> None:
            try:
                super().do_handshake()
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError, ssl.SSLEOFError):
                raise  # The handshake continues, or the client has only tested the port.
            except ssl.SSLError as error:
                refused("a TLS connection", _tls_reason(error))
                raise

    context.sslobject_class = LoggingObject


def _tls_reason(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the client's certificate is not valid: {error.verify_message}"
    reason = error.reason or "the handshake failed"
    return _TLS_REASONS.get(reason, reason.lower().replace("_", " "))
