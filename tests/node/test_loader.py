"""Classes that users name on the command line, and the errors for wrong names."""

import decimal
from collections.abc import Callable
from pathlib import Path

import pytest

import liferaft
from liferaft.errors import ConfigurationError
from liferaft.node.loader import load_objects, make_objects
from liferaft.recipes.kv import KeyValue
from liferaft.recipes.todo import TodoList


def test_objects_get_the_given_name_or_the_name_of_their_class() -> None:
    objects = load_objects(["Todo=liferaft.recipes.todo:TodoList", "liferaft.recipes.kv:KeyValue"])

    assert {"Todo": TodoList, "KeyValue": KeyValue} == {n: type(o) for n, o in objects.items()}


@pytest.mark.parametrize(
    ("specs", "sentence"),
    [
        ([], "no object is named"),
        (["Todo"], "'Todo' is not of the form NAME=module:Class"),
        ([".\\shop.py:Cart"], "such as shop:Cart"),
        (["shop.py:Cart"], "such as shop:Cart"),
        (["Todo=:TodoList"], "not of the form"),
        (["no_such_module:Thing"], "there is no module 'no_such_module'"),
        (["liferaft.recipes.todo:Nothing"], "has no 'Nothing'"),
        (["liferaft.recipes.todo:query"], "todo:query is not a class"),
        (["liferaft.recipes.todo:Item"], r"Item\(\) raised TypeError"),
        (["_raft=liferaft.recipes.kv:KeyValue"], "'_raft' begins with _"),
        (
            ["A=liferaft.recipes.kv:KeyValue", "A=liferaft.recipes.todo:TodoList"],
            "two objects are called 'A'",
        ),
    ],
)
def test_an_object_that_cannot_be_served_is_refused_with_the_reason(
    specs: list[str], sentence: str
) -> None:
    with pytest.raises(ConfigurationError, match=sentence):
        load_objects(specs)


def test_an_exception_of_the_users_module_is_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "broken_module_of_a_user.py").write_text("raise RuntimeError('no disk')\n")
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(ConfigurationError, match="raised RuntimeError: no disk"):
        load_objects(["broken_module_of_a_user:Thing"])


def test_a_module_that_exits_is_a_wrong_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its status 1 would tell a supervisor that the node was removed."""
    (tmp_path / "exiting.py").write_text("import sys\nsys.exit('no database')\n")
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(ConfigurationError, match="raised SystemExit: no database"):
        load_objects(["exiting:Shop"])


@pytest.mark.parametrize(
    "read", [liferaft.now, liferaft.monotonic, liferaft.random, liferaft.uuid4]
)
def test_a_constructor_gets_no_time_or_random_value(read: Callable[[], object]) -> None:
    class Started:
        def __init__(self) -> None:
            self.value = read()

    with pytest.raises(ConfigurationError, match="was called in __init__"):
        make_objects({"it": Started})
    Started()


def test_a_module_that_a_server_lacks_is_not_reported_as_missing_here(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "calls_a_server.py").write_text(
        "from liferaft.rpc.wire.remote_errors import remote_error\n"
        "raise remote_error('ModuleNotFoundError', 'ModuleNotFoundError', 'torch', '')\n",
        encoding="utf-8",
    )
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(ConfigurationError, match="raised ModuleNotFoundError: torch"):
        load_objects(["calls_a_server:Thing"])


@pytest.mark.parametrize("is_default", [False, True])
@pytest.mark.parametrize(("name", "value"), [("prec", 6), ("rounding", decimal.ROUND_HALF_UP)])
def test_a_changed_decimal_context_is_refused(
    name: str, value: object, monkeypatch: pytest.MonkeyPatch, *, is_default: bool
) -> None:
    current = decimal.getcontext()  # The first call copies the default context.
    monkeypatch.setattr(decimal.DefaultContext if is_default else current, name, value)

    with pytest.raises(ConfigurationError, match="localcontext"):
        make_objects({"Todo": TodoList})
