"""The page of `liferaft playground` in Chromium."""

import json
import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from playwright.sync_api import Locator, Page, expect

from liferaft.playground.actions import Rule
from liferaft.playground.lessons import LESSONS
from liferaft.playground.picture import Picture
from tests.browser import IN_CHROMIUM, MARKUP, check_view, open_page
from tests.cli.harness import DEADLINE
from tests.cli.recipes import line_of
from tests.docs.pages import BIN, ROOT
from tests.playground.test_lessons import pictures
from tests.running import running

pytestmark = IN_CHROMIUM


@contextmanager
def served(*arguments: str) -> Iterator[str]:
    # Unlike `python -m`, the installed command does not have its directory in `sys.path`.
    command = (str(BIN / "liferaft"), "playground", *arguments, "--listen=127.0.0.1:0", "--json")
    with running(*command, cwd=ROOT / "examples" / "bank") as process:
        yield json.loads(line_of(process))["url"]
        process.send_signal(signal.SIGINT)
        assert 0 == process.wait(DEADLINE)


def button(scope: Page | Locator, name: str) -> Locator:
    return scope.get_by_role("button", name=name, exact=True)


def native(lesson: int, rule_off: Rule) -> list[Picture]:
    # A simulation needs a thread without an event loop, and Playwright runs one on this thread.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(pictures, lesson, rule_off).result()


def follow(page: Page, lesson: int, rule_off: Rule = "") -> None:
    """Press the main button through a lesson, and compare each step with the native picture."""
    banner, stage = page.get_by_role("region", name="Lesson"), page.locator(".stage")
    for step, picture in enumerate(native(lesson, rule_off), 1):
        if step > 1:
            banner.locator(".primary").click()
        expect(banner).to_contain_text(f"{lesson}. {LESSONS[lesson - 1].title} step {step}")
        expect(page.locator(".tools time")).to_have_text(f"{picture.time:.3f} s")
        expect(stage.locator(".message")).to_have_count(len(picture.messages))
        states = [f"{n.role}, term {n.term}" for n in picture.nodes if n.condition != "down"]
        labels = stage.locator(".node.running").evaluate_all("all => all.map(n => n.ariaLabel)")
        assert states == [label.partition(": ")[2] for label in labels]
    writes = picture.writes
    expect(page.get_by_role("group", name="Writes")).to_contain_text(
        f"acknowledged {writes.acknowledged} lost {writes.lost}"
        f" executed twice {writes.executed_twice}"
    )


def follow_all(page: Page) -> None:
    """Follow all lessons with the main button alone, also without their rules."""
    for number, lesson in enumerate(LESSONS, 1):
        follow(page, number)
        if lesson.rule:
            page.get_by_role("button", name=re.compile("^Repeat without")).click()
            follow(page, number, lesson.rule)
        if lesson.rule == "commit":
            expect(page.get_by_text("leader completeness: violated")).to_be_visible()
            check_view(page, in_all_forms=True)
        button(page, "Next lesson" if number < len(LESSONS) else "Free play").click()
    expect(page.get_by_role("region", name="Free play")).to_be_visible()


def test_the_main_button_leads_through_all_lessons() -> None:
    with served() as url, open_page(reduced_motion="reduce") as page:
        page.goto(url)
        follow_all(page)


def test_free_play() -> None:
    with served() as url, open_page() as page:
        writes, clock = page.get_by_role("group", name="Writes"), page.locator(".tools time")
        alice = page.get_by_role("region", name="alice")
        page.goto(f"{url}#lesson=3")

        # Time runs by itself up to the next text. A message can be dropped with the keyboard.
        button(page, "Add milk").click()
        expect(button(page, "Lose the copy for n3")).to_be_visible()
        button(page, "AppendEntries from n1 to n2").press("Enter")
        expect(page.get_by_role("group", name="Selection")).to_contain_text("4: milk")
        check_view(page, in_all_forms=True)
        button(page, "Drop").click()
        expect(page.get_by_text("The AppendEntries from n1 to n2 is lost.")).to_be_visible()
        expect(page.get_by_role("region", name="Free play")).to_be_visible()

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
