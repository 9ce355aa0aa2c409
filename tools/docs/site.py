"""Builds the documentation site in build/site: `make docs`.

The pages in docs are written to be read in the repository. This module copies them to a temporary
directory, adds what only the site needs, and runs Zensical with the settings in docs/site.toml:

- The navigation has the sections and links of the start page, docs/README.md.
- `tools.docs.api_reference` adds the pages of the Python API.
- `tools.docs.cli_reference` adds the commands to the page of the command line.
- A file or directory outside of docs that a page links to becomes a page below `repository/`.
- The search leaves out the pages for maintainers, so that they do not displace the guides.
- `tools.docs.playground_site` adds the playground. The links to it have no target in the
  repository, so they are comments there: the site shows the HTML in `<!-- site: HTML -->`.

At the end, each link of the HTML is checked, because Zensical does not report all broken ones.
The same check refuses an `href` or `src` that loads a file from another host. All links must be
relative, so that the site works below any path.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from html.parser import HTMLParser
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from pygments.lexers import find_lexer_class_for_filename

from tools.docs import api_reference, cli_reference, playground_site

ROOT: Final = Path(__file__).parents[2]
DOCS: Final = ROOT / "docs"
SITE: Final = ROOT / "build" / "site"
SETTINGS: Final = DOCS / "site.toml"

# The first two alternatives skip code, in which `](` is not a link.
LINK: Final = re.compile(
    r"^(```+).*?^\1$|`[^`]*`|\]\((?P<file>[^)#:\s]+)(?=[)#])", re.DOTALL | re.MULTILINE
)
SITE_ONLY: Final = re.compile(r"^<!-- site: (.*) -->$", re.MULTILINE)
UNSEARCHED: Final = "---\nsearch:\n  exclude: true\n---\n\n"

FOR_MAINTAINERS: Final = (
    DOCS / "development",
    DOCS / "reference" / "files.md",
    DOCS / "reference" / "wire.md",
    ROOT / "tools",
)
RAFT_CORE: Final = DOCS / "development" / "core.md"
"""This page describes a public API, so users search for it too."""


class BrokenSite(Exception):
    """The site has a link without a target, or loads a file from another host."""


def build(site: Path = SITE) -> None:
    """Replace the directory `site` with the present documentation."""
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory)
        _write_pages(project / "docs")
        settings = tomllib.loads(SETTINGS.read_text(encoding="utf-8")) | {"nav": navigation()}
        (project / "mkdocs.yml").write_text(json.dumps(settings), encoding="utf-8")
        command = [sys.executable, "-m", "zensical", "build", "--strict"]
        environment = os.environ | {"PYTHONPATH": str(ROOT)}
        subprocess.run(command, cwd=project, env=environment, check=True)  # noqa: S603 - fixed words
        if site.exists():
            shutil.rmtree(site)
        shutil.copytree(project / "site", site)
    (site / "404.html").unlink()  # Its links begin at the root of the host.
    playground_site.build(site / "playground")
    if broken := broken_links(site):
        raise BrokenSite("\n".join(["these links are broken:", *broken]))


def navigation() -> list[dict[str, object]]:
    """Return an entry for each section of the start page, with the links of its list."""
    entries: list[dict[str, object]] = [{"Overview": "README.md"}]
    api = [{"All names": api_reference.INDEX}]
    api += [{each.title: each.path} for each in api_reference.sections()]
    for part in (DOCS / "README.md").read_text(encoding="utf-8").split("\n## ")[1:]:
        links = re.findall(r"^- \[(.*?)\]\((.*?)\)", part, re.MULTILINE)
        pages = [{title: api if path == api_reference.INDEX else path} for title, path in links]
        if links:
            entries.append({part.partition("\n")[0]: pages})
    return entries


def _write_pages(target: Path) -> None:
    """Copy docs to `target`, with all files of the repository that its links lead to."""
    shutil.copytree(DOCS, target, ignore=shutil.ignore_patterns(SETTINGS.name))
    pending = sorted(DOCS.rglob("*.md"))
    known = set(pending)
    while pending:
        source = pending.pop()
        text, linked = _redirect_links(source)
        header = "" if _is_searched(source) else UNSEARCHED
        _write(target / _page_of(source), header + SITE_ONLY.sub(r"\1", text))
        outside = {each for each in linked if not each.is_relative_to(DOCS)}
        pending += sorted(outside - known)
        known |= outside
    for path, text in api_reference.pages().items():
        _write(target / path, text)


def _is_searched(source: Path) -> bool:
    """Return whether the search includes the page of a file or directory of the repository."""
    if any(source.is_relative_to(each) for each in FOR_MAINTAINERS):
        return source == RAFT_CORE
    return source.is_relative_to(DOCS) or source.is_dir()


def _write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text, encoding="utf-8")


def _page_of(source: Path) -> Path:
    """Return the place of a file or directory of the repository in the site."""
    if source.is_relative_to(DOCS):
        return source.relative_to(DOCS)
    page = "repository" / source.relative_to(ROOT)
    if source.is_dir():
        return page / "README.md"
    return page if page.suffix == ".md" else page.with_name(f"{page.name}.md")


def _redirect_links(source: Path) -> tuple[str, set[Path]]:
    """Return the page of `source` with the links of the site, and the files that it links to."""
    linked = set()

    def redirect(link: re.Match[str]) -> str:
        if link["file"] is None:
            # GitHub needs `\|` in the code of a table, but Python-Markdown would show both signs.
            return link[0] if link[0].startswith("```") else link[0].replace("\\|", "|")
        file = Path(os.path.normpath((source if source.is_dir() else source.parent) / link["file"]))
        if not file.is_relative_to(ROOT):
            raise BrokenSite(f"{source} links to {link['file']}, which is not in the repository")
        if file.name == "README.md" and file.parent != ROOT and not file.is_relative_to(DOCS):
            file = file.parent
        linked.add(file)
        return "](" + Path(os.path.relpath(_page_of(file), _page_of(source).parent)).as_posix()

    return LINK.sub(redirect, _markdown_of(source)), linked


def _markdown_of(source: Path) -> str:
    """Return the text of a page, a directory's README and files, or another file as code."""
    if source == DOCS / cli_reference.PAGE:
        return cli_reference.page()
    name = source.relative_to(ROOT).as_posix()
    if source.is_dir():
        readme = source / "README.md"
        text = readme.read_text(encoding="utf-8") if readme.exists() else f"# {name}\n"
        files = sorted(each.name for each in source.iterdir() if each.is_file() and each != readme)
        listing = "".join(f"- [`{each}`]({each})\n" for each in files)
        return f"{text}\nThe files of `{name}` in the repository:\n\n{listing}"
    text = source.read_text(encoding="utf-8")
    if source.suffix == ".md":
        return text
    lexer = find_lexer_class_for_filename(source.name)
    language = lexer.aliases[0] if lexer else "text"
    return f"# {name}\n\n````{language}\n{text}````\n"


class _Page(HTMLParser):
    """The anchors of an HTML page, its links, and the files that it loads."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.resources: set[str] = set()
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                (self.links if tag == "a" else self.resources).add(value)


def broken_links(site: Path) -> list[str]:
    """Return the links without a file or an anchor, and the resources of other hosts."""
    pages = {file: _Page(file) for file in sorted(site.rglob("*.html"))}

    def is_broken(file: Path, link: str) -> bool:
        url = urlsplit(link)
        if url.netloc or url.scheme:
            return url.scheme != "data" and link in pages[file].resources
        path = unquote(url.path)
        if path.startswith("/"):
            return True
        target = Path(os.path.normpath(file.parent / path)) if path else file
        if target.is_dir():
            target /= "index.html"
        if url.fragment and target in pages:
            return unquote(url.fragment) not in pages[target].anchors
        return not (target.is_relative_to(site) and target.exists())

    return [
        f"{file.relative_to(site)}: {link}"
        for file, page in pages.items()
        for link in sorted(page.links | page.resources)
        if is_broken(file, link)
    ]


if __name__ == "__main__":
    build()
    print("To read the site at http://127.0.0.1:8000/, run:")
    print("  python -m http.server --bind 127.0.0.1 --directory build/site")
