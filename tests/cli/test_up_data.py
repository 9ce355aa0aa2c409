"""What `liferaft up` says about the data of an earlier start."""

from pathlib import Path

import pytest

from liferaft.catalog import RECIPES
from liferaft.cli.up_data import Contents, UpData
from liferaft.errors import ConfigurationError

ADDRESSES = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]
CART = Contents(ADDRESSES, {"Cart": "shop:Cart"})


@pytest.fixture
def folder(tmp_path: Path) -> UpData:
    """Only one node has made its directory, as after Ctrl-C during the first start."""
    (tmp_path / "n2").mkdir()
    (tmp_path / "n2" / "identity").touch()
    return UpData(tmp_path)


@pytest.mark.parametrize(
    ("held", "size", "objects", "advice"),
    [
        (CART, 3, ["Tickets"], "shop:Cart"),
        (CART, 3, list(RECIPES), "shop:Cart --recipes"),
        (CART, 1, ["Cart"], "--nodes 3"),
        (Contents(ADDRESSES, has_recipes=True), 3, ["Cart"], "--recipes"),
    ],
)
def test_the_advice_names_what_the_command_lacks(
    folder: UpData, held: Contents, size: int, objects: list[str], advice: str
) -> None:
    folder.write(held)

    with pytest.raises(ConfigurationError, match=f"add `{advice}` to this command"):
        folder.check_fits(size, objects)


def test_objects_may_be_added_and_a_reset_forgets_the_old_ones(folder: UpData) -> None:
    folder.write(CART)
    folder.check_fits(3, ["Cart", *RECIPES])
    folder.reset()

    assert Contents() == folder.read()
