"""The pages in docs/reference agree with the code, and are complete."""

import inspect
import io
import json
import re
import struct
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

import liferaft
from liferaft import errors
from liferaft.cli import main
from liferaft.cli.exits import ExitStatus, status_of
from liferaft.recipes.todo import Todo, TodoList
from liferaft.replicated.snapshot import SectionKind
from liferaft.rpc.wire.codec import decode_frame
from liferaft.storage.checksum import checksum
from liferaft.testing.local import LocalClusterFactory
from tests.docs.pages import PAGES, ROOT
from tools.docs import cli_reference

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd


def rows(page: str, section: str = "") -> list[list[str]]:
    """Return the cells of all tables of a page or a section, without the headers."""
    text = cli_reference.page() if page == "cli" else PAGES[f"docs/reference/{page}.md"]
    if section:
        text = text.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    return [row.split(" | ") for row in re.findall(r"^\| (.*) \|$(?!\n\|-)", text, re.MULTILINE)]


def names(page: str, section: str = "") -> list[str]:
    """Return the code spans in the first column."""
    return [name for row in rows(page, section) for name in re.findall(r"`@?(.*?)`", row[0])]


def test_the_index_links_every_page() -> None:
    links = re.findall(r"^- \[.*?\]\((\w.*?)\)", PAGES["docs/README.md"], re.MULTILINE)
    linked = [f"docs/{link}" for link in links]
    pages = [name for name in PAGES if name.startswith("docs/")]

    assert sorted(pages) == sorted(["docs/README.md", *linked])


def test_the_errors_page_has_every_exception_with_its_bases_and_exit_status() -> None:
    real = {
        f"`{name}`": [
            ", ".join(f"`{base.__name__}`" for base in kind.__bases__),
            str(status_of(kind.__new__(kind))),
        ]
        for name, kind in inspect.getmembers(errors, inspect.isclass)
        if issubclass(kind, errors.LiferaftError)
    }

    assert real == {row[0]: row[1:3] for row in rows("errors")}


@pytest.mark.slow
def test_the_site_adds_every_command_to_the_cli_page() -> None:
    written = PAGES["docs/reference/cli.md"]
    headings = re.findall(r"^## liferaft (.*)", cli_reference.page(), re.MULTILINE)

    assert list(main.COMMANDS) == headings
    assert cli_reference.page().startswith(written)
    assert "\n## liferaft " not in written
    assert "`--address VALUE`" == rows("cli", "Connection options")[0][0]


@pytest.mark.slow
def test_the_cli_page_has_every_exit_status() -> None:
    assert list(ExitStatus) == [int(row[0]) for row in rows("cli", "Exit status")]


@pytest.mark.slow
def test_commands_in_the_text_of_all_pages_have_only_existing_options() -> None:
    sections = re.split(r"\n## liferaft ", cli_reference.page())
    for name, page in PAGES.items():
        for command, rest in re.findall(r"`liferaft ([a-z]+)([^`]*)`", page):
            known = "".join(each for each in sections if each.startswith(f"{command}\n"))

            assert known, (name, command)
            assert (
                all(option in sections[0] + known for option in re.findall(r"--[a-z-]+", rest))
                or command == "call"
            ), (name, rest)


@pytest.mark.parametrize(
    ("section", "function"),
    [
        ("Servers", liferaft.serve),
        ("Servers", liferaft.aserve),
        ("Clients", liferaft.connect),
        ("Clients", liferaft.aconnect),
    ],
)
def test_the_configuration_page_has_every_keyword_with_its_default(
    section: str, function: Callable[..., object]
) -> None:
    parameters = inspect.signature(function).parameters.values()
    real = {f"`{p.name}`": f"`{p.default!r}`" for p in parameters if p.kind is p.KEYWORD_ONLY}

    assert real == {row[0]: row[1] for row in rows("configuration", section)}


@pytest.mark.slow
def test_the_configuration_page_has_every_node_option_variable_and_extra() -> None:
    source = "".join(file.read_text(encoding="utf-8") for file in ROOT.glob("src/**/*.py"))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    options = {name.split()[0] for name in names("cli", "liferaft node")}

    assert options == set(names("configuration", "Nodes"))
    assert set(re.findall(r'"(LIFERAFT_\w+)"', source)) == set(
        names("configuration", "Environment variables")
    )
    assert set(project["optional-dependencies"]) == set(names("configuration", "Extras"))


def test_the_limits_page_has_every_limit() -> None:
    fields = (*liferaft.Limits.__struct_fields__, *liferaft.MemoryLimits.__struct_fields__)

    assert [] == [name for name in fields if f"`{name}`" not in PAGES["docs/reference/limits.md"]]


def read(structure: str, file: io.BytesIO, order: str = "<") -> dict[str, Any]:
    """Read a structure by the layout that the page of the file formats gives."""
    (layout,) = (row[1] for row in rows("files") if row[0] == structure)
    codes = {"u8": "B", "u32": "I", "u64": "Q", "f64": "d"}
    fields = dict(re.findall(r"`(\w+)` (\w+)", layout))
    form = struct.Struct(order + "".join(codes.get(kind, f"{kind}s") for kind in fields.values()))
    return dict(zip(fields, form.unpack(file.read(form.size)), strict=True))


def commands_in(segment: io.BytesIO) -> list[bytes]:
    header = read("Segment header", segment)
    assert (b"LIFERAFT", 1, 1) == (header["magic"], header["version"], header["first"])
    commands = []
    while (record := read("Record header", segment))["magic"] == b"\xb1REC":
        body = io.BytesIO(segment.read(record["length"]))
        assert record["crc"] == checksum(body.getvalue(), seed=record["previous_crc"])
        while body.tell() < record["length"]:
            header = read("Item header", body)
            item = io.BytesIO(body.read(header["length"]))
            if header["kind"] == 1:
                term = read("Hard state", item)["current_term"]
                assert (term, item.read()) in ((0, b""), (1, b"n1"))
                continue
            count = read("Run of entries", item)["count"]
            kinds, lengths = item.read(count), struct.unpack(f"<{count}I", item.read(4 * count))
            entries = zip(kinds, map(item.read, lengths), strict=True)
            commands += [data for kind, data in entries if kind == 0]
    return commands


def section_kinds_in(snapshot: io.BytesIO) -> set[int]:
    outer = read("File header", snapshot)
    head = json.loads(snapshot.read(outer["length"]))
    assert ["cluster_name", "index", "term", "configuration", "terms"] == list(head)
    snapshot.read(32 * int.from_bytes(snapshot.read(4), "little"))
    state = io.BytesIO(zstd.decompress(snapshot.read()[:-4]))
    previous = read("State header", state)
    assert [(b"LIFESNAP", 4), (b"LIFESNAP", 1)] == [
        (e["magic"], e["version"]) for e in (outer, previous)
    ]
    kinds: set[int] = set()
    while 0 not in kinds:
        section = read("Section header", state)
        assert section["crc"] == checksum(state.read(section["length"]), seed=previous["checksum"])
        kinds.add(section["kind"])
        previous = section
    return kinds


@pytest.mark.slow
@pytest.mark.processes
def test_the_files_of_a_node_can_be_read_with_the_page_of_the_formats(
    local_cluster: LocalClusterFactory, tmp_path: Path
) -> None:
    cluster = local_cluster(TodoList, size=1)
    cluster.connect(Todo).add("milk")
    assert 0 == main.run(["snapshot", "save", cluster.address, str(tmp_path / "backup")])
    cluster.kill("n1")
    directory = next(tmp_path.rglob("identity")).parent
    files = [str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()]
    identity = json.loads((directory / "identity").read_text().splitlines()[0])
    documented = "|".join(re.sub("[A-Z]+", "[0-9]+", name) for name in names("files"))
    call = io.BytesIO(commands_in(io.BytesIO(min(directory.glob("*.log")).read_bytes()))[-1])
    backup = io.BytesIO((tmp_path / "backup").read_bytes())
    header = read("Backup header", backup)
    kinds = section_kinds_in(io.BytesIO(backup.read(header["length"])))

    assert (b"LIFEBACK", 2, b"") == (header["magic"], header["version"], backup.read())
    assert [] == [name for name in (*files, *identity) if not re.fullmatch(documented, name)]
    assert ["`version`", str(identity["version"])] in rows("files")
    assert 2 == read("Command header", call, ">")["kind"]
    [(session, frame)] = msgspec.msgpack.decode(call.read(), type=list[tuple[bytes, msgspec.Raw]])
    assert 16 == len(session)
    assert "method='add'" in repr(decode_frame(bytes(frame)))
    # The to-do list has no timers, is not split, and fits its annotations.
    unused = {SectionKind.TIMERS, SectionKind.MORE, SectionKind.GRAPH, SectionKind.TOKENS}
    assert kinds | unused == {int(row[0]) for row in rows("files", "Snapshots") if row[0].isdigit()}
