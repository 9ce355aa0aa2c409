"""Resolves annotations: strings, type aliases and the type variables of generic classes."""

import inspect
import sys
import types
import typing
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from typing import Any, Final, TypeVar

import typing_extensions

UNIONS: Final = (typing.Union, types.UnionType)
QUALIFIERS: Final = (Final, typing.Required, typing.NotRequired, typing_extensions.ReadOnly)
WRAPPERS: Final = (typing.Annotated, *UNIONS, *QUALIFIERS)
"""The origins whose arguments describe the value itself, and not its items."""

Bindings = Mapping[Any, Any]
"""The values of a class's type variables."""


# Since Python 3.14, an annotation without quotes may use a name that exists only for type checkers,
# and reading it raises `NameError`. These two functions return a `ForwardRef` for such a name.
if sys.version_info >= (3, 14):
    import annotationlib

    def annotations_of(annotated: object) -> Mapping[str, Any]:
        """Return the annotations as they are written, also those with unknown names."""
        try:
            return getattr(annotated, "__annotations__", {})
        except NameError:
            return annotationlib.get_annotations(annotated, format=annotationlib.Format.FORWARDREF)

    def signature_of(function: Callable[..., Any]) -> inspect.Signature:
        """Return the signature, also if its annotations have unknown names."""
        return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)

else:

    def annotations_of(annotated: object) -> Mapping[str, Any]:
        """Return the annotations as they are written."""
        return getattr(annotated, "__annotations__", {})

    def signature_of(function: Callable[..., Any]) -> inspect.Signature:
        """Return the signature."""
        return inspect.signature(function)


def hints_of(
    annotated: Any, names: dict[str, Any] | None = None, *, owner: type = object
) -> dict[str, Any]:
    """Return the annotations of a class or function, without strings and type aliases.

    `names` replaces the global variables. `owner` is the class that defines a method. Raises
    `NameError` with advice for an unknown name, and `TypeError` for other invalid annotations.
    """
    # Always pass local names for a function. Without them, `typing` returns the class that it once
    # found for a quoted name, even if the program has defined that class again.
    local = None
    kept: tuple[Any, ...] = ()
    if not isinstance(annotated, type):
        variables = [
            *getattr(owner, "__type_params__", ()),
            *getattr(annotated, "__type_params__", ()),
        ]
        local = {
            name: each
            for name, each in vars(owner).items()
            # Most members are methods, and this runs for each of them.
            if type(each) is not types.FunctionType and (isinstance(each, type) or is_alias(each))
        }
        local |= {each.__name__: each for each in (owner, *variables)}
        # This alias has its own name in quotes, which a Struct of the parameters could not resolve.
        kept = (getattr(sys.modules.get("pydantic.types"), "JsonValue", None),)
    try:
        hints = typing.get_type_hints(annotated, names, local, include_extras=True)
        return {name: without_aliases(hint, kept) for name, hint in hints.items()}
    except NameError as error:
        raise NameError(
            f"{error}. liferaft reads annotations at run time: import the name outside of `if"
            " TYPE_CHECKING:`, or define it at the top level of the module"
        ) from error
    except (AttributeError, SyntaxError) as error:
        raise TypeError(str(error)) from error


def is_alias(hint: Any) -> bool:
    """Return whether `hint` is a `TypeAliasType`, which a `type` statement makes."""
    return type(typing.get_origin(hint) or hint).__name__ == "TypeAliasType"


def without_aliases(hint: Any, enclosing: tuple[Any, ...] = ()) -> Any:
    """Replace the type aliases in an annotation by their values. An alias inside itself stays."""
    origin = typing.get_origin(hint) or hint
    given = getattr(hint, "__args__", ())
    if origin is hint and not is_alias(hint):
        return hint
    parts = tuple(without_aliases(each, enclosing) for each in given)
    if is_alias(hint) and origin not in enclosing:
        value = substitute(origin.__value__, dict(zip(origin.__type_params__, parts, strict=False)))
        return type(None) if value is None else without_aliases(value, (*enclosing, origin))
    return hint if parts == given else _with_parts(hint, parts)


def with_self(hint: Any, cls: Any) -> Any:
    """Replace `typing.Self` by a class, unless that class has unbound type variables."""
    if typing.get_origin(hint) is None:
        return cls if hint is typing.Self and not getattr(cls, "__parameters__", ()) else hint
    given = getattr(hint, "__args__", ())
    parts = tuple(with_self(each, cls) for each in given)
    return hint if parts == given else _with_parts(hint, parts)


def is_self(hint: Any) -> bool:
    """Return whether an annotation is `typing.Self`, also as one member of a union."""
    if typing.get_origin(hint) in (typing.Union, types.UnionType, typing.Annotated):
        return any(map(is_self, hint.__args__))
    return hint is typing.Self


def loosened(hint: Any) -> Any:
    """Replace `object`, `Hashable`, type variables and numpy's `ArrayLike` by `Any`."""
    origin = typing.get_origin(hint) or hint
    # `ArrayLike` is a union with protocols of this module.
    is_array_like = getattr(origin, "__module__", "") == "numpy._typing._array_like"
    if origin is object or origin is Hashable or isinstance(hint, TypeVar) or is_array_like:
        return Any
    given = () if origin is hint else getattr(hint, "__args__", ())
    parts = tuple(map(loosened, given))
    if parts == given:
        return hint
    is_union = origin in (typing.Union, types.UnionType)
    return Any if is_union and Any in parts else _with_parts(hint, parts)


def with_defaults(hint: Any) -> Any:
    """Replace the unbound type variables of an annotation or a generic class by their defaults."""
    variables: Any = (hint,) if isinstance(hint, TypeVar) else getattr(hint, "__parameters__", ())
    if not variables or not all(map(_has_default, variables)):
        return hint
    if hasattr(hint, "__pydantic_generic_metadata__"):
        # `Model[str]` is another class, and pydantic applies the defaults itself.
        return typing.Annotated[hint, "with its defaults"]
    bindings: dict[Any, Any] = {}
    for each in variables:  # A default may name an earlier variable.
        default = type(None) if each.__default__ is None else without_aliases(each.__default__)
        bindings[each] = substitute(default, bindings)
    generic: Any = hint
    return generic[*bindings.values()] if isinstance(hint, type) else substitute(hint, bindings)


def with_nested_defaults(hint: Any) -> Any:
    """Apply `with_defaults` also to the generic classes in the arguments of an annotation."""
    given = getattr(hint, "__args__", ()) if typing.get_origin(hint) else ()
    parts = tuple(map(with_nested_defaults, given))
    return with_defaults(hint if parts == given else _with_parts(hint, parts))


def _has_default(variable: Any) -> bool:
    """Return whether a type variable has a default. That of `typing` has none before 3.13."""
    return isinstance(variable, TypeVar) and getattr(variable, "has_default", bool)()


def as_collection(hint: Any) -> Any:
    """Replace `Iterable` by `Collection` in `Iterable[T]` and in `Iterable[T] | None`."""
    origin = typing.get_origin(hint) or hint
    parts = [each for each in typing.get_args(hint) if each is not type(None)]
    if origin is Iterable:
        return types.GenericAlias(Collection, typing.get_args(hint) or (Any,))
    is_optional = origin in (typing.Union, types.UnionType) and len(parts) == 1
    if is_optional and (collection := as_collection(parts[0])) is not parts[0]:
        return with_none(collection)
    return hint


def is_fixed_tuple(hint: Any) -> bool:
    """Return whether an annotation is a tuple with a type for each position."""
    is_tuple = typing.get_origin(hint) is tuple and hasattr(hint, "__args__")
    return is_tuple and Ellipsis not in typing.get_args(hint)


def with_none(hint: Any) -> Any:
    """Return an annotation that also allows None; `hint` itself if it already does."""
    origin = typing.get_origin(hint)
    parts = typing.get_args(hint)
    if (origin or hint) is typing.Final:  # It cannot stand in a union.
        return _with_parts(hint, (with_none(parts[0]),)) if parts else hint
    if origin is typing.Annotated:
        has_none = with_none(parts[0]) is parts[0]
    else:
        is_choice = origin in (typing.Union, types.UnionType, typing.Literal)
        has_none = hint is Any or (is_choice and (None in parts or type(None) in parts))
    return hint if has_none else typing.Optional[hint]  # noqa: UP045 - of any annotation


def _with_parts(hint: Any, parts: tuple[Any, ...]) -> Any:
    """Return a generic annotation with other `__args__`."""
    origin: Any = typing.get_origin(hint)
    if origin is types.UnionType:
        return typing.Union[parts]  # noqa: UP007 - of any length
    if hasattr(hint, "copy_with"):
        return hint.copy_with(parts)
    if origin is Callable and isinstance(typing.get_args(hint)[0], list):
        return origin[list(parts[:-1]), parts[-1]]
    return origin[parts]


def bindings_by_class(cls: Any, arguments: tuple[Any, ...]) -> dict[type, Bindings]:
    """Return the values of the type variables of `cls[arguments]` and of each of its bases."""
    own = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    found: dict[type, Bindings] = {cls: own}
    for base in getattr(cls, "__orig_bases__", cls.__bases__):
        origin = typing.get_origin(base) or base
        if isinstance(origin, type):
            given = tuple(substitute(without_aliases(each), own) for each in typing.get_args(base))
            found |= bindings_by_class(origin, given)
    return found


def substitute(hint: Any, bindings: Bindings) -> Any:
    """Replace the type variables in an annotation by their values."""
    if isinstance(hint, TypeVar):
        return bindings.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ())
    if isinstance(hint, type) or not parameters or not bindings:
        return hint
    return hint[tuple(bindings.get(each, each) for each in parameters)]


def class_name(cls: Any) -> str:
    """Return the name of a class without its module, followed by any type arguments."""
    origin = getattr(cls, "__origin__", None)
    if origin is None:
        return str(cls.__name__)
    arguments = ", ".join(getattr(part, "__name__", str(part)) for part in cls.__args__)
    return f"{origin.__name__}[{arguments}]"
