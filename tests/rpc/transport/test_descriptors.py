"""Connections leave enough file descriptors for the log, however low the limit is."""

import resource

import pytest

from liferaft.rpc.transport import descriptors


@pytest.mark.parametrize(
    ("soft", "expected"),
    [(1_024, 960), (256, 192), (64, 32), (resource.RLIM_INFINITY, None)],
)
def test_the_limit_for_connections(
    monkeypatch: pytest.MonkeyPatch, soft: int, expected: int | None
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (soft, resource.RLIM_INFINITY))

    assert expected == descriptors.connections_max()


@pytest.mark.parametrize(
    ("soft", "hard", "expected"),
    [
        (256, 4_096, [(4_096, 4_096)]),
        (256, 1_048_576, [(descriptors.RAISED_TO_MAX, 1_048_576)]),
        (256, 256, []),
        (1_048_576, 1_048_576, []),
        (256, resource.RLIM_INFINITY, [(descriptors.RAISED_TO_MAX, resource.RLIM_INFINITY)]),
    ],
)
def test_the_soft_limit_is_raised(
    monkeypatch: pytest.MonkeyPatch, soft: int, hard: int, expected: list[tuple[int, int]]
) -> None:
    limits: list[tuple[int, int]] = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: (soft, hard))
    monkeypatch.setattr(resource, "setrlimit", lambda _, limit: limits.append(limit))
    descriptors.raise_limit()

    assert expected == limits


def test_a_lower_limit_is_set_if_macos_refuses_the_highest(monkeypatch: pytest.MonkeyPatch) -> None:
    limits: list[int] = []

    def set_limit(_: int, limit: tuple[int, int]) -> None:
        if limit[0] > 24_576:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(limit[0])

    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    descriptors.raise_limit()

    assert [16_384] == limits
