"""The API reference of the site: one page for each section of docs/reference/api.md.

That page only assigns the public names to tasks, in list items of the form "- `module`: `name`,
`name`". mkdocstrings writes the descriptions from the docstrings.
"""

import copy
import re
from collections import Counter
from pathlib import Path
from typing import Any, Final, NamedTuple

import griffe

DOCS: Final = Path(__file__).parents[2] / "docs"
INDEX: Final = "reference/api.md"
ITEM: Final = re.compile(r"^- `([\w.]+)`: (.*(?:\n  .*)*)\n?", re.MULTILINE)
NAME: Final = re.compile(r"`([\w.]+)`")
PRIVATE: Final = {
    "Client.aclose",
    "Client.adescribe",
    "Client.process",
    "Client.stub_creator",
    "LocalCluster.admin",
    "LocalCluster.spawn",
    "RaftCore.can_wait",
    "RaftCore.followers",
    "RaftCore.is_disk_stalled",
    "RaftCore.on_step",
    "RaftCore.state",
    "SimulatedClient.aclose",
    "SimulatedClient.process",
}
"""The members without an underscore that only other packages of liferaft use."""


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
        classes = [name for name in names if _last(name)[0].isupper()]
        counts = Counter(map(_last, classes))
        self._targets = {name: name for name in names}
        self._targets |= {_last(name): name for name in classes if counts[_last(name)] == 1}
        # `liferaft.recipes` repeats some exceptions of `liferaft`.
        self._targets |= {_last(name): name for name in classes if name.count(".") == 1}

    def on_instance(self, *, obj: griffe.Object, **_: Any) -> None:
        """Turn the public names and the pages that a docstring mentions into links."""
        if obj.docstring is not None:
            text = NAME.sub(self._link_name, obj.docstring.value)
            obj.docstring.value = re.sub(r"\bdocs/([\w/-]+\.md)", _link_page, text)

    def on_function_instance(self, *, func: griffe.Function, **_: Any) -> None:
        """Show the result that the caller of a `@contextmanager` gets."""
        if any(each.callable_path.endswith("contextmanager") for each in func.decorators):
            func.returns = re.sub(
                r"^(Async)?Iterator", r"Abstract\1ContextManager", str(func.returns)
            )

    def on_class_members(self, *, cls: griffe.Class, **_: Any) -> None:
        """Hide the private members, and add the methods that exist only at run time."""
        for name in [name for name in cls.members if f"{cls.name}.{name}" in PRIVATE]:
            cls.del_member(name)
        attributes = [each for each in cls.members.values() if isinstance(each, griffe.Attribute)]
        for each in attributes:
            if wrapped := re.fullmatch(r"blocking\w*\(([\w.]+)\)", str(each.value)):
                cls.set_member(each.name, _blocking_form(cls.module[wrapped[1]], each))
        if any(_last(str(base)) in ("Struct", "NamedTuple") for base in cls.bases):
            cls.set_member("__init__", _constructor(cls, attributes))

    def _link_name(self, span: re.Match[str]) -> str:
        return f"[{span[0]}][{self._targets[span[1]]}]" if span[1] in self._targets else span[0]


def _blocking_form(method: griffe.Function, attribute: griffe.Attribute) -> griffe.Function:
    """Return the method that `add = blocking(AsyncCounters.add)` defines."""
    returns = re.sub(r"Async(?=Iterator|ContextManager)", "", str(method.returns))
    function = griffe.Function(
        attribute.name, parameters=method.parameters, returns=returns, lineno=attribute.lineno
    )
    function.docstring = copy.copy(method.docstring)
    if function.docstring is not None and "ContextManager" in returns:
        function.docstring.parent = function  # The section Returns shows the type of its parent.
    return function


def _constructor(record: griffe.Class, attributes: list[griffe.Attribute]) -> griffe.Function:
    """Return the `__init__` of a record, whose signature shows all fields."""
    kinds = griffe.ParameterKind
    kind = kinds.keyword_only if "kw_only" in record.keywords else kinds.positional_or_keyword
    fields = [
        griffe.Parameter(each.name, annotation=each.annotation, kind=kind, default=each.value)
        for each in attributes
        if "instance-attribute" in each.labels
    ]
    itself = griffe.Parameter("self", kind=kinds.positional_or_keyword)
    return griffe.Function("__init__", parameters=griffe.Parameters(itself, *fields))


def _last(name: str) -> str:
    return name.rpartition(".")[2]


def _link_page(path: re.Match[str]) -> str:
    return f"[{title_of(path[1])}](../../{path[1]})"


def title_of(page: str) -> str:
    """Return the first heading of a page, whose path is relative to docs."""
    return (DOCS / page).read_text(encoding="utf-8").partition("\n")[0].removeprefix("# ")
