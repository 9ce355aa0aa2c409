"""The API reference of the site: one page for each section of docs/reference/api.md.

That page only assigns the public names to tasks, in list items of the form "- `module`: `name`,
`name`". mkdocstrings writes the descriptions from the docstrings.
"""

import re
from pathlib import Path
from typing import Any, Final, NamedTuple

import griffe

DOCS: Final = Path(__file__).parents[1] / "docs"
INDEX: Final = "reference/api.md"
ITEM: Final = re.compile(r"^- `([\w.]+)`: (.*(?:\n  .*)*)\n?", re.MULTILINE)
NAME: Final = re.compile(r"`(\w+)`")


class Section(NamedTuple):
    """One task, with the full names that belong to it."""

    title: str
    introduction: str
    names: list[str]

    @property
    def path(self) -> str:
        """The page of the section, relative to docs."""
        return f"reference/api/{'-'.join(re.findall(r'[a-z]+', self.title.lower()))}.md"

    def page(self) -> str:
        """Return the Markdown with a directive of mkdocstrings for each name."""
        introduction = self.introduction.replace("](", "](../")
        directives = [f"::: {name}" for name in self.names]
        return "\n\n".join([f"# {self.title}", introduction, *directives]) + "\n"


def sections() -> list[Section]:
    """Return the sections of the index."""
    found = []
    for part in (DOCS / INDEX).read_text(encoding="utf-8").split("\n## ")[1:]:
        title, _, text = part.partition("\n")
        names = [
            f"{module}.{name}" for module, item in ITEM.findall(text) for name in NAME.findall(item)
        ]
        found.append(Section(title, ITEM.sub("", text).strip(), names))
    return found


def pages() -> dict[str, str]:
    """Return the pages by their paths: the sections, and the index with a link for each name."""

    def link_names(item: re.Match[str]) -> str:
        links = NAME.sub(rf"[`\1`][{item[1]}.\1]", item[2])
        return f"- `{item[1]}`: {links}\n"

    index = ITEM.sub(link_names, (DOCS / INDEX).read_text(encoding="utf-8"))
    for section in sections():
        link = f"[{section.title}]({section.path.removeprefix('reference/')})"
        index = index.replace(f"\n## {section.title}\n", f"\n## {link}\n")
    return {INDEX: index} | {section.path: section.page() for section in sections()}


class Docstrings(griffe.Extension):
    """Adapts what griffe has read from the source code, before mkdocstrings shows it."""

    def __init__(self) -> None:
        names = [name for section in sections() for name in section.names]
        self._classes = {
            short: name for name in names if (short := name.rpartition(".")[2])[0].isupper()
        }

    def on_instance(self, *, obj: griffe.Object, **_: Any) -> None:
        """Turn the public classes and the pages that a docstring names into links."""
        if obj.docstring is not None:
            text = NAME.sub(self._link_class, obj.docstring.value)
            obj.docstring.value = re.sub(r"\bdocs/([\w/-]+\.md)", _link_page, text)

    def on_class_members(self, *, cls: griffe.Class, **_: Any) -> None:
        """Show `add = blocking(AsyncCounters.add)` as the method that it is at run time."""
        for name, member in list(cls.members.items()):
            value = str(member.value) if isinstance(member, griffe.Attribute) else ""
            if wrapped := re.fullmatch(r"blocking\w*\(([\w.]+)\)", value):
                method = cls.module[wrapped[1]]
                returns = re.sub(r"Async(?=Iterator|ContextManager)", "", str(method.returns))
                function = griffe.Function(name, parameters=method.parameters, returns=returns)
                function.docstring = method.docstring
                function.lineno = member.lineno
                cls.set_member(name, function)

    def _link_class(self, span: re.Match[str]) -> str:
        return f"[{span[0]}][{self._classes[span[1]]}]" if span[1] in self._classes else span[0]


def _link_page(path: re.Match[str]) -> str:
    title = (DOCS / path[1]).read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ")
    return f"[{title}](../../{path[1]})"
