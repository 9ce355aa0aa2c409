"""`Parameters`: turns the arguments of a Python call into one tuple, and that back into a call."""

import contextlib
import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from types import GenericAlias
from typing import Any, TypeVar

from liferaft.errors import InvalidArgument
from liferaft.rpc.schema.members import VARIABLE_KINDS, Method, has_own_default, parameters_of
from liferaft.serialization.types.generics import signature_of

ResultT = TypeVar("ResultT")


def declared_parameters(where: str, method: Method) -> list[inspect.Parameter]:
    """Return the parameters as a caller sees them. A default that stays in the server is `...`."""
    return [
        each.replace(
            annotation=method.hints[each.name],
            default=... if has_own_default(method, each) else each.default,
        )
        for each in parameters_of(where, method.function)
    ]


def as_sent(parameter: inspect.Parameter) -> inspect.Parameter:
    """Return `*args` as a parameter that takes a tuple, and `**kwargs` as one for a dictionary."""
    name = parameter.name
    item = parameter.annotation
    if parameter.kind is parameter.VAR_POSITIONAL:
        kind: Any = parameter.POSITIONAL_OR_KEYWORD
        return inspect.Parameter(
            name, kind, default=(), annotation=GenericAlias(tuple, (item, ...))
        )
    if parameter.kind is parameter.VAR_KEYWORD:
        kind = parameter.KEYWORD_ONLY
        return inspect.Parameter(name, kind, default={}, annotation=GenericAlias(dict, (str, item)))
    return parameter


class Parameters:
    """The parameters of one method. A client calls `flatten`, and the server `prepare`."""

    def __init__(self, where: str, method: Method) -> None:
        declared = declared_parameters(where, method)
        self.declared = inspect.Signature(declared, return_annotation=method.result)
        self.sent = {each.name: as_sent(each) for each in declared}
        """The parameters as they are sent: `*args` is one tuple, and `**kwargs` one dictionary."""
        self.defaults = {p.name: p.default for p in self.sent.values() if p.default is not p.empty}
        self.keyword_only = [p.name for p in self.sent.values() if p.kind is p.KEYWORD_ONLY]
        self._where = where
        self._method = method
        self._is_variable = any(each.kind in VARIABLE_KINDS for each in declared)
        self._own_defaults = {
            place: each
            for place, each in enumerate(parameters_of(where, method.function))
            if has_own_default(method, each)
        }
        # `Signature.bind` would take a fifth of a client's time, so simple calls avoid it.
        self._defaults_after = {} if self._is_variable or method.iterables else self._completions()

    def _completions(self) -> dict[int, tuple[Any, ...]]:
        """Return the defaults that complete each possible number of positional arguments."""
        names = list(self.sent)
        return {
            count: tuple(self.defaults[name] for name in names[count:])
            for count in range(len(names) - len(self.keyword_only) + 1)
            if all(name in self.defaults for name in names[count:])
        }

    def by_position(self, make: Callable[[str, Any], ResultT | None]) -> dict[int, ResultT]:
        """Return each result of `make(name, annotation)` that is not None, by position from 1."""
        made = (make(name, each.annotation) for name, each in self.sent.items())
        return {place: each for place, each in enumerate(made, 1) if each is not None}

    def flatten(self, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> tuple[Any, ...]:
        """Return the values of all parameters in order, including defaults.

        Raises `TypeError`, with Python's own message, if the arguments do not match the signature.
        """
        if not kwargs and (defaults := self._defaults_after.get(len(args))) is not None:
            return args + defaults
        try:
            bound = self.declared.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self._where.rpartition('.')[2]}() {error}") from None
        bound.apply_defaults()
        for name in self._method.iterables:
            if self.declared.parameters[name].kind not in VARIABLE_KINDS:
                bound.arguments[name] = _collected(bound.arguments[name])
        return tuple(bound.arguments.values())

    def prepare(self, method: Callable[..., Any], arguments: tuple[Any, ...]) -> Callable[[], Any]:
        """Return a function without parameters that calls `method` with these arguments."""
        if self._own_defaults:
            arguments = self._with_own_defaults(method, arguments)
        if self._is_variable:
            return functools.partial(self._call_variable, method, arguments)
        if not self.keyword_only:
            return functools.partial(method, *arguments)
        count = len(self.sent) - len(self.keyword_only)
        keywords = dict(zip(self.keyword_only, arguments[count:], strict=True))
        return functools.partial(method, *arguments[:count], **keywords)

    def _with_own_defaults(
        self, method: Callable[..., Any], arguments: tuple[Any, ...]
    ) -> tuple[Any, ...]:
        """Return the arguments with each `...` replaced by the default that it stands for."""
        values = list(arguments)
        is_declaring = getattr(method, "__func__", None) is self._method.function
        for place, parameter in self._own_defaults.items():
            if values[place] is ...:
                values[place] = parameter.default if is_declaring else _default(method, parameter)
        return tuple(values)

    def _call_variable(self, method: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        positional: list[Any] = []
        keywords: dict[str, Any] = {}
        parameters = self.declared.parameters
        for each, value in zip(parameters.values(), arguments, strict=True):
            if each.kind is each.VAR_POSITIONAL:
                positional += value
            elif each.kind is each.KEYWORD_ONLY:
                keywords[each.name] = value
            elif each.kind is not each.VAR_KEYWORD:
                positional.append(value)
            else:
                # A key must not replace an argument whose type was checked.
                for name in value.keys() & parameters.keys():
                    if parameters[name].kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY):
                        raise InvalidArgument(f"{self._where}({name}) is also in **{each.name}")
                keywords |= value
        return method(*positional, **keywords)


def _collected(value: object) -> object:
    """Read the argument of an `Iterable` parameter once, so that each attempt sends all items."""
    # The codec sorts a set, which gives a timer the same identity in each process. It also refuses
    # a value that is not iterable, with the name of the parameter.
    if isinstance(value, list | tuple | set | frozenset) or not isinstance(value, Iterable):
        return value
    return list(value)


def _default(implementation: Callable[..., Any], declared: inspect.Parameter) -> Any:
    """Return the default that an implementation gives a parameter, or else the declared one."""
    with contextlib.suppress(KeyError, ValueError):
        own = signature_of(implementation).parameters[declared.name]
        if own.default is not own.empty:
            return own.default
    return declared.default
