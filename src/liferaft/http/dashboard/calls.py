"""The gateway through which an operator calls a method.

An ordinary gateway answers strangers, so it does not even say that a method has raised an
exception. An operator must know that, because a command keeps the changes that it made before.
"""

from functools import partial
from typing import Any

from msgspec.structs import replace
from typing_extensions import override

from liferaft.errors import InvalidArgument, PermissionDenied, RemoteError
from liferaft.http.gateway import Gateway
from liferaft.http.problems import Problem
from liferaft.http.route import Route


class OperatorGateway(Gateway):
    """A gateway whose errors say whether the method ran. Only `shows_data` shows an exception."""

    def __init__(self, timeout: float, *, shows_data: bool) -> None:
        # The dashboard checks the host before a request reaches this gateway.
        super().__init__(allow_host=["*"], timeout=timeout)
        self._new_route = partial(_OperatorRoute, shows_data=shows_data)


class _OperatorRoute(Route):
    def __init__(self, *args: Any, shows_data: bool, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._shows_data = shows_data

    @override
    def explain(self, error: BaseException, body: bytes) -> Problem:
        details = super().explain(error, body)
        if details.exception:
            cause = f"{details.exception}: {details.detail}"
        elif isinstance(error, RemoteError):
            cause = RemoteError.__str__(error)  # Only this text always names the class.
        elif type(error) in (InvalidArgument, PermissionDenied):
            # The server sends these alike, whether it has refused the call or the method has.
            caution = "If the method itself has raised this, any changes that it made remain"
            return replace(details, detail=f"{details.detail.rstrip('.')}. {caution}")
        elif details.detail:
            return details  # An error of liferaft says itself whether anything was executed.
        else:
            cause = f"{type(error).__name__}: {error}"
        text = "the call failed, but the method may have run"
        if details.exception or isinstance(error, RemoteError):
            text = "the method ran, and raised an exception"
        if not self.method.is_query:
            text += ". Any changes that it made remain"
        if not self._shows_data:
            cause = "To see the error, start the dashboard with --show-data"
        return replace(details, detail=f"{text}. {cause}", exception="", fields={})
