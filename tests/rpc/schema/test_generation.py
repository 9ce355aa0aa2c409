"""A hostile server cannot put code into the source that is generated from its description."""

import ast
import copy
import dataclasses
import datetime as dt
import math
import random
import typing
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Protocol

import msgspec
import pytest

from liferaft.errors import ProtocolError
from liferaft.rpc.schema import description as described
from liferaft.rpc.schema.compatibility import Adapters
from liferaft.rpc.schema.generation import interface_class, module_source, python_source
from liferaft.rpc.schema.interface import Interface, raises
from liferaft.rpc.server.directory import read_description
from tests.rpc.schema.test_description import (
    Broken,
    Color,
    Everything,
    Pair,
    carried,
    described_by,
    imported,
    method,
)

TEXT = described.Plain("str")
NUMBER = described.Plain("int")


def module_of(key: str, name: str, field: described.Type = TEXT, doc: str = "") -> ast.Module:
    fields = [described.FieldDescription("file", "file", field, True)]
    parameter = described.ParameterDescription("a", "any", described.Named(key), {"file": "x"})
    method = described.MethodDescription("m", "", "", [parameter], TEXT, [], False, False, False)
    record = described.FieldsDescription(name, "", "dataclass", fields)
    return ast.parse(python_source(described.Description("o", "I", doc, [method], {key: record})))


def called(module: ast.Module) -> list[str]:
    return [ast.unparse(each.func) for each in ast.walk(module) if isinstance(each, ast.Call)]


@pytest.mark.parametrize(("key", "defined"), [("Key", "Key"), ("open", "open_")])
def test_a_default_calls_only_a_class_of_the_module(key: str, defined: str) -> None:
    assert [defined] == called(module_of(key, "open"))


def test_a_literal_cannot_end_a_quoted_annotation() -> None:
    field = described.Union([described.Named("Key"), described.Literal(["x", '"+exit()+"'])])

    assert ["Key"] == called(module_of("Key", "Key", field))


@pytest.mark.parametrize("doc", ['a\\"', 'a"', 'a""', 'a""""b', '"""', '""a'])
def test_quotes_cannot_end_a_docstring(doc: str) -> None:
    interface = module_of("Key", "Key", doc=doc).body[-1]

    assert isinstance(interface, ast.ClassDef)
    assert doc == ast.get_docstring(interface)


def field(
    name: str, kind: described.Type = TEXT, default: Any = msgspec.UNSET
) -> described.FieldDescription:
    return described.FieldDescription(name, name, kind, default is msgspec.UNSET, default)


def record(name: str, *fields: described.FieldDescription) -> described.FieldsDescription:
    return described.FieldsDescription(name, "", "dataclass", list(fields))


def signatures(interface: type) -> dict[str, str]:
    return Interface.of(interface).signatures


def global_names(description: described.Description) -> list[str]:
    tree = ast.parse(python_source(description))
    names = [each for each in ast.walk(tree) if isinstance(each, ast.Name)]
    return sorted({each.id for each in names if isinstance(each.ctx, ast.Load)})


def with_generic_written_out(description: described.Description) -> described.Description:
    text = msgspec.json.encode(description).replace(b"Page[str]", b"Page")
    return msgspec.json.decode(text, type=described.Description)


def test_no_field_and_no_method_hides_a_name_that_the_source_uses() -> None:
    plain = with_generic_written_out(carried(Everything))
    names = global_names(plain)
    hiding = [field(name, TEXT, "1 / 0") for name in names]
    classes = {
        key: msgspec.structs.replace(each, fields=[*each.fields, *hiding])
        if isinstance(each, described.FieldsDescription)
        else each
        for key, each in plain.classes.items()
    }
    methods = [*map(method, names), *plain.methods]
    hostile = msgspec.structs.replace(plain, methods=methods, classes=classes)

    module = imported(python_source(hostile))

    assert signatures(interface_class(hostile)) == signatures(module.Everything)


def test_no_class_hides_a_built_in_or_an_import() -> None:
    plain = with_generic_written_out(carried(Everything))
    names = [name for name in global_names(plain) if name not in plain.classes]
    members: dict[str, int | str] = {"Meta": "1 / 0", "UNSET": "2 / 0"}
    hiding = {name: described.EnumDescription(name, "", "StrEnum", members) for name in names}
    hostile = msgspec.structs.replace(plain, classes={**hiding, **plain.classes})

    module = imported(python_source(hostile))

    assert signatures(interface_class(plain)) == signatures(module.Everything)
    assert ["Broken"] == [
        each.name for each in Interface.of(module.Everything).methods["classes"].declared
    ]


@dataclasses.dataclass
class Event:
    date: dt.date | None = None
    end: dt.date | None = None


class Calendar(Protocol):
    def list(self, event: Event) -> int: ...


def test_an_honest_field_may_have_the_name_of_its_type() -> None:
    source = python_source(carried(Calendar))

    assert "from datetime import date as date_\n" in source
    assert dt.date | None == typing.get_type_hints(imported(source).Event)["end"]


def test_the_objects_of_one_module_do_not_hide_each_others_classes() -> None:
    def holding(name: str, kind: described.Type) -> described.Description:
        classes: dict[str, Any] = {
            "Item": record("Item", field("value", kind)),
            f"{name}Box": record(f"{name}Box", field("item", described.Named("Item"))),
        }
        methods = [method(result=described.Named(f"{name}Box"))]
        return described.Description("coding: utf-7", name, "", methods, classes)

    source = module_source([holding("One", TEXT), holding("Two", NUMBER)])

    assert "Item = {value: str}" in signatures(imported(source).One)["run"]
    assert "coding" not in "".join(source.splitlines()[:2])


class Cursor(Protocol):
    @raises(Broken)
    def close(self) -> None: ...


class Defaults(Protocol):
    def run(
        self,
        pause: dt.timedelta = dt.timedelta(seconds=1.5),
        limit: float = math.inf,
        colors: frozenset[Color] = frozenset([Color.RED]),
        prices: tuple[Decimal, ...] = (Decimal(2),),
        names: dict[Color, Pair] = {Color.BLUE: Pair(1)},  # noqa: B006, B008
    ) -> Cursor: ...


def test_defaults_and_the_exceptions_of_references_are_in_the_source() -> None:
    module = imported(python_source(carried(Defaults)))

    assert signatures(Defaults) == signatures(module.Defaults)
    assert module.Broken is Interface.of(module.Cursor).methods["close"].declared[0].cls


def test_the_pattern_of_a_server_is_described_but_does_not_run() -> None:
    kind = described.Plain("str", {"min_length": 1, "pattern": "^(a+)+$"})
    made = Interface.of(interface_class(described_by(method(result=kind)))).methods["run"]

    assert made.text.endswith("str(min_length=1, pattern='^(a+)+$')")
    assert "b" == made.result.decode(msgspec.msgpack.encode("b"))


def doubling(depth: int) -> dict[str, Any]:
    """Return classes whose defaults expand to `2 ** depth` values."""
    classes = {"C0": record("C0")}
    for n in range(1, depth + 1):
        inner = described.Named(f"C{n - 1}")
        classes[f"C{n}"] = record(f"C{n}", field("a", inner, {}), field("b", inner, {}))
    return classes


@pytest.mark.parametrize(
    "fault",
    [
        described_by(),
        described_by(method(), method()),
        described_by(method(), method("_is_protocol")),
        described_by(method("\N{FULLWIDTH LATIN SMALL LETTER I}nt")),
        described_by(method(result=described.Union([]))),
        described_by(
            method(
                result=described.Union(
                    [
                        described.Stream(TEXT, is_async=False),
                        TEXT,
                        described.Row([]),
                        described.Items("list", TEXT),
                    ]
                )
            )
        ),
        described_by(method(result=described.Plain("int", {"title": "x"}))),
        described_by(method(result=described.Plain("str", {"pattern": "("}))),
        described_by(method(), A=record("A", field("a", described.Named("A"), {}))),
        described_by(
            method(), A=described.FieldsDescription("A", "", "struct", [field("a"), field("a")])
        ),
        described_by(method(), A=described.EnumDescription("A", "", "Enum", {"_missing_": "x"})),
        pytest.param(described_by(method(), **doubling(16)), marks=pytest.mark.slow),
    ],
)
def test_a_description_that_gives_no_usable_class_is_refused(fault: described.Description) -> None:
    with pytest.raises(ProtocolError):
        interface_class(fault)


@pytest.mark.parametrize(
    "classes",
    [
        {"1": record("A")},
        {"A": record("A", field("a", TEXT, msgspec.msgpack.Ext(1, b"")))},
        {"A": record("A", field("a", TEXT, msgspec.json.decode("[" * 210 + "]" * 210)))},
    ],
)
def test_a_description_that_has_no_source_is_refused(classes: dict[str, Any]) -> None:
    with pytest.raises(ProtocolError):
        python_source(described_by(method(), **classes))


def test_a_default_with_an_unhashable_key_is_refused() -> None:
    default = msgspec.Raw(b"\x81\x80\x01")  # {{}: 1}
    peer = msgspec.msgpack.encode(described_by(method(), A=record("A", field("a", TEXT, default))))

    with pytest.raises(ProtocolError):
        Adapters(Interface.of(Calendar), peer)
    with pytest.raises(ProtocolError):
        read_description(peer)


def places(value: Any) -> Iterator[tuple[Any, Any]]:
    if isinstance(value, dict | list):
        for key in value if isinstance(value, dict) else range(len(value)):
            yield value, key
            yield from places(value[key])


@pytest.mark.slow
def test_a_mutated_description_is_refused_or_gives_a_module_that_works() -> None:
    original = msgspec.to_builtins(carried(Everything))
    values: list[Any] = ["int", "Tree", "Color", "self", "a=", "", None, True, -1, math.inf, [], {}]
    generator = random.Random(0)
    accepted = 0
    for _ in range(150):
        plain = copy.deepcopy(original)
        plain["methods"] = [generator.choice(plain["methods"]) | {"signature": "another"}]
        found = list(places(plain))
        parent, key = generator.choice(found)
        similar = [each[key] for each, other in found if other == key]
        parent[key] = copy.deepcopy(generator.choice(generator.choice([values, similar])))
        try:
            Adapters(Interface.of(Everything), msgspec.msgpack.encode(plain))
            description = read_description(plain)
            source = python_source(description)
        except ProtocolError:
            continue
        Interface.of(list(vars(imported(source)).values())[-1])
        accepted += 1

    assert 20 < accepted < 130
