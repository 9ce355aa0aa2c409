"""Describes the *outline* of a method: the parts that are in its signature.

An outline needs only the method's declaration, and no codecs. So it can be made while the interface
is still being reflected, which is necessary if interfaces refer to each other.
"""

from typing import Any

from liferaft.errors import InterfaceError
from liferaft.rpc.schema.describer import TypeDescriber, doc_of
from liferaft.rpc.schema.description import MethodDescription
from liferaft.rpc.schema.members import ONEWAY, Method, Refusals, methods_of
from liferaft.rpc.schema.parameters import declared_parameters
from liferaft.rpc.schema.reference_types import ReferenceTarget
from liferaft.rpc.schema.signatures import type_text
from liferaft.serialization.advice import SELF_ADVICE
from liferaft.serialization.types.generics import is_self, loosened, with_defaults, with_self


def with_type_defaults(method: Method) -> Method:
    """Return a method in which a generic class such as `Answer` means `Answer[its default]`.

    Inside another type, as in `list[Answer]`, the variable stays `Any` or its bound. Running
    programs and stored data rely on that form.
    """
    return method._replace(hints={name: with_defaults(each) for name, each in method.hints.items()})


def as_served(cls: type, name: str, method: Method) -> Method:
    """Return the method for calls that are not stored, where vague annotations mean `Any`."""
    hints = {place: loosened(hint) for place, hint in method.hints.items()}
    where = f"{cls.__name__}.{name} -> return"
    returns_self = is_self(method.result) and ReferenceTarget.of(cls)
    if name in ("__iter__", "__aiter__") and (returns_self or ReferenceTarget.of(method.result)):
        # Iterating over the returned stub would call its `__iter__` again, without an end.
        raise InterfaceError(f"{where}: write `Iterator[Item]` or `AsyncIterator[Item]`")
    if returns_self:
        if getattr(cls, "__parameters__", ()):
            raise InterfaceError(f"{where}: {SELF_ADVICE}")
        hints["return"] = with_self(hints["return"], cls)
    return method._replace(hints=hints)


def annotation_text(where: str, hint: Any, *, has_defaults: bool = True) -> str:
    """Return an annotation as it appears in a signature; raises `InterfaceError`.

    Without `has_defaults`, the text does not depend on the values of the defaults of fields.
    """
    describer = TypeDescriber(outlines_of, is_for_signature=True)
    text = type_text(describer.annotation(where, hint))
    return text + describer.definitions(has_defaults=has_defaults)


def outlines_of(describer: TypeDescriber, target: ReferenceTarget) -> list[MethodDescription]:
    """Return the outline of each method of a reference; raises `InterfaceError`."""
    # Do not reflect the target's interface here: it may be the one that is being reflected.
    refusals = Refusals()
    outlines = []
    for name, found in methods_of(target.interface_class, (), refusals).items():
        with refusals.collecting():
            served = with_type_defaults(as_served(target.interface_class, name, found))
            outlines.append(outline_of(describer, f"{target.name}.{name}", name, served))
    refusals.raise_if_any()
    return outlines


def outline_of(describer: TypeDescriber, where: str, name: str, found: Method) -> MethodDescription:
    """Describe the parts of a method that are in its signature; raises `InterfaceError`."""
    refusals = Refusals()
    refusals.lines += found.unresolved
    parameters = []
    for each in declared_parameters(where, found):
        with refusals.collecting():
            parameters.append(describer.parameter(where, each))
    with refusals.collecting():
        if is_self(found.result):
            raise InterfaceError(
                f"{where} -> return: this object cannot be passed by reference, so `Self` would be"
                " a copy, and a chain of calls would silently change that copy: return None, or the"
                " data that the client needs"
            )
        result = describer.annotation(f"{where} -> return", found.result)
    refusals.raise_if_any()
    doc = doc_of(found.function)
    is_oneway = hasattr(found.function, ONEWAY)
    return MethodDescription(name, doc, "", parameters, result, [], found.is_async, is_oneway)
