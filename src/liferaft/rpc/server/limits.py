"""`Limits`: the limits of one server on its connections and their calls."""

import msgspec

from liferaft.errors import ConfigurationError
from liferaft.rpc.context.deadline import checked_seconds
from liferaft.rpc.transport.base import FRAME_BYTES_CEILING, FRAME_BYTES_MAX
from liferaft.system.durations import Duration


class Limits(msgspec.Struct, frozen=True):
    """Limits of one server; a time is a number of seconds or a `timedelta`.

    `connections_max` is the maximum number of client connections. The server allows fewer if the
    process's limit on open files is too low. `in_flight_max` applies to each connection; a
    cancelled call counts towards that limit until its method has ended. `frame_bytes_max` limits
    the size of one call or result, up to 2 GiB. Clients learn it when they connect.
    """

    connections_max: int = 10_000
    in_flight_max: int = 4_096
    handshake_timeout: Duration = 5.0
    silence_max: Duration = 60.0
    frame_bytes_max: int = FRAME_BYTES_MAX

    def __post_init__(self) -> None:
        checked_seconds("handshake_timeout", self.handshake_timeout)
        checked_seconds("silence_max", self.silence_max)
        if not 0 < self.frame_bytes_max <= FRAME_BYTES_CEILING:
            raise ConfigurationError(
                f"frame_bytes_max is {self.frame_bytes_max}: it must be between 1 and"
                f" {FRAME_BYTES_CEILING}"
            )
