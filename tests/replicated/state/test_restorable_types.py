"""Types are accepted if their values can be restored, and otherwise refused with the reason."""

import collections
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal, NewType, TypeVar

import msgspec
import numpy.typing as npt
import pydantic
import pytest

from liferaft.errors import ConfigurationError
from liferaft.replicated.state.attribute_types import check_restorable

ThingT = TypeVar("ThingT")
Name = NewType("Name", str)


@dataclass
class Loose:
    payload: Any


class Tree(msgspec.Struct):
    children: "list[Tree]"


class Unsure(msgspec.Struct):
    children: "dict[str, Unsure]"
    lock: threading.Thread


@pytest.mark.parametrize(
    ("hint", "reason"),
    [
        (Any, "Any does not define"),
        (object, "does not know object"),
        (list, "Any does not define"),
        (list[ThingT], "Any does not define"),  # type: ignore[valid-type] # on purpose
        (dict[str, Any], "Any does not define"),
        (list[Loose], "Any does not define"),
        (threading.Thread, "does not know Thread"),
        (dict[str, Unsure], "Unsure.lock: liferaft does not know Thread"),
        (collections.deque[Any], "Any does not define"),
        (collections.defaultdict[str, int], "reading a defaultdict can add a key"),
        (memoryview, "use bytes"),
        (list[msgspec.Raw], "use bytes"),
        (Tree | Loose, "Any does not define"),
        (list[int] | list[str], "several are named `list`"),
        (Annotated[int, msgspec.Meta(gt=0)] | Annotated[int, msgspec.Meta(lt=0)], "named `int`"),
        (pydantic.PositiveInt | tuple[int, int], "a limit cannot be checked"),
        (Name | Annotated[str, msgspec.Meta(pattern="a")], "named `str`"),
        (npt.NDArray[Any], "does not know ndarray"),
    ],
)
def test_a_type_that_loses_information_is_refused_with_the_reason(
    hint: object, reason: str
) -> None:
    with pytest.raises(ConfigurationError, match=rf"^Bank\.it cannot be stored.*{reason}"):
        check_restorable("Bank.it", hint)


@pytest.mark.parametrize(
    "hint", [float, dict[Name, Tree], Literal[1, 2] | float, Sequence[int], Tree | None]
)
def test_the_types_of_msgspec_are_accepted(hint: object) -> None:
    check_restorable("Bank.it", hint)
