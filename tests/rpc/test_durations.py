"""A duration of a server or a network that is not a number is refused with its name."""

import pytest

import liferaft
from liferaft.http import Gateway


class Idle:
    def rest(self) -> None: ...


@pytest.mark.parametrize(
    ("cls", "name"),
    [
        (liferaft.Limits, "handshake_timeout"),
        (liferaft.Limits, "silence_max"),
        (liferaft.Leak, "delay_max"),
        (liferaft.SystemNetwork, "frame_timeout"),
        (Gateway, "timeout"),
    ],
)
def test_a_text_is_refused(cls, name):
    with pytest.raises(liferaft.ConfigurationError, match=f"{name} is .*number"):
        cls(**{name: "5"})


def test_a_server_refuses_a_text_before_it_stops():
    with liferaft.serve(Idle(), "127.0.0.1:0") as server:
        with pytest.raises(liferaft.ConfigurationError, match="drain is"):
            server.stop(drain="5")
        assert liferaft.describe(server.address)
