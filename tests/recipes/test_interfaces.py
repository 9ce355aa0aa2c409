"""Each recipe has an interface for `connect` and one for `aconnect`."""

import pytest

from liferaft.recipes.kv import AsyncKeyValue, KeyValue
from liferaft.recipes.lock import AsyncLock, Lock
from liferaft.recipes.todo import AsyncTodo, Todo
from liferaft.rpc.schema.interface import Interface


@pytest.mark.parametrize(
    ("blocking", "awaited"), [(KeyValue, AsyncKeyValue), (Lock, AsyncLock), (Todo, AsyncTodo)]
)
def test_both_forms_have_the_same_methods_and_exceptions(blocking: type, awaited: type) -> None:
    one, other = Interface.of(blocking), Interface.of(awaited)

    assert one.signatures == other.signatures
    for name, method in one.methods.items():
        twin = other.methods[name]
        assert (False, True) == (method.is_async, twin.is_async)
        assert [each.cls for each in method.declared] == [each.cls for each in twin.declared]
