"""`acall`: an awaited call of any method of a stub, in a form that type checkers understand."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from types import CoroutineType
from typing import Any, ParamSpec, TypeVar, overload

from liferaft.rpc.runtime.connection import CallRequest
from liferaft.rpc.runtime.stub import call_from_any_loop, core_of, is_stub, method_of_stub
from liferaft.rpc.runtime.threads import to_thread
from liferaft.rpc.runtime.workers import awaited
from liferaft.rpc.schema.members import SETTER_MARK
from liferaft.rpc.wire.frames import BRIEF_POLL, POLL_KEY

ResultT = TypeVar("ResultT")
Params = ParamSpec("Params")


@overload
async def acall(
    method: Callable[Params, Awaitable[ResultT]], /, *args: Params.args, **kwargs: Params.kwargs
) -> ResultT: ...
@overload
async def acall(
    method: Callable[Params, Iterator[ResultT]], /, *args: Params.args, **kwargs: Params.kwargs
) -> AsyncIterator[ResultT]: ...
@overload
async def acall(
    method: Callable[Params, ResultT], /, *args: Params.args, **kwargs: Params.kwargs
) -> ResultT: ...
async def acall(method: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a method of a stub, and await its result.

    `await acall(counter.add, 5)` is the same as `await counter.add(5)` with a stub from `aconnect`.
    Type checkers reject the second form if the interface declares `add` with `def`; in the first,
    they check the arguments and the result. `acall` also takes a stub from `connect`, and does not
    block the event loop then. A stream becomes an async iterator. For a property, use
    `acall(getattr, stub, name)` or `acall(setattr, stub, name, value)`.

    Args:
        method: a method of a stub.
        *args: its positional arguments.
        **kwargs: its keyword arguments.

    Returns:
        The result of the call. If the call fails, its exception is raised.
    """
    if method in (getattr, setattr) and is_stub(args[0]):
        name = args[1] + (SETTER_MARK if method is setattr else "")
        method = method_of_stub(args[0], name)
        args = args[2:]
    stub = getattr(method, "__self__", None)
    if not hasattr(method, "is_blocking") or not is_stub(stub):
        result = method(*args, **kwargs)  # an async stub, a mock, or no stub
        return await (result if type(result) is CoroutineType else awaited(result))
    signature = core_of(stub).connection.interface.methods[method.__name__]
    if not (signature.has_streams or signature.is_oneway):
        return await call_from_any_loop(stub, signature, signature.parameters.flatten(args, kwargs))
    result = await to_thread(lambda: method(*args, **kwargs))
    return result if signature.result_items is None else result.awaited()


def call_as_poll(
    query: Callable[..., ResultT],
    values: tuple[Any, ...],
    seconds: float,
    *,
    is_brief: bool = False,
) -> Awaitable[ResultT]:
    """Call a query of an async stub as a poll (`frames.POLL_KEY`), with all its parameters.

    With `is_brief`, the answer usually comes at once, so silence suggests a dead server.
    """
    if not is_stub(stub := getattr(query, "__self__", None)):
        return acall(query, *values)
    connection = core_of(stub).connection
    method = connection.interface.methods[query.__name__]
    metadata = {POLL_KEY: BRIEF_POLL if is_brief else ""}
    return connection.call(CallRequest(method, values, seconds, metadata=metadata))
