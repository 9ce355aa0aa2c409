"""`send` and `send_once`: calls of an actor's method for which the caller does not wait.

Outside of actors, a message is stored through the connection of its stub. Inside an actor, it is
added to the running command, and is committed together with the actor's new state.
"""

from collections.abc import Callable
from typing import Any, Final, ParamSpec

import msgspec

from liferaft.actors.arguments import encode_arguments
from liferaft.actors.client.connection import ActorConnection, checked_text, refuse_in_actor
from liferaft.actors.context import current_attempt
from liferaft.actors.mail import MailRequest, Stored, check_request
from liferaft.actors.tracing import current_trace
from liferaft.errors import UsageError
from liferaft.rpc.context import replica
from liferaft.rpc.runtime.stub import core_of, is_stub

Params = ParamSpec("Params")


class _Message:
    """A checked and encoded message.

    The constructor raises the errors of `send` that can be detected without the cluster.
    """

    def __init__(
        self, method: Callable[..., object], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        replica.check_outside("liferaft.send")
        stub = getattr(method, "__self__", None)
        connection = core_of(stub).connection if is_stub(stub) else None
        if not isinstance(connection, ActorConnection):
            raise UsageError(
                "liferaft.send needs a method of an actor's stub and then its arguments, as in"
                ' send(carts["ann"].add, "tea"). Nothing was sent. For an actor\'s own method, use'
                " liferaft.after(0, self.method); for a served object, @liferaft.oneway"
            )
        signature = connection.interface.methods[method.__name__]
        if signature.is_query:
            raise UsageError(f"{signature.name} is a query, so call it instead. Nothing was sent")
        arguments = encode_arguments(signature, signature.parameters.flatten(args, kwargs))
        self.runner: Final = connection.runner
        self._connection = connection
        self._mail = MailRequest(
            0, "message", connection.actor, signature.name, arguments, trace=current_trace()
        )
        check_request(self._mail)

    def add_to_command(self) -> bool:
        """Give the message to the running command of an actor; return False outside of actors."""
        attempt = current_attempt()
        if attempt is None:
            return False
        if attempt.owner is not None:
            own = attempt.owner.client.address
            other = self.runner.client.address
            if set(own.split(",")).isdisjoint(other.split(",")):
                raise UsageError(
                    f"an actor at {own} cannot send a message to the cluster at {other}. Nothing"
                    " was sent. If both are the same cluster, make `Actors` without `cluster=`"
                )
        attempt.send(self._mail.actor, self._mail.method, self._mail.arguments, self._mail.trace)
        return True

    async def store(self, idempotency_key: str | None = None) -> bool:
        mail = msgspec.structs.replace(self._mail, idempotency_key=idempotency_key)
        response = await self._connection.ask(mail, self._connection.end())
        assert isinstance(response.answer, Stored)
        return response.answer.is_new

    async def store_once(self, idempotency_key: str) -> bool:
        refuse_in_actor("use send_once", "Use liferaft.send, which sends exactly once")
        return await self.store(checked_text("the idempotency key", idempotency_key))


def send(method: Callable[Params, object], /, *args: Params.args, **kwargs: Params.kwargs) -> None:
    """Let an actor run a method in the background: `send(carts["ann"].add, "tea", 1)`.

    This returns when the cluster has stored the message, even if no worker runs. Inside an actor,
    `send` does not block: the message is saved together with the actor's new state, and is not sent
    if the running command fails.

    If the message's method fails, it is retried. After 10 failures, or at once after an exception
    that the method declares with `liferaft.raises`, the message is set aside as a *dead letter*;
    see `Actors.dead_letters`.

    Inside an actor, only the first three of the following errors are possible.

    Args:
        method: a command of an actor's stub.
        *args: the positional arguments of the command.
        **kwargs: its keyword arguments.

    Raises:
        UsageError: if `method` is not a command of an actor's stub, or if you call this in an
            actor's query or in a replicated class.
        BadInput: if the arguments are too large.
        InvalidArgument: if an argument does not fit its annotation.
        Overloaded: if the actor's mailbox is full.
        LimitReached: if the quota or another limit of the cluster is reached.
        Unreachable: if the message could not be sent.
        OutcomeUnknown: if the message may have been stored. At the deadline, this is a
            `CommandTimedOut`.
    """
    message = _Message(method, args, kwargs)
    if not message.add_to_command():
        message.runner.run(message.store())


async def asend(
    method: Callable[Params, object], /, *args: Params.args, **kwargs: Params.kwargs
) -> None:
    """Do the same as `send`, without blocking the event loop."""
    message = _Message(method, args, kwargs)
    if not message.add_to_command():
        await message.store()


def send_once(
    idempotency_key: str,
    method: Callable[Params, object],
    /,
    *args: Params.args,
    **kwargs: Params.kwargs,
) -> bool:
    """Send a message, unless the actor got the same `idempotency_key` in the last 24 hours.

    Unlike `liferaft.send`, this call is safe to repeat after an unknown outcome.

    Args:
        idempotency_key: 1 to 256 characters that identify the message, such as a webhook's id.
        method: a command of an actor's stub.
        *args: the positional arguments of the command.
        **kwargs: its keyword arguments.

    Returns:
        True if the message was added, and False for a duplicate.

    Raises:
        UsageError: if `method` is not a command of an actor's stub, or if you call this in an actor
            or in a replicated class.
        BadInput: if the key is invalid, or the arguments are too large.
        InvalidArgument: if an argument does not fit its annotation.
        Overloaded: if the actor's mailbox is full.
        LimitReached: if the quota or another limit of the cluster is reached.
        Unreachable: if the message could not be sent.
        OutcomeUnknown: if the message may have been stored. At the deadline, this is a
            `CommandTimedOut`.
    """
    message = _Message(method, args, kwargs)
    return message.runner.run(message.store_once(idempotency_key))


async def asend_once(
    idempotency_key: str,
    method: Callable[Params, object],
    /,
    *args: Params.args,
    **kwargs: Params.kwargs,
) -> bool:
    """Do the same as `send_once`, without blocking the event loop."""
    return await _Message(method, args, kwargs).store_once(idempotency_key)
