"""`Layout`: one description for all kinds of record classes."""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from msgspec import UNSET

STAND_IN: Final = "__liferaft_stand_in__"
"""The attribute that marks a Struct as the wire type of a record, and has its `Layout`."""


class Field(NamedTuple):
    """A field of a record."""

    name: str
    hint: Any
    is_required: bool
    factory: object = None
    """The function that makes the default value, if there is one."""
    default: Any = UNSET
    """The default value if the field is optional and has no factory."""


class Layout(NamedTuple):
    """The fields of a record class, and how to read and create its instances."""

    cls: type[Any]
    """The exact class of the instances."""
    fields: list[Field]
    create: Callable[[dict[str, Any]], Any]
    read: Callable[[Any, str, Any], Any] = getattr
    options: Mapping[str, Any] = {}
    """The msgspec options that give a generated Struct the same encoding as this class."""
    is_native: bool = True
    """Whether msgspec encodes and decodes all fields."""
    runs_user_code: bool = False
    """Whether `create` runs code that may change the fields."""
    reset: Callable[[Any, str, Any], None] | None = None
    """Sets a field of an instance again; None without a hook such as `__post_init__`."""
    excluded: frozenset[str] = frozenset()
    """The fields of the class that `fields` leaves out on purpose."""
    needs_admission: bool = False
    """Whether `create` refuses some new values that it accepts from the log."""
    can_cache: bool = False
    """Whether it is a model with a private attribute or a `cached_property`. These may refer to the
    model's fields, and its `==` compares them too."""

    def without(self, names: frozenset[str]) -> "Layout":
        """Return a layout that does not encode these fields."""
        fields = [field for field in self.fields if field.name not in names]
        return self._replace(fields=fields, excluded=names, is_native=False) if names else self


def factory_of(field: Any) -> object:
    """Return the default factory of a field of a Struct, a dataclass or a model, or None."""
    return field.default_factory if callable(field.default_factory) else None
