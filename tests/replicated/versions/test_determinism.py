"""Commands must not read clocks, chance or the environment; constants are part of the latter."""

import importlib
import itertools
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from liferaft import RECIPES
from liferaft.errors import InterfaceError
from liferaft.recipes.todo import TodoList
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.versions.determinism import check_deterministic, environment_of

TEMPLATE = """\
import datetime as dt, os, random, secrets, time, uuid
from dataclasses import dataclass, field
from datetime import datetime
from uuid import uuid4 as new_id
import liferaft
{module}

class Base:
    def _stamp(self): return time.time()

class Shop(Base):
    def __init__(self) -> None:
        self.items: dict[str, str] = {{}}

    def run(self, key: str) -> None:
        {command}

    @liferaft.query
    def get(self) -> str:
        return str({query})

    {member}
"""

ORDER = "@dataclass\nclass Order:\n    name: str\n    id: uuid.UUID = field(default_factory=new_id)"

SALE = """import msgspec
class Sale(msgspec.Struct):
    id: uuid.UUID = msgspec.field(default_factory=new_id)"""
STAMPED = """import functools
def stamped(method):
    @functools.wraps(method)
    def wrapper(self): return method(self), time.time()
    return wrapper"""

Make = Callable[..., type]
_numbers = itertools.count()


@pytest.fixture
def make(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Make:
    """Return a function that writes a module, and returns its class."""
    monkeypatch.syspath_prepend(tmp_path)

    def write(command: str = "pass", query: str = "1", module: str = "", member: str = "") -> type:
        name = f"determinism_{next(_numbers)}"
        text = TEMPLATE.format(command=command, query=query, module=module, member=member)
        (tmp_path / f"{name}.py").write_text(text)
        importlib.invalidate_caches()
        monkeypatch.setitem(sys.modules, name, importlib.import_module(name))
        found: type = sys.modules[name].Shop
        return found

    return write


@pytest.mark.parametrize(
    ("command", "replacement"),
    [
        ("uuid.uuid4()", "liferaft.uuid4()"),
        ("new_id().hex", "liferaft.uuid4()"),
        ("import uuid as u; u.uuid1()", "liferaft.uuid4()"),
        ("random.choice(key)", "liferaft.random()"),
        ("from random import shuffle; shuffle([])", "liferaft.random()"),
        ("secrets.token_hex()", "an argument"),
        ("secrets.choice(key)", "an argument"),
        ("random.Random().random()", "liferaft.random()"),
        ("os.urandom(4)", "an argument"),
        ("time.time()", "liferaft.now()"),
        ("[time.monotonic() for _ in key]", "liferaft.monotonic()"),
        ("datetime.now(dt.UTC).year", "datetime.fromtimestamp"),
        ("dt.date.today()", "datetime.fromtimestamp"),
        ("os.environ['LIMIT']", "a constant of the module"),
        ("os.environ.get('LIMIT')", "a constant of the module"),
        ("os.getenv('LIMIT')", "a constant of the module"),
    ],
)
def test_a_command_is_refused_with_its_line_and_a_replacement(
    make: Make, command: str, replacement: str
) -> None:
    with pytest.raises(InterfaceError, match=r"Shop\.run uses .*\.py, line 16\)") as refusal:
        ReplicatedMachine({"Shop": make(command)()})

    assert replacement in str(refusal.value)


@pytest.mark.parametrize(
    "parts",
    [
        {"command": "self._stamp()"},
        {"command": "super()._stamp()", "member": "def _stamp(self): return 1"},
        {"command": "liferaft.after(1, self._end)", "member": "def _end(self) -> None: new_id()"},
        {"command": "self.get()", "query": "time.time()"},
        {"command": "stamp()", "module": "def stamp(): return inner()\ndef inner(): new_id()"},
        {"command": "clock()", "module": "clock = time.time"},
        {"command": "DICE.random()", "module": "DICE = random.Random(1)"},
        {"command": "Order(key)", "module": ORDER},
        {"command": "Sale()", "module": SALE},
        {"command": "TABLE[key]()", "module": "def stamp(): time.time()\nTABLE = {'a': stamp}"},
        {"command": "now()", "module": "import functools; now = functools.partial(datetime.now)"},
        {"command": "self._clock()", "member": "_clock = staticmethod(time.time)"},
        {"module": STAMPED, "member": "@stamped\n    def add(self) -> None: pass"},
        {"command": "Log().note()", "module": "class Log:\n    def note(self): time.time()"},
        {"member": "def liferaft_upgrade(self, version): new_id()"},
        {"member": "def __init__(self) -> None: self.at = time.time()"},
    ],
    ids=str,
)
def test_the_code_that_a_command_reaches_is_checked_too(make: Make, parts: dict[str, str]) -> None:
    with pytest.raises(InterfaceError, match="gives each node another value"):
        ReplicatedMachine({"Shop": make(**parts)()})


@pytest.mark.parametrize(
    "parts",
    [
        {"query": "time.time(), uuid.uuid4(), os.environ, self._stamp()"},
        {"command": "self.items.get(key)", "query": "time.time()"},
        {"command": "print(LIMIT, AT)", "module": "LIMIT = os.getenv('LIMIT'); AT = time.time()"},
        {"command": "random.Random(liferaft.random()).shuffle([])"},
        {"command": "liferaft.uuid4(), datetime.fromtimestamp(liferaft.now(), dt.UTC)"},
        {"command": "secrets.compare_digest(key, key), time.perf_counter(), uuid.UUID(key)"},
        {"command": "time = dt.datetime.min; time.time()"},
        {"command": "self._stamp()", "member": "def _stamp(self): return liferaft.now()"},
        {"command": "Order(key, liferaft.uuid4()), Order(key, id=None)", "module": ORDER},
    ],
    ids=str,
)
def test_queries_constants_and_deterministic_code_are_accepted(
    make: Make, parts: dict[str, str]
) -> None:
    assert ReplicatedMachine({"Shop": make(**parts)()}).can_snapshot


LIMIT = "int(os.environ['LIMIT'])"
SETTINGS = f"class Settings:\n    def __init__(self): self.limit = {LIMIT}\nsettings = Settings()"


@pytest.mark.parametrize(
    ("parts", "is_counted"),
    [
        ({"module": f"LIMIT = {LIMIT}", "command": "print(LIMIT)"}, True),
        ({"module": f"LIMIT = {LIMIT}", "command": "print(LIMIT)", "query": "LIMIT"}, True),
        ({"module": f"RULES = {{'a': [{LIMIT}]}}", "command": "print(RULES['a'])"}, True),
        ({"module": f"LIMIT = 1\nif {LIMIT} > 5: LIMIT = 2", "command": "print(LIMIT)"}, True),
        ({"member": f"LIMIT = {LIMIT}", "command": "print(self.LIMIT)"}, True),
        ({"module": SETTINGS, "command": "print(settings.limit)"}, True),
        (
            {
                "module": f"{SETTINGS}\nouter = Settings(); outer.limit = Settings()",
                "command": "outer",
            },
            True,
        ),
        ({"module": f"import enum\nclass Max(enum.Enum): N = {LIMIT}", "command": "Max.N"}, True),
        (
            {"module": f"def a(): 1\ndef b(): 2\nf = a if {LIMIT} > 5 else b", "command": "f()"},
            True,
        ),
        ({"module": f"def limit(n={LIMIT}): return n", "command": "limit()"}, True),
        ({"module": f"import pathlib; AT = pathlib.Path(str({LIMIT}))", "command": "AT"}, True),
        ({"module": f"N = {LIMIT}\ndef f(): N\nT = [f]", "command": "T[0]()", "query": "N"}, True),
        (
            {"module": f"BY = dict.fromkeys('ab'[:: 1 if {LIMIT} > 5 else -1])", "command": "BY"},
            False,
        ),
        (
            {"module": f"import logging; log = logging.getLogger(str({LIMIT}))", "command": "log"},
            False,
        ),
        (
            {"module": "HUGE = 2**20000; LOOP = []; LOOP.append(LOOP)", "command": "HUGE, LOOP"},
            False,
        ),
        ({"module": f"LIMIT = {LIMIT}", "query": "LIMIT"}, False),
        ({"module": f"LIMIT = {LIMIT}"}, False),
    ],
    ids=str,
)
def test_the_environment_has_the_constants_that_commands_can_use(
    make: Make, monkeypatch: pytest.MonkeyPatch, parts: dict[str, str], *, is_counted: bool
) -> None:
    found = []
    for limit in ("5", "5", "8"):
        monkeypatch.setenv("LIMIT", limit)
        found.append(list(environment_of([make(**parts)]).values()))

    assert found[0] == found[1]
    assert is_counted == (found[0] != found[2])


def test_a_literal_is_part_of_the_fingerprint_and_not_of_the_environment(make: Make) -> None:
    assert ["python"] == list(
        environment_of([make("print(FEE)", module="FEE = 1_0", member="A = 1")])
    )


def test_the_recipes_pass_the_check_that_a_node_skips_for_them() -> None:
    for cls in (*RECIPES.values(), TodoList):
        check_deterministic(cls)
