"""A setting has one name in Python and in the commands (docs/reference/configuration.md).

These tests read surface.txt, which test_surface.py compares with the code. Variables, keys of the
file, and the arguments of `Node` and `Client` are derived from the same fields as their options.
"""

import re
from pathlib import Path

import pytest

SURFACE = Path(__file__).with_name("surface.txt").read_text(encoding="utf-8")

TLS = "tls_authority tls_certificate tls_key tls_name"

# A command, its Python form, and the options for which that form has no argument of the same name.
FORMS = [
    ("connection options", "liferaft.connect", f"{TLS} token_file config"),
    ("connection options", "liferaft.describe", f"{TLS} token_file config"),
    ("connection options", "liferaft.CallerStubCreator", f"{TLS} token_file config address"),
    ("connection options", "liferaft.serve", f"{TLS} token_file config timeout"),
    ("connection options", "liferaft.CalleeStub", f"{TLS} token_file config timeout"),
    ("liferaft serve", "liferaft.serve", "listen reload drain log_level"),
    ("liferaft worker", "liferaft.Worker", "processes reload log_level"),
    ("liferaft http", "liferaft.http.Gateway", "listen actors allow_unauthenticated"),
    ("liferaft dashboard", "liferaft.http.dashboard.Dashboard", "listen open certificate key"),
    ("liferaft member add", "liferaft.Admin.add", ""),
    ("liferaft member remove", "liferaft.Admin.remove", ""),
    ("liferaft transfer", "liferaft.Admin.transfer", ""),
    ("liferaft cron", "liferaft.recipes.Cron", "time_limit next history remove"),
    ("liferaft queue put", "liferaft.recipes.Jobs.put", ""),
    ("liferaft kv put", "liferaft.recipes.Store.put", ""),
]


def entry(name: str) -> str:
    """Return the line of a command, function or class, with the indented lines below it."""
    start = rf"^(?:class )?{re.escape(name)}(?:\(.*| \[connection options\])?\n"
    found = re.search(rf"{start}(?:    .*\n)*", SURFACE, re.MULTILINE)
    return found[0] if found else ""


def parameters_of(name: str) -> set[str]:
    cls, _, method = name.rpartition(".")
    text = entry(name) or entry(cls).partition(f"\n    {method}")[2]
    return set(re.findall(r"(?:\(|, )(\w+)", text.partition("\n")[0]))


@pytest.mark.parametrize(("command", "form", "others"), FORMS)
def test_an_option_is_an_argument_of_the_same_name(command: str, form: str, others: str) -> None:
    options = {each.replace("-", "_") for each in re.findall(r"--([\w-]+)", entry(command))}
    shared = options - {"json", *others.split()}

    assert shared
    assert set() == shared - parameters_of(form)
