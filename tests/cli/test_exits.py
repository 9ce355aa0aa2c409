"""Exit statuses and error messages."""

import inspect

import pytest

from liferaft import errors
from liferaft.cli.exits import STATUS_BY_ERROR, ExitStatus, message_of, status_of
from liferaft.errors import LiferaftError, RemoteError

ALL_ERRORS = [
    kind
    for _, kind in inspect.getmembers(errors, inspect.isclass)
    if issubclass(kind, LiferaftError)
]


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (errors.AddressError("in use"), 2),
        (errors.ConfigurationError("wrong"), 2),
        (errors.DataDirectoryError("of another node"), 2),
        (errors.InterfaceMismatch("differs"), 2),
        (errors.Unreachable("nobody"), 3),
        (errors.NoLeader("none"), 3),
        (errors.DeadlineExceeded("late"), 4),
        (errors.CommandTimedOut("late"), 4),
        (errors.SessionExpired("gone"), 4),
        (errors.Overloaded("full"), 5),
        (errors.NotStarted("no worker"), 5),
        (errors.InvalidState("unreadable"), 1),
        (errors.NoSuchObject("what"), 5),
        (errors.DamagedLog("bits"), 6),
        (errors.DiskFailed("sync"), 6),
        (errors.InvariantViolated("two leaders"), 6),
        (errors.StubClosed("closed"), 1),
    ],
)
def test_the_exit_status_of_an_error(error: LiferaftError, expected: int) -> None:
    assert expected == status_of(error)


@pytest.mark.parametrize("kind", ALL_ERRORS)
def test_every_exception_class_has_an_exit_status(kind: type[LiferaftError]) -> None:
    assert status_of(kind.__new__(kind)) in set(ExitStatus) - {ExitStatus.OK}


def test_every_row_of_the_table_can_match() -> None:
    kinds = [kind for kind, _ in STATUS_BY_ERROR]
    hidden = [
        kind for n, kind in enumerate(kinds) if any(issubclass(kind, above) for above in kinds[:n])
    ]

    assert [] == hidden


def test_the_message_of_a_remote_error_has_no_traceback() -> None:
    error = RemoteError("ValueError", "no such\nthing", "Traceback\n  File ...")

    assert "ValueError: no such thing" == message_of(error)


def test_the_message_for_a_class_has_a_line_for_each_refusal() -> None:
    lines = message_of(errors.InterfaceError("A.f(x): one\nA.g(y): \x1bother")).splitlines()

    assert ["  A.f(x): one", "  A.g(y): \\x1bother"] == lines[1:]


def test_the_message_of_an_os_error_contains_the_file() -> None:
    error = PermissionError(13, "Permission denied", "/root/data")

    assert "Permission denied: /root/data" == message_of(error)


def test_the_message_of_an_error_without_text_is_its_class() -> None:
    assert "NoLeader" == message_of(errors.NoLeader())
