"""Writes the parts of a description as text.

A *signature* is the description of one method as text, without docstrings and exceptions. Client
and server compare their signatures during the handshake.
"""

from collections.abc import Sequence

import msgspec

from liferaft.rpc.schema.description import (
    ClassDescription,
    EnumDescription,
    Function,
    InterfaceDescription,
    Items,
    Literal,
    Mapped,
    MethodDescription,
    Named,
    ParameterDescription,
    Plain,
    Reference,
    Row,
    Stream,
    Type,
    Union,
    declared_type,
    is_variable,
)


def method_text(method: MethodDescription) -> str:
    """Return the signature of a method, without the definitions of its classes."""
    parameters = _parameter_list(method.parameters)
    kind = "oneway " if method.is_oneway else ""
    return f"{kind}{method.name}({', '.join(parameters)}) -> {type_text(method.result)}"


def _parameter_list(parameters: Sequence[ParameterDescription]) -> list[str]:
    """Return the parameters as Python declares them, with the separators "/" and "*"."""
    texts = []
    for each in parameters:
        if is_variable(each):
            texts.append(f"{each.kind}{each.name}: {type_text(declared_type(each))}")
        elif each.default is msgspec.UNSET:
            texts.append(f"{each.name}: {type_text(each.type)}")
        else:
            default = "..." if each.has_own_default else repr(each.default)
            texts.append(f"{each.name}: {type_text(each.type)} = {default}")
    kinds = [each.kind for each in parameters]
    if "keyword" in kinds and "*" not in kinds:
        texts.insert(kinds.index("keyword"), "*")
    if "positional" in kinds:
        texts.insert(kinds.count("positional"), "/")
    return texts


def type_text(kind: Type) -> str:
    """Return a type as it appears in a signature. Blocking and async forms have the same text."""
    match kind:
        case Plain():
            text = kind.name
        case Items():
            text = f"{kind.name}[{type_text(kind.item)}{', ...' if kind.name == 'tuple' else ''}]"
        case Row():
            text = f"tuple[{', '.join(map(type_text, kind.items)) or '()'}]"
        case Mapped():
            text = f"{kind.name or 'dict'}[{type_text(kind.key)}, {type_text(kind.value)}]"
        case Union():
            # Sorted, so that `int | None` and `None | int` have the same text.
            text = " | ".join(sorted(map(type_text, kind.members)))
        case Literal():
            text = f"Literal[{', '.join(sorted(map(repr, kind.values)))}]"
        case Named():
            text = kind.key
        case Reference():
            text = f"Ref[{kind.key}]"
        case Function():
            text = f"Callable{method_text(kind.as_method()).removeprefix('call')}"
        case Stream():
            text = f"Iterator[{type_text(kind.item)}]"
    limits = [f"{name}={value!r}" for name, value in getattr(kind, "constraints", {}).items()]
    return f"{text}({', '.join(limits)})" if limits else text


def class_text(cls: ClassDescription) -> str:
    """Return the methods, members or fields of a class as they appear in a signature."""
    if isinstance(cls, InterfaceDescription):
        return f"{{{'; '.join(map(method_text, cls.methods))}}}"
    if isinstance(cls, EnumDescription):
        return f"{{{', '.join(f'{name}={value!r}' for name, value in cls.members.items())}}}"
    fields = [] if cls.tag is None else [f"{cls.tag_field}: {cls.tag!r}"]
    for each in cls.fields:
        # The default is part of the signature, because a sender may leave the field out.
        default = f" = {'...' if each.default is msgspec.UNSET else repr(each.default)}"
        fields.append(
            f"{each.encode_name}: {type_text(each.type)}{'' if each.is_required else default}"
        )
    return f"({', '.join(fields)})" if cls.is_array else f"{{{', '.join(fields)}}}"
