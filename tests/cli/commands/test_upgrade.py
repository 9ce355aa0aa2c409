"""`liferaft upgrade --check`. The test of the guide Rolling upgrades runs `liferaft upgrade`."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import liferaft
from liferaft.cli.main import run
from liferaft.node.local_cluster import free_addresses
from tests.docs.pages import wait_until
from tests.replicated.tills import Second, Till
from tests.support.running import output_of, running

ROOT = Path(__file__).parents[3]

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory of a stopped node, whose newest snapshot covers the whole log."""
    path = tmp_path_factory.mktemp("upgrade") / "data"
    with liferaft.Node({"Till": Till}, data=path) as node:
        till = node.stub(Till)
        till.sell(100)
        till.sell_later(3600.0, 1)
    return path


@pytest.fixture(autouse=True)
def restored_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))


def check(name: str, data: Path, old: Path = ROOT) -> int:
    return run(["upgrade", f"--check={Till.__module__}:{name}", f"--data={data}", f"--old={old}"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("Strict", "Strict.sell(customer) has no default, and the sender lacks it"),
        ("Wider", "Till.sell would run, but they may reject its result"),
        ("Wider", "loads and migrates the state\nyou can go back to the old class"),
        ("Printing", "Till.sell was removed"),
        ("Reduced", "was removed\nthe new class loads and migrates the state"),
        ("Printing", "\nthe snapshot has Printing.sum"),
        ("Retyped", "the snapshot's Retyped.sum does not fit the class"),
        ("Failing", "liferaft_migrations[2] raised ZeroDivisionError"),
    ],
)
def test_the_first_problem_is_printed(
    data: Path, capsys: pytest.CaptureFixture[str], name: str, text: str
) -> None:
    assert 1 == check(name, data)
    assert text in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Edited", "Second"])
def test_a_new_class_may_have_other_results(
    data: Path, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    assert 0 == check(name, data)
    assert "loads and migrates the state" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "last_line"),
    [
        ("Edited", "you can go back to the old class"),
        (
            "Extended",
            (
                "you can go back to the old class as long as Till.limit keeps its default and"
                " Till.sum fits its old type"
            ),
        ),
        (
            "Second",
            (
                "this change cannot be undone: once version 2 of Till is active, version 1 does"
                " not start. See Going back in docs/guides/operations/rolling-upgrades.md"
            ),
        ),
    ],
)
def test_the_check_says_whether_a_change_can_be_undone(
    data: Path, capsys: pytest.CaptureFixture[str], name: str, last_line: str
) -> None:
    assert 0 == check(name, data)
    assert last_line == capsys.readouterr().out.splitlines()[-1]


SHOP = """
import os
from dataclasses import dataclass
from typing import NamedTuple

LIMIT = int(os.environ.get("SHOP_LIMIT", "5"))

class Sale(NamedTuple):
    price: int
    {field}

@dataclass
class Owner:
    name: str
    {owner_field}

class Shop:
    def __init__(self) -> None:
        self.sales: list[Sale] = []
        self.owner: Owner = Owner("Ann")
        {attribute}

    def sell(self, price: int) -> int:
        self.sales.append(Sale(min(price, LIMIT)))
        return len(self.sales)
"""


STORE = """
from pydantic import BaseModel, Field

class Item(BaseModel):
    name: str = Field(max_length=9)
    count: int

def restock(store):
    store.items["tea"].count = 0

class Store:
    # VERSION
    def __init__(self) -> None:
        self.items: dict[str, Item] = {}

    def add(self, name: str) -> Item:
        self.items[name] = Item(name=name, count=-1)
        return self.items[name]
"""
HOOKS = """
    def liferaft_snapshot(self) -> dict[str, Item]:
        return self.items

    def liferaft_restore(self, state: dict[str, Item]) -> None:
        self.items = state
"""
POSITIVE = {"count: int": "count: int = Field(ge=0)"}
MIGRATED = {"# VERSION": "liferaft_version = 2; liferaft_migrations = {2: restock}"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "edits", "status", "text"),
    [
        (STORE, POSITIVE, 1, "Store.items['tea'].count: -1 breaks the limit ge=0"),
        (STORE + HOOKS, POSITIVE, 1, "Store.snapshot()['tea'].count: -1 breaks the limit ge=0"),
        (STORE, POSITIVE | MIGRATED, 0, "may misread what the migration has changed"),
        (STORE, {"=9": "=2"}, 1, "['tea'].name: a length of 3 breaks the limit max_length=2"),
        (STORE, {"=9": "=3"}, 0, "serves the old clients"),
        (STORE, {"=9": "=10"}, 1, "because they require max_length=9 for result.name"),
    ],
    ids=["added", "custom state", "migrated", "lowered", "still fits", "raised"],
)
def test_the_limits_of_models_are_checked(tmp_path, old, edits, status, text):
    (tmp_path / "old").mkdir()
    (tmp_path / "old/store.py").write_text(old)
    new = old
    for before, after in edits.items():
        new = new.replace(before, after)
    (tmp_path / "store.py").write_text(new)
    fill = (
        "import liferaft, store\n"
        "with liferaft.Node({'Store': store.Store}, data='../data') as node:\n"
        "    node.stub(store.Store).add('tea')"
    )
    subprocess.run([sys.executable, "-c", fill], cwd=tmp_path / "old", check=True, timeout=60)
    options = ["upgrade", "--check=store:Store", "--data=data", "--old=old"]

    ended = subprocess.run(
        [sys.executable, "-m", "liferaft", *options],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )

    assert text in ended.stdout
    assert status == ended.returncode
    assert ("serves the old" in ended.stdout) == ("serves the old" in text)


@pytest.mark.slow
def test_a_class_beside_the_recipes_is_checked_upgraded_and_undone(tmp_path: Path) -> None:
    old = {"field": "", "owner_field": "", "attribute": ""}
    versions = {
        "old": old,
        "new": old | {"owner_field": "age: int = 0", "attribute": "self.fee = 3"},
        "final": old | {"field": "note: str = 'a'"},
    }
    for name, lines in versions.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "shop.py").write_text(SHOP.format(**lines))
    (address,) = free_addresses(1)
    data = f"--data={tmp_path / 'data'}"

    def output(version: str, *arguments: str) -> str:
        command = [sys.executable, "-m", "liferaft", *arguments]
        return subprocess.check_output(command, cwd=tmp_path / version, text=True, timeout=60)

    def sell_with(version: str) -> str:
        command = [sys.executable, "-m", "liferaft", "node", "--id=n1", f"--peers=n1={address}"]
        command += [data, "--recipes", "--object=shop:Shop"]
        with running(*command, cwd=tmp_path / version) as node:
            assert "listens on" in output_of(node).readline()
            count = output(version, "call", address, "Shop.sell", "1")
            node.terminate()
            assert 0 == node.wait(60)
        return count.strip()

    assert "1" == sell_with("old")
    options = ["upgrade", "--check=shop:Shop", data, "--old=../old"]
    assert "as long as Shop.fee keeps its default and Owner.age keeps" in output("new", *options)
    # A named tuple is stored by name, like any other record.
    assert "as long as Sale.note keeps its default" in output("final", *options)
    assert ("2", "3") == (sell_with("new"), sell_with("old"))


@pytest.mark.slow
@pytest.mark.parametrize("checked", ["shop:Shop", "liferaft.recipes:KeyValue"])
def test_the_check_finds_the_unchanged_modules_in_the_current_directory(
    tmp_path: Path, checked: str
) -> None:
    (tmp_path / "old").mkdir()
    (tmp_path / "prices.py").write_text("TEA = 3")
    shop = "import prices\nclass Shop:\n    def sell(self) -> int: return prices.TEA"
    for folder in (tmp_path, tmp_path / "old"):
        (folder / "shop.py").write_text(shop)
    (address,) = free_addresses(1)
    # As in the script `liferaft`, the current directory is not in the search path.
    program = [sys.executable, "-P", "-m", "liferaft"]
    options = ["--id=n1", f"--peers=n1={address}", "--data=data", "--recipes", "--object=shop:Shop"]
    with running(*program, "node", *options, cwd=tmp_path) as node:
        assert "listens on" in output_of(node).readline()
        subprocess.run([*program, "call", address, "Shop.sell"], check=True, timeout=60)
        node.terminate()
        assert 0 == node.wait(60)

    command = [*program, "upgrade", f"--check={checked}", "--data=data", "--old=old"]

    assert 0 == subprocess.run(command, cwd=tmp_path, check=False, timeout=60).returncode


@pytest.mark.slow
def test_the_state_includes_the_entries_that_no_snapshot_covers(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with liferaft.Node({"Till": Till}, data=tmp_path) as node:
        node.stub(Till).sell(100)

        assert 1 == check("Failing", tmp_path)
    assert "ZeroDivisionError" in capsys.readouterr().out


@pytest.mark.slow
def test_entries_of_a_replaced_version_are_not_replayed(data: Path, tmp_path: Path) -> None:
    copy = shutil.copytree(data, tmp_path / "data")
    with liferaft.Node({"Till": Second}, data=copy) as node:
        till = node.stub(Till)
        assert 100 == till.total()
        assert wait_until(lambda: len(list(copy.glob("snapshots/*.snapshot"))) == 2)
        till.sell(1)

        assert 0 == check("Third", copy)


@pytest.mark.slow
def test_other_code_than_the_active_one_is_not_used_as_the_old_code(
    data: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "tests/replicated/tills.py"
    file.parent.mkdir(parents=True)
    file.write_text("class Till:\n    def sell(self, price: int) -> None: ...\n")

    assert 2 == check("Second", data, tmp_path)
    assert "is not the class that wrote the log" in capsys.readouterr().err


@pytest.mark.parametrize("options", ["--data d", "--old d", "--check a:B"])
def test_incomplete_options_are_refused(options: str) -> None:
    assert 2 == run(["upgrade", *options.split()])
