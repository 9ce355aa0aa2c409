"""The page of the playground in Chromium."""

import os
import re
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from playwright.sync_api import Locator, Page, expect

from addons.playground.tests.test_lessons import steps
from liferaft_playground.actions import CLIENTS, Rule
from liferaft_playground.lessons import LESSONS, LessonView
from liferaft_playground.picture import Picture
from liferaft_playground.traffic import HEARTBEATS
from tests.cli.harness import DEADLINE
from tests.cli.recipes import line_of
from tests.docs.pages import ROOT
from tests.support.browser import IN_CHROMIUM, MARKUP, check_view, open_page
from tests.support.running import running

pytestmark = IN_CHROMIUM

OVERLAPS = """() => {
  const texts = [], walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const node = walker.currentNode, range = document.createRange();
    if (!node.data.trim() || node.parentElement.closest(".unseen")) continue;
    range.selectNode(node);
    // The panels of a lesson scroll in a box, which hides the texts beyond its edge.
    const layer = node.parentElement.closest(".guided");
    texts.push(...[...range.getClientRects()].map((box) => [node.data, box, layer]));
  }
  const overlap = (a, b) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1 &&
    Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > Math.min(a.height, b.height) / 5;
  return texts.flatMap(([text, box, layer], n) => texts.slice(0, n)
    .filter((other) => layer === other[2] && overlap(box, other[1]))
    .map((other) => [text, other[0]]));
}"""
"""Returns the pairs of texts that cover each other, by more than adjacent lines do."""

SCENE = """() => {
  const all = (selector, read) => [...document.querySelectorAll(selector)].map(read);
  return {
    focus: all("[data-focus]", (each) => each.dataset.focus.split(",")).flat(),
    controls: all("button, select, input, [role=button]", (each) => each.tagName),
    panels: all(".card h2", (each) => each.textContent),
    nodes: all(".node.running", (each) => each.ariaLabel),
    labels: all(".message text", (each) => each.textContent),
    entries: all(".entry .word", (each) => each.textContent),
    messages: all(".message", (each) => each.ariaLabel),
  };
}"""


@contextmanager
def served(*arguments: str) -> Iterator[str]:
    command = (sys.executable, "-m", "liferaft_playground", *arguments, "--listen=127.0.0.1:0")
    environment = os.environ | {"PYTHONPATH": str(ROOT / "addons" / "playground" / "src")}
    with running(*command, cwd=ROOT / "examples" / "bank", env=environment) as process:
        yield line_of(process).strip().removeprefix("The playground is at ")
        process.send_signal(signal.SIGINT)
        assert 0 == process.wait(DEADLINE)


def button(scope: Page | Locator, name: str) -> Locator:
    return scope.get_by_role("button", name=name, exact=True)


def native(lesson: int, rule_off: Rule) -> list[tuple[LessonView, Picture]]:
    # A simulation needs a thread without an event loop, and Playwright runs one on this thread.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(steps, lesson, rule_off).result()


def check_step(page: Page, view: LessonView, picture: Picture) -> None:
    """Check that the page shows the parts of a step, and nothing else."""
    scene, parts = page.evaluate(SCENE), set(view.parts)
    panels = {"logs": "Logs", "lists": "Each node's list"} | {name: name for name in CLIENTS}
    assert {"Nodes", *(panels[part] for part in parts if part in panels)} == set(scene["panels"])
    assert view.large == scene["panels"][0].lower()
    assert ["SELECT", "BUTTON", "BUTTON", "BUTTON"] == scene["controls"]
    assert set(view.text.focus) == set(scene["focus"])
    assert [] == page.evaluate(OVERLAPS), view.text.text
    expect(page.locator(".guided [data-focus]").first).to_be_in_viewport()
    expect(page.locator(".lesson .primary")).to_be_in_viewport()

    states = [f"{n.name}: {n.role}, term {n.term}" for n in picture.nodes if n.condition != "down"]
    if "pre-votes" not in parts:
        states = [state.replace("pre-candidate", "follower") for state in states]
        assert "pre-vote?" not in scene["labels"]
    assert states == scene["nodes"]
    assert ("bookkeeping" in parts) == ("nodes" in scene["entries"])
    messages = [m for m in picture.messages if "heartbeats" in parts or m.kind not in HEARTBEATS]
    messages = [m for m in messages if not (m.is_lost and (m.source, m.target) in picture.cuts)]
    assert len(messages) == len(scene["messages"])
    subjects = Counter(m.word for m in messages if m.word and f"message {m.kind}" in scene["focus"])
    assert subjects <= Counter(scene["labels"])


def follow(page: Page, lesson: int, rule_off: Rule = "") -> None:
    """Press the main button through a lesson, and compare each step with the native picture."""
    banner, expected = page.get_by_role("region", name="Lesson"), native(lesson, rule_off)
    for step, (view, picture) in enumerate(expected, 1):
        if step > 1:
            banner.locator(".primary").click()
        title = f"{lesson}. {LESSONS[lesson - 1].title}"
        expect(banner).to_contain_text(f"{title} step {step} of {len(expected)}")
        expect(page.locator(".tools time")).to_have_text(f"{picture.time:.3f} s")
        check_step(page, view, picture)
    if "writes" in view.parts:
        writes = picture.writes
        expect(page.get_by_role("group", name="Writes")).to_contain_text(
            f"acknowledged {writes.acknowledged} lost {writes.lost}"
            f" executed twice {writes.executed_twice}"
        )


def follow_all(page: Page) -> None:
    """Follow all lessons with the main button alone, also without their rules."""
    size = page.viewport_size
    assert size is not None
    for number, lesson in enumerate(LESSONS, 1):
        follow(page, number)
        if lesson.rule:
            page.get_by_role("button", name=re.compile("^Repeat without")).click()
            follow(page, number, lesson.rule)
        if lesson.rule == "commit":
            expect(page.get_by_text("leader completeness: violated")).to_be_visible()
            check_view(page, in_all_forms=True)
            page.set_viewport_size(size)
        button(page, "Next lesson" if number < len(LESSONS) else "Free play").click()
    expect(page.get_by_role("region", name="Free play")).to_be_visible()
    assert [] == page.evaluate(OVERLAPS)


def test_the_main_button_leads_through_all_lessons() -> None:
    # The test of the documentation site follows the lessons in a wide window.
    phone = {"width": 390, "height": 844}
    with served() as url, open_page(reduced_motion="reduce", viewport=phone) as page:
        page.goto(url)
        follow_all(page)


@pytest.mark.first_tier
def test_free_play() -> None:
    with served() as url, open_page() as page:
        writes, clock = page.get_by_role("group", name="Writes"), page.locator(".tools time")
        alice = page.get_by_role("region", name="alice")
        page.goto(f"{url}#lesson=3")

        # Time runs by itself up to the next text. A message can be dropped with the keyboard.
        button(page, "Add milk").click()
        expect(button(page, "Lose the copy for n3")).to_be_visible()
        button(page, "Free play from here").click()
        expect(page.get_by_role("region", name="Entries")).to_contain_text("session")
        expect(page.locator("[data-focus], .entry.folded")).to_have_count(0)
        button(page, "AppendEntries from n1 to n2").press("Enter")
        expect(page.get_by_role("group", name="Selection")).to_contain_text("4: milk")
        check_view(page, in_all_forms=True)
        button(page, "Drop").click()
        expect(page.get_by_text("The AppendEntries from n1 to n2 is lost.")).to_be_visible()

        page.get_by_label("Speed").select_option("2")
        button(page, "Run").click()
        expect(writes).to_contain_text("acknowledged 1")
        button(page, "n1: leader, term 1").click()
        button(page, "Kill").click()
        alice.get_by_role("textbox").fill(MARKUP)
        button(alice, "Add").click()
        expect(writes).to_contain_text("acknowledged 2 lost 0")
        expect(page.get_by_role("list", name="State of n2")).to_contain_text(MARKUP[:40])
        button(page, "Restart").click()
        page.get_by_label("LeakySocket loss").fill("0.1")
        expect(page.get_by_text("LeakySocket loss 10 %")).to_be_visible()
        for name in ("n2", "n3", "Cut n2 → n3"):
            button(page, name).click()
        expect(page.locator(".link.cut")).to_have_count(1)

        button(page, "Share or export").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("playground.act(Kill(node='n1'))")
        check_view(page)
        shared, link = dialog.inner_text(), dialog.locator(".command code").inner_text()
        button(dialog, "Close").click()

        page.get_by_role("slider", name="Time").press("Home")
        expect(writes).to_contain_text("acknowledged 0")
        expect(clock).to_have_text(re.compile(r"^0\."))

        page.goto(link)
        expect(writes).to_contain_text("acknowledged 2")
        button(page, "Share or export").click()
        assert shared == dialog.inner_text()

        page.goto("about:blank")
        page.goto(link[:-30])
        expect(page.get_by_role("alert")).to_contain_text("This link is damaged")
        expect(page.get_by_role("region", name="Lesson")).to_be_visible()


def test_another_class_is_called_by_text() -> None:
    with served("bank:Bank") as url, open_page() as page:
        page.goto(url)
        bob = page.get_by_role("region", name="bob")
        expect(page.get_by_role("region", name="Free play")).to_contain_text("deposit(")
        page.get_by_label("Speed").select_option("5")

        bob.get_by_role("textbox").fill("deposit('a')")
        button(bob, "Call").click()
        expect(page.get_by_role("alert")).to_contain_text("missing a required argument")
        bob.get_by_role("textbox").fill("deposit('a', 5)")
        button(bob, "Call").click()
        expect(page.get_by_role("list", name="State of n3")).to_contain_text("{'a': 5}")
