"""The encoded forms of the standard containers: `Counter`, `OrderedDict`, `deque`, `defaultdict`.

Each is encoded as a plain list or dict, unless it has a *setting*: a `maxlen` or a factory. Then a
deque is `{"items": list, "maxlen": n}`, and a defaultdict is `[dict, name of the factory]`. The two
forms of a container have different MessagePack types, so a decoder can tell them apart.

Checklist for a new container:

1. Add it to `_CLASSES`, and extend the functions below. A subclass of `dict` belongs in
   `DICT_KINDS` instead, with which the annotation `dict` also accepts it.
2. Give it an `erased_type` and a wire type in `StandardContainerConverter`.
3. Stored state. The following places name the containers again. They treat only a subclass of
   `dict` as a mapping, and would visit just the keys of another mapping, such as a `ChainMap`.
   - `_check_for` and `_Restorer` in `stored/encoding_check.py` must visit its items.
   - `_CONSTANT_FACTORIES` in `stored/field_check.py` allows it as a default factory.
   - `_measure` in `replicated/state/splitting.py` must count its items. The other functions
     there let a snapshot store a large one in pieces, if `_is_divisible` allows it.
   - `_is_mutable` in `replicated/state/attribute_types.py` refuses it in a class body.
   - `_COLLECTIONS` in `replicated/blob_type.py` and in
     `replicated/versions/shared_variables.py` lists the classes whose items they search.
   - `_Walk` and `_fill_container` in `replicated/state/graph.py` store it in an invalid state.
   - `_columns_of` in `actors/state/untyped.py` advises an annotation for it.
4. Descriptions. `_ITEMS` and `_DICTS` in `rpc/schema/generation.py` find it by its name. If it has
   a setting, `rpc/schema/compatibility.py` must convert its items between two versions.
5. Search for `deque` and `OrderedDict` in `src`. The remaining places only display values.
"""

import numbers
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection
from decimal import Decimal
from types import GenericAlias
from typing import Any, Final, get_args, get_origin

from liferaft.serialization.context import current_source
from liferaft.serialization.errors import BeyondLimit
from liferaft.serialization.types.custom import CODECS

DICT_KINDS: Final = (Counter, OrderedDict, defaultdict)
_CLASSES: Final = (*DICT_KINDS, deque)
BY_NAME: Final[dict[str, Any]] = {cls.__name__: cls for cls in _CLASSES}

NAME_KEY: Final = "liferaft_container"
"""The key of the container's name in the metadata of a public wire type."""

PLAIN_NUMBERS: Final = frozenset({int, float, bool})
BAD_COUNTS: Final = "Expected numbers as the counts of a `Counter`: use a `dict` for other values"
"""Only a new value gets this refusal, and no replay."""

_FACTORIES: Final = {cls.__name__: cls for cls in (int, float, str, list, dict, set, deque)}


def is_container(cls: object) -> bool:
    """Return whether this is one of the four classes, and no codec replaces its encoding."""
    return cls in _CLASSES and cls not in CODECS


def items_hint(hint: Any) -> Any:
    """Return the annotation of the plain list or dict that has the items of a container."""
    cls = get_origin(hint) or hint
    arguments = get_args(hint)
    if cls is Counter and arguments:
        arguments = (arguments[0], int)
    base = list if cls is deque else dict
    return GenericAlias(base, arguments) if arguments else base


def items_of(value: Any) -> Any:
    """Return a plain list or dict. msgspec would ignore the `move_to_end` of an `OrderedDict`."""
    return list(value) if type(value) is deque else dict(value.items())


def setting_of(value: object) -> int | str | None:
    """Return the `maxlen` or the name of the factory; raises `ValueError` for another factory."""
    if type(value) is deque:
        return value.maxlen
    if type(value) is not defaultdict or value.default_factory is None:
        return None
    if value.default_factory not in _FACTORIES.values():
        raise ValueError(
            f"the factory of a `defaultdict` must be None or one of {', '.join(_FACTORIES)}:"
            " use a plain `dict`"
        )
    return value.default_factory.__name__


def wrap(cls: type, items: Any, setting: object) -> Any:
    """Return the encoded form of a container with these items."""
    if setting is None:
        return items
    return {"items": items, "maxlen": setting} if cls is deque else [items, setting]


def unwrap(cls: type, form: Any) -> tuple[Any, Any]:
    """Return the items and the setting of an encoded form."""
    if cls is deque and type(form) is dict:
        return form["items"], form["maxlen"]
    if cls is defaultdict and type(form) in (list, tuple):
        items, factory = form
        return items, factory
    return form, None


def form_of(value: object) -> Any:
    """Return the encoded form of a container, with its items unchanged."""
    return wrap(type(value), items_of(value), setting_of(value))


def build(cls: type, items: Any, setting: Any) -> Any:
    """Make a container from received data."""
    # Other iterables, such as a `range` from a codec, can have far more items than bytes.
    if type(items) is not (list if cls is deque else dict):
        raise ValueError(f"Expected the items of a `{cls.__name__}`, got `{type(items).__name__}`")
    if cls is defaultdict:
        return defaultdict(None if setting is None else _FACTORIES[setting], items)
    if cls is Counter and isinstance(items, dict) and current_source.get().is_new:
        _check_counts(items.values())
    if cls is not deque:
        return cls(items)
    if setting is not None and len(items) > setting:
        raise ValueError("the `deque` has more items than its `maxlen`")
    return deque(items, setting)


def _check_counts(counts: Collection[object]) -> None:
    """Refuse a `Counter` that Python cannot print, or whose `==` doubles with each level."""
    if not PLAIN_NUMBERS.issuperset(map(type, counts)):
        for each in counts:
            if (type(each) is Decimal and each.is_nan()) or not isinstance(each, numbers.Number):
                raise BeyondLimit(BAD_COUNTS)
