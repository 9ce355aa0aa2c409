"""A worker refuses a class whose edit of a history's item would be lost."""

import importlib
import itertools
import textwrap

import pytest

import liferaft

SOURCE = """
import liferaft

class Base:
    def __init__(self) -> None:
        self.lines: liferaft.History[dict] = liferaft.History()
        self.drafts: list[dict] = []

    def run(self):
{}

class Chat(Base):
    pass
"""

numbers = itertools.count()


@pytest.fixture
def start(tmp_path, monkeypatch):
    def start(body):
        name = f"edited_chat_{next(numbers)}"
        (tmp_path / f"{name}.py").write_text(SOURCE.format(textwrap.indent(body, 8 * " ")))
        monkeypatch.syspath_prepend(tmp_path)
        liferaft.Worker([importlib.import_module(name).Chat])

    return start


@pytest.mark.parametrize(
    "body",
    [
        "self.lines[-1].text = 'a'",
        "self.lines[-1]['text'] += 'a'",
        "del self.lines[0].tags[1]",
        "self.lines[-1].tags.append('a')",
        "line = self.lines[-1]\nline.text = 'a'",
        "for line in self.lines:\n    line['seen'] = True",
        "for line in self.lines[-5:]:\n    line.seen = True",
        "for line in reversed(self.lines):\n    if not line.seen:\n        line.seen = True",
        "line = self.lines[-1]\nline.seen = not line.seen",
        "self.lines[-1].tags.sort()",
    ],
)
def test_a_lost_edit_is_refused(start, body):
    with pytest.raises(liferaft.InterfaceError, match=r"line 1\d of Base changes .* would be lost"):
        start(body)


@pytest.mark.parametrize(
    "body",
    [
        "line = self.lines[-1]\nline.text += 'a'\nself.lines.append(line)",
        "line = self.lines[-1]\nline.text = ''\nreturn line",
        "newest = self.lines[-5:]\nnewest.append({})\nreturn len(newest)",
        "self.drafts[-1]['text'] = self.lines[-1]['text']",
        "self.drafts[self.lines[-1].number] = {}",
        "self.lines.append({})",
        "line = self.lines[-1]\nline.tags.sort()\nreturn line.tags",
        "line = self.lines[-1]\nkept = [line]\nline.seen = True\nreturn kept",
        "line = self.lines[-1]\ntags = line.tags\nline.tags.sort()\nreturn tags",
        "for line in self.drafts:\n    line.seen = True",
        "line = self.lines[-1]\nline = self.drafts[-1]\nline.seen = True",
    ],
)
def test_other_code_is_allowed(start, body):
    start(body)
