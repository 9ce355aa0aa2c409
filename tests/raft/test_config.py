"""The validation of settings."""

import pytest
from msgspec.structs import replace

from liferaft.errors import ConfigurationError
from liferaft.raft.config import RaftConfig, checked


def test_the_defaults_are_valid() -> None:
    config = RaftConfig()

    assert config == checked(config)


@pytest.mark.parametrize("seconds", [0.0, -1.0, float("nan"), float("inf")])
def test_times_must_be_positive_and_finite(seconds: float) -> None:
    with pytest.raises(ConfigurationError, match="election_timeout must be a positive number"):
        checked(RaftConfig(election_timeout=seconds))


def test_limits_must_be_at_least_1() -> None:
    with pytest.raises(ConfigurationError, match="inflight_messages_max must be at least 1"):
        checked(RaftConfig(inflight_messages_max=0))


def test_the_election_timeout_must_exceed_two_heartbeat_intervals() -> None:
    with pytest.raises(ConfigurationError, match="at least 2 times heartbeat_interval"):
        checked(RaftConfig(election_timeout=0.3, heartbeat_interval=0.2))


@pytest.mark.parametrize("name", ["inflight_bytes_max", "uncommitted_bytes_max"])
def test_the_queues_must_hold_a_full_message(name: str) -> None:
    with pytest.raises(ConfigurationError, match=f"{name} 10 must not be below append_bytes_max"):
        checked(replace(RaftConfig(), **{name: 10}))
