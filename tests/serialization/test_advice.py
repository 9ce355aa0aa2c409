"""The advice for types that people try first."""

from collections.abc import Iterable

import pydantic
import pytest

import liferaft
from liferaft.actors.classes import interface_of
from liferaft.rpc.schema.interface import Interface


@pytest.mark.parametrize("hint", [pydantic.SecretStr, pydantic.EmailStr, pydantic.HttpUrl])
def test_a_type_of_pydantic_needs_a_model(hint):
    class Accounts:
        def log_in(self, value: hint) -> None: ...

    with pytest.raises(liferaft.InterfaceError, match=r"only inside a pydantic model.* or dict$"):
        Interface.of(Accounts)


def test_an_actor_should_return_a_list_instead_of_a_stream():
    class Cart:
        def items(self) -> Iterable[int]: ...

    with pytest.raises(liferaft.InterfaceError, match=r"take or return a list instead$"):
        interface_of(Cart)
