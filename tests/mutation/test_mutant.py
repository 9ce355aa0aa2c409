"""How a mutant finds and edits its function."""

import importlib
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.mutation.mutant import Edit, InvalidMutant, Mutant, applied

PLAIN = """
class Door:
    def opens(self, key):
        if key != "right":
            return False
        return True
"""
COMMENTED = '''
class Door:
    def opens(self, key):
        """Return False if key != "right"."""
        if (
            key  # key != "right"
            != 'right'
        ):
            # A comment.
            return False
        return True
'''
PROPERTIES = """
import functools

class Door:
    @property
    def key(self):
        return self._key

    @key.setter
    def key(self, key):
        self._key = key

    @functools.cached_property
    def size(self):
        return 1
"""
ANY_KEY = Edit("Door.opens", 'key != "right"', "False")


@pytest.fixture
def house(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Return the directory of an importable package."""
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path / "house"
    for name in [name for name in sys.modules if name.partition(".")[0] == "house"]:
        del sys.modules[name]


def door_in(house: Path, module: str, text: str = PLAIN) -> Any:
    file = house.joinpath(*module.split(".")).with_suffix(".py")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")
    importlib.invalidate_caches()
    return importlib.import_module(f"house.{module}").Door()


@pytest.mark.parametrize("text", [PLAIN, COMMENTED], ids=["plain", "commented"])
@pytest.mark.parametrize("module", ["door", "moved.elsewhere"])
@pytest.mark.parametrize("edit", [ANY_KEY, Edit("Door.opens", "return False", "pass")])
def test_comments_formatting_and_the_module_of_a_function_do_not_matter(
    house: Path, module: str, text: str, edit: Edit
) -> None:
    door = door_in(house, module, text)

    with applied(Mutant("accept_any_key", edit), house):
        assert door.opens("wrong")
    assert not door.opens("wrong")


def test_a_setter_and_a_cached_property_can_be_edited(house: Path) -> None:
    door = door_in(house, "door", PROPERTIES)
    setter = Edit("Door.key", "self._key = key", "self._key = 'wrong'")

    with applied(Mutant("", setter, Edit("Door.size", "1", "2")), house):
        door.key = "right"
        assert "wrong" == door.key
        assert 2 == door.size


def test_an_ambiguous_function_needs_a_prefix(house: Path) -> None:
    front, back = door_in(house, "front.door"), door_in(house, "back.door")

    with pytest.raises(InvalidMutant, match="in one file"), applied(Mutant("", ANY_KEY), house):
        pass
    with applied(Mutant("", ANY_KEY._replace(function="back:Door.opens")), house):
        assert (False, True) == (front.opens("wrong"), back.opens("wrong"))


@pytest.mark.parametrize(("old", "count"), [("key is None", 0), ("False", 2)])
def test_the_replaced_code_must_occur_once(house: Path, old: str, count: int) -> None:
    door_in(house, "door", PLAIN.replace("True", "not False"))
    mutant = Mutant("", ANY_KEY._replace(old=old))

    with pytest.raises(InvalidMutant, match=f"not {count} times"), applied(mutant, house):
        pass


@pytest.mark.parametrize("new", ["misspelled", "self.misspelled", "len()"])
def test_an_error_in_an_edit_is_reported_even_if_it_is_caught(house: Path, new: str) -> None:
    door = door_in(house, "door")
    mutant = Mutant("", ANY_KEY._replace(new=new))

    with pytest.raises(InvalidMutant, match="raised"), applied(mutant, house), suppress(Exception):
        door.opens("wrong")
