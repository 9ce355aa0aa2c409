import importlib
import importlib.metadata
import os
import platform
import subprocess
import sys
import textwrap
from pathlib import Path
from unittest import mock

import msgspec
import pytest
from attr import evolve

import liferaft
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.versions.determinism import environment_of
from liferaft.replicated.versions.fingerprint import (
    Walk,
    _definitions,
    _statements,
    _tree_of,
    class_fingerprint,
)
from tests.replicated.lease_lock import LeaseLock

SHOP = '''
import os
import re
import time
from dataclasses import dataclass
from shop_rules import discount
from shop_rules import TWICE
import shop_rules as rules

FEE = 5
HOST = os.environ.get("HOST", "")
STARTED = time.time()
WORD = re.compile("[a-z]+")


@dataclass
class Item:
    name: str


class Base:
    def total(self) -> int:
        return 1


class Shop(Base):
    """What a shop is."""

    def __init__(self) -> None:
        self.items: list[Item] = []

    def buy(self, name: str) -> int:
        # The fee is added last.
        print(HOST, STARTED)
        return discount(len(name)) + FEE + rules.LIMIT + TWICE

    def check(self, name: str, *, strict: bool = True, loud: bool) -> bool:
        from shop_rules import is_allowed
        return bool(WORD.match(name)) and is_allowed(name)


class Unused:
    pass
'''
RULES = """
LIMIT = 100
HALF = 7
TWICE = 2 * HALF


def discount(price: int) -> int:
    return price - 1


def is_allowed(name: str) -> bool:
    return name != "x"
"""


def fingerprint(folder: Path, shop: str, rules: str) -> str:
    """Return the fingerprint of the class `Shop`, computed in another process."""
    folder.mkdir(exist_ok=True)
    (folder / "shop.py").write_text(shop)
    (folder / "shop_rules.py").write_text(rules)
    program = (
        "import liferaft.replicated.versions.fingerprint as module, shop\n"
        "print(module.class_fingerprint(shop.Shop))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=folder,
        capture_output=True,
        text=True,
        check=True,
        env={**os.environ, "HOST": str(folder)},  # a constant that differs between nodes
    )
    return done.stdout


def fingerprint_in_this_process(folder: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the fingerprint of the class `Shop` in the folder's `indirect.py`."""
    monkeypatch.syspath_prepend(folder)
    for cached in (_tree_of, _definitions, _statements):
        cached.cache_clear()
    with mock.patch.dict(sys.modules):
        return class_fingerprint(importlib.import_module("indirect").Shop)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> str:
    return fingerprint(tmp_path_factory.mktemp("original"), SHOP, RULES)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("What a shop is", "Another docstring"),
        ("# The fee is added last.", "# Another comment"),
        ("len(name)", "len( name )"),
        ("class Unused:\n    pass", "class Unused:\n    x = 1"),
    ],
)
def test_text_without_effect_does_not_change_the_fingerprint(
    tmp_path: Path, original: str, before: str, after: str
) -> None:
    assert before in SHOP

    assert fingerprint(tmp_path / "other place", SHOP.replace(before, after), RULES) == original


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("+ FEE", "- FEE"),
        ("FEE = 5", "FEE = 6"),
        ('"[a-z]+"', '"[A-Z]+"'),
        ("return 1", "return 2"),
        ("name: str\n\n\nclass Base", "name: str\n    price: int = 0\n\n\nclass Base"),
        ("strict: bool = True, loud: bool", "strict: bool, loud: bool = True"),
        ("class Shop(Base)", "class Shop"),
    ],
)
def test_a_change_of_the_class_or_its_dependencies_changes_the_fingerprint(
    tmp_path: Path, original: str, before: str, after: str
) -> None:
    assert before in SHOP

    assert fingerprint(tmp_path, SHOP.replace(before, after), RULES) != original


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("price - 1", "price - 2"),
        ("LIMIT = 100", "LIMIT = 99"),
        ("HALF = 7", "HALF = 8"),
        ('!= "x"', '!= "y"'),
    ],
)
def test_a_change_in_another_module_of_the_application_counts(
    tmp_path: Path, original: str, before: str, after: str
) -> None:
    assert before in RULES

    assert fingerprint(tmp_path, SHOP, RULES.replace(before, after)) != original


@pytest.mark.parametrize(
    ("statements", "body"),
    [
        ("RATES = {}\nRATES.update(a=$)", "return RATES"),
        ("RATES = []\ndef add(rate): RATES.append(rate)\nadd($)", "return RATES"),
        ("RATES = {}\nfor rate in [$]: RATES[0] = rate", "return RATES"),
        ("FEE = 1\nif $: FEE = 2", "return FEE"),
        ("from math import pi\npi += $", "return pi"),
        ("try: from nowhere import FEE\nexcept ImportError: FEE = $", "return FEE"),
        ("fee = functools.partial(max, $)", "return fee(0)"),
        ("FEE = $\nfee = lambda: FEE", "return fee()"),
        ("RULES = []\n@RULES.append\ndef fee(): return $", "return RULES[0]()"),
        ("@functools.singledispatch\ndef f(x): ...\n@f.register\ndef _(x: int): return $", "f(0)"),
        ("", "import late_rules; return late_rules.FEE"),
        ("", "from late_rules import FEE; return FEE"),
        ("import late_rules", "return getattr(late_rules, self.kind)"),
        ("import late_rules\nMODULES = [late_rules]", "return MODULES[0].FEE"),
        ("import late_rules", "return late_rules.__dict__[self.kind]"),
        ("", "import late_rules; return vars(late_rules)[self.kind]"),
    ],
)
def test_an_indirect_change_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statements: str, body: str
) -> None:
    source = f"import functools\n{statements}\nclass Shop:\n    def buy(self): {body}"
    found: list[str] = []
    for start, number in enumerate("001"):
        folder = tmp_path / str(start)
        folder.mkdir()
        (folder / "indirect.py").write_text(source.replace("$", number))
        (folder / "late_rules.py").write_text(f"FEE = {number}")
        found.append(fingerprint_in_this_process(folder, monkeypatch))

    assert found[0] == found[1] != found[2]


@pytest.mark.parametrize(
    ("expression", "edited", "counts"),
    [
        ("getattr(prices, kind)()", "__init__", True),
        ("getattr(prices, kind).fee()", "books", True),
        ("getattr(prices, kind)()", "loaded_elsewhere", False),
        ("prices.books.fee()", "__init__", False),
    ],
)
def test_a_package_counts_whole_only_if_it_is_used_as_a_value(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, expression: str, edited: str, counts: bool
) -> None:
    source = f"import prices.loaded_elsewhere\nclass Shop:\n def buy(self, kind): {expression}"
    found: set[str] = set()
    for fee in ("10", "999"):
        folder = tmp_path / fee
        (folder / "prices").mkdir(parents=True)
        (folder / "indirect.py").write_text(source)
        for name in ("__init__", "books", "loaded_elsewhere"):
            text = f"from . import books\ndef fee(): return {fee if name == edited else 0}"
            (folder / "prices" / f"{name}.py").write_text(text)
        found.add(fingerprint_in_this_process(folder, monkeypatch))

    assert counts == (len(found) == 2)


@pytest.mark.parametrize(
    "source",
    [
        "import sibling",
        "import prices.books",
        "import prices.books as other",
        "import importlib; books = importlib.import_module('prices.books')",
        "import sibling, os; globals()['HOST'] = os.urandom(8).hex()",
        "from sibling import *",
        "def __getattr__(name): return $",
        "__all__ = ['fee$']",
        "from sibling import FEE as __fee__",
    ],
)
def test_the_imports_and_special_names_of_a_module_that_is_used_as_a_value_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    files = {
        "indirect.py": "import prices\nclass Shop:\n def buy(self): return prices",
        "prices/__init__.py": source,
        "prices/books.py": "FEE = $",
        "shelf/books.py": "FEE = $",
        "sibling.py": "import prices\nFEE = $",
    }
    found: list[str] = []
    for start, number in enumerate("001"):
        folder = tmp_path / str(start)
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text.replace("$", number))
        found.append(fingerprint_in_this_process(folder, monkeypatch))

    assert found[0] == found[1] != found[2]


def test_a_library_that_is_used_as_a_value_is_not_searched(monkeypatch: pytest.MonkeyPatch) -> None:
    class Shop:
        def buy(self) -> object:
            return textwrap

    monkeypatch.setattr(textwrap, "hook", LeaseLock, raising=False)

    assert [Shop] == Walk(Shop).definitions


def test_names_and_classes_of_served_objects_count() -> None:
    class Other:
        def method(self) -> int:
            return 1

    hosted: list[dict[str, object]] = [
        {"Lock": LeaseLock()},
        {"Lock": LeaseLock()},
        {"Other": LeaseLock()},
        {"Lock": Other()},
    ]
    active, *others = (ReplicatedMachine(each).versions.report.own for each in hosted)

    assert [True, False, False] == [own == active for own in others]


@pytest.mark.slow
def test_the_environment_has_python_and_the_distributions_that_the_class_uses() -> None:
    class User:
        def method(self) -> object:
            return msgspec.json.encode(os.sep), evolve, liferaft.now()

    assert environment_of([User]) == {
        "python": ".".join(platform.python_version_tuple()[:2]),
        "attrs": importlib.metadata.version("attrs"),
        "msgspec": msgspec.__version__,
    }


def test_a_class_without_source_has_a_fingerprint_of_its_compiled_code() -> None:
    found: list[str] = []
    for result in (1, 2):
        scope: dict[str, type] = {}
        source = f"""
            class Made:
                def method(self) -> int:
                    return {result}
        """
        exec(textwrap.dedent(source), {"__name__": "nowhere"}, scope)  # noqa: S102 - as a REPL does
        found.append(class_fingerprint(scope["Made"]))

    assert found[0] != found[1]


def test_liferaft_itself_does_not_count_for_classes_of_users(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "uses_liferaft.py").write_text(
        "import liferaft\nclass A:\n    def at(self) -> float:\n        return liferaft.now()\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("uses_liferaft")
    before = class_fingerprint(module.A)
    monkeypatch.setattr("liferaft.now", liferaft.random)

    assert Walk(module.A).fingerprint == before


QUOTED = """
from dataclasses import dataclass
from typing import Annotated, Generic, Literal, TypeVar
import msgspec, pydantic

T = TypeVar("T")
Lines = list["Line"]
Pages = list["Page[int]"]

class Shop:
    {member}

@dataclass
class Line:
    amount: int
    def __post_init__(self): assert self.amount < 1000

class Page(pydantic.BaseModel, Generic[T]):
    first: T = pydantic.Field(lt=1000)

Amount = Annotated[int, msgspec.Meta(lt=1000)]
"""


@pytest.mark.parametrize(
    ("member", "is_covered"),
    [
        ('def add(self, lines: list["Line"]) -> None: pass', True),
        ('def add(self, amounts: dict[str, "Amount"] | None) -> None: pass', True),
        ('total: "Amount"', True),
        ("total: None | list[\"list['Amount']\"]", True),
        ('total: Annotated["Amount", "in cents"]', True),
        ("def add(self, lines: Lines) -> None: pass", True),
        ("def add(self, pages: Pages) -> None: pass", True),
        ('def add(self, unit: Literal["Amount"]) -> None: pass', False),
        ('total: Annotated[int, "Amount", pydantic.Field(title="Amount")]', False),
        ('total: "not an Amount"', False),
        ('total: "\\ud800"', False),
    ],
)
def test_the_limit_of_a_type_in_quotes_is_part_of_the_fingerprint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, member: str, is_covered: bool
) -> None:
    fingerprints = []
    for limit in ("1000", "10"):
        (folder := tmp_path / limit).mkdir()
        (folder / "indirect.py").write_text(QUOTED.format(member=member).replace("1000", limit))
        fingerprints.append(fingerprint_in_this_process(folder, monkeypatch))

    assert is_covered == (fingerprints[0] != fingerprints[1])


def test_a_generic_model_as_an_argument_does_not_make_the_comments_of_its_module_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = QUOTED.format(member="def add(self, pages: Pages) -> None: pass")
    fingerprints = []
    for comment in ("one", "two"):
        (folder := tmp_path / comment).mkdir()
        (folder / "indirect.py").write_text(f"{source}# {comment}")
        fingerprints.append(fingerprint_in_this_process(folder, monkeypatch))

    assert fingerprints[0] == fingerprints[1]
