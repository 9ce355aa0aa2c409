"""Paths as users write them."""

from pathlib import Path

import pytest

from liferaft.errors import ConfigurationError
from liferaft.system.user_paths import user_path


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    return tmp_path / "home"


def test_a_tilde_is_the_home_directory(home):
    assert user_path("~/data") == str(home / "data")
    assert user_path(Path("~/data"), "/etc") == str(home / "data")


@pytest.mark.parametrize("path", ["", "data", "./data/", "/srv/$x/~", "it's"])
def test_other_paths_stay_as_they_are(path):
    assert user_path(path) == path


def test_a_relative_path_is_joined_to_the_directory():
    assert user_path("data", "/etc") == "/etc/data"
    assert user_path("", "/etc") == ""


@pytest.mark.parametrize(
    "path", ["$HOME/data", "${HOME}/data", '"/data"', "'data'", "\u201cdata\u201d", "~no-user/data"]
)
def test_a_path_that_needs_a_shell_is_refused(path):
    with pytest.raises(ConfigurationError, match="which liferaft does not expand"):
        user_path(path)


@pytest.mark.parametrize("name", ["~", "$x"])
def test_a_leading_dot_keeps_a_name_literal_also_after_normalization(name):
    assert user_path(Path(user_path(f"./{name}"))) == str(Path.cwd() / name)


@pytest.mark.parametrize("directory", ["", "etc"])
@pytest.mark.parametrize("path", ["~/data", "$HOME/data", '"/srv/data"'])
def test_data_under_the_literal_name_must_be_moved(path, directory, home):
    stored = Path.cwd() / directory / path
    stored.mkdir(parents=True)
    with pytest.raises(ConfigurationError) as refusal:
        user_path(path, directory)
    assert f"its data is in {stored}." in str(refusal.value)
    target = home / "data" if path == "~/data" else "the place that you meant"
    assert f"move it to {target}" in str(refusal.value)


def test_the_refusal_says_if_the_target_of_the_move_exists(home):
    Path("~/data").mkdir(parents=True)
    (home / "data").mkdir(parents=True)
    with pytest.raises(ConfigurationError, match="That exists too"):
        user_path("~/data")
