"""Describes an interface to a client that may not call all of its methods.

A default can be a secret, as in `def push(self, password: str = "...")`. So such a client gets no
defaults of those methods, and no defaults or notes of the classes that only those methods use. The
methods themselves stay, so that a call raises `PermissionDenied`.
"""

import functools
from collections.abc import Iterable
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from liferaft.rpc.schema.describer import TypeDescriber
from liferaft.rpc.schema.description import (
    Description,
    FieldsDescription,
    MethodDescription,
    Plain,
    is_variable,
)
from liferaft.rpc.schema.interface import (
    Interface,
    MethodSignature,
    describe,
    description_of,
    with_references,
)
from liferaft.rpc.schema.reference_types import CACHED_CLASSES_MAX
from liferaft.rpc.schema.signatures import method_text


def describe_for(name: str, interface: Interface, roles: frozenset[str] | None) -> Description:
    """Return the description for a client with these roles. With None, it may call everything."""
    return replace(_description(interface, roles), object=name)


@functools.lru_cache(maxsize=CACHED_CLASSES_MAX)
def _description(interface: Interface, roles: frozenset[str] | None) -> Description:
    if roles is None:
        return describe("", interface)
    redactor = _Redactor(roles)
    methods = redactor.methods(interface.methods.values())
    classes = redactor.describer.classes
    visible = set(classes)
    redactor.add_denied()
    for key, each in classes.items():
        if key not in visible and isinstance(each, FieldsDescription):
            fields = [replace(field, default=UNSET, notes=UNSET) for field in each.fields]
            classes[key] = replace(each, fields=fields)
    return description_of("", interface, methods, redactor.describer)


class _Redactor:
    """Describes the denied methods last, so that the classes before them are the visible ones."""

    def __init__(self, roles: frozenset[str]) -> None:
        self.describer: Final = TypeDescriber(
            lambda _, target: self.methods(Interface.of_target(target).methods.values())
        )
        self._roles = roles
        self._denied: list[tuple[list[MethodDescription], int, MethodSignature]] = []
        self._is_hiding = False

    def methods(self, methods: Iterable[MethodSignature]) -> list[MethodDescription]:
        """Return the methods of one interface. `add_denied` completes this list."""
        described: list[MethodDescription] = []
        for place, method in enumerate(methods):
            if self._is_hiding:
                described.append(self._without_defaults(method))
            elif self._is_denied(method):
                self._denied.append((described, place, method))
            elif any(map(self._is_denied, with_references([method]))):
                # The whole signature would define the methods of the references too.
                described.append(_without_definitions(method.describe(self.describer)))
            else:
                described.append(method.describe(self.describer))
        return described

    def add_denied(self) -> None:
        """Insert the methods that `methods` has left out."""
        self._is_hiding = True
        for described, place, method in self._denied:
            described.insert(place, self._without_defaults(method))

    def _is_denied(self, method: MethodSignature) -> bool:
        return bool(method.roles) and method.roles.isdisjoint(self._roles)

    def _without_defaults(self, method: MethodSignature) -> MethodDescription:
        whole = method.describe(self.describer)
        # Only a parameter without a type can leave its default to the server.
        parameters = [
            each
            if each.default is UNSET or is_variable(each)
            else replace(each, type=Plain("Any"), default=None, has_own_default=True)
            for each in whole.parameters
        ]
        return _without_definitions(replace(whole, parameters=parameters))


def _without_definitions(method: MethodDescription) -> MethodDescription:
    return replace(method, signature=method_text(method))
