"""A server with authentication shows tracebacks and causes only to `admin` and `peer`."""

import logging
import traceback
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

import liferaft
from liferaft.rpc.server import withheld
from liferaft.rpc.server.access import Tokens

TOKENS = {role: role * 20 for role in ("reader", "admin", "peer")}


class Broken(Exception):
    pass


def refusal() -> ValueError:
    error = ValueError("try again")
    error.__cause__ = OSError("the secret cause")
    return error


class Shop:
    def undeclared(self) -> None:
        error = Broken("it failed")
        error.item = "tea"
        raise error from refusal()

    @liferaft.raises(ValueError)
    def declared(self) -> None:
        raise refusal()

    @liferaft.raises(ExceptionGroup)
    def grouped(self) -> None:
        raise ExceptionGroup("several", [refusal()])

    @liferaft.raises(Broken)
    def wrapped(self) -> None:
        raise Broken(refusal())

    @liferaft.raises(ValueError)
    def streamed(self) -> Iterator[int]:
        yield 1
        raise refusal()

    @liferaft.raises(Broken)
    def passed_on(self) -> None:
        nested = liferaft.RemoteError("ConnectionError", "reset", "the secret cause")
        raise Broken(*nested.args)

    @liferaft.raises(KeyError)
    def missing(self) -> None:
        raise KeyError("tea")


@pytest.fixture
def shops():
    tokens = Tokens({token: [role] for role, token in TOKENS.items()})
    with liferaft.serve(Shop(), "127.0.0.1:0", tokens=tokens) as server:
        stubs = {
            role: liferaft.connect(Shop, server.address, token=token, timeout=60)
            for role, token in TOKENS.items()
        }
        yield stubs
        for stub in stubs.values():
            liferaft.close(stub)


def raised_by(method):
    with pytest.raises((Broken, ValueError, KeyError, ExceptionGroup)) as raised:
        list(method())
    return raised.value


def printed(error):
    errors = [error, *(each for each in error.args if isinstance(each, Exception))]
    return "".join(line for each in errors for line in traceback.format_exception(each))


METHODS = ["undeclared", "declared", "grouped", "wrapped", "streamed"]


@pytest.mark.parametrize("method", METHODS)
def test_a_weak_role_gets_no_details_and_the_server_logs_them(shops, method, caplog):
    # After a few calls, the stub uses a line.
    for _ in range(20):
        error = raised_by(getattr(shops["reader"], method))

        assert "secret" not in printed(error)
        assert "in the log of the server" in error.remote_traceback
    assert "the secret cause" in caplog.text


@pytest.mark.parametrize("role", ["admin", "peer"])
@pytest.mark.parametrize("method", METHODS)
def test_admins_and_nodes_get_the_details(shops, role, method):
    error = raised_by(getattr(shops[role], method))

    assert "the secret cause" in printed(error)
    assert __file__ in error.remote_traceback


def test_the_args_of_a_nested_error_have_no_traceback(shops):
    assert ("ConnectionError", "reset") == raised_by(shops["reader"].passed_on).args


def test_the_exception_of_the_application_keeps_its_attributes(shops):
    error = raised_by(shops["reader"].undeclared)

    assert isinstance(error, Broken)
    assert "tea" == error.item


@pytest.mark.parametrize(
    ("method", "level"), [("missing", logging.INFO), ("declared", logging.WARNING)]
)
def test_a_declared_exception_does_not_fill_the_log(shops, method, level, caplog):
    caplog.set_level(logging.INFO, "liferaft.rpc")
    for _ in range(3):
        raised_by(getattr(shops["reader"], method))

    (record,) = (each for each in caplog.records if "declared exception" in each.getMessage())
    assert level == record.levelno
    assert __file__ in record.getMessage()


def test_each_kind_is_logged_again_after_the_interval(monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(withheld, "time", clock)
    log = withheld.WithheldLog()
    assert log.is_due("buy", "KeyError")
    assert log.is_due("buy", "OSError")
    assert not log.is_due("buy", "KeyError")

    clock.monotonic = lambda: withheld.INTERVAL

    assert log.is_due("buy", "KeyError")
