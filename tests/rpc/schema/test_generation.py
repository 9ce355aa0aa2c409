"""A hostile server cannot put code into the source that is generated from its description."""

import ast

import pytest

from liferaft.rpc.schema import description as described
from liferaft.rpc.schema.generation import python_source

TEXT = described.Plain("str")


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
