"""The page in Chromium, with real nodes."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

import liferaft
from liferaft.recipes import Jobs, Lost, Session, Store
from liferaft.recipes.schedule import Definition, Schedule
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import NODES, Provisioned
from tests.cli.recipes import LIFERAFT, Up, line_of
from tests.support.browser import IN_CHROMIUM, MARKUP, check_view, open_page
from tests.support.running import running

pytestmark = IN_CHROMIUM


@pytest.fixture
def page() -> Iterator[Page]:
    with open_page() as page:
        yield page


def test_the_page_follows_the_loss_of_the_leader_and_of_the_majority(
    page: Page, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack)
        cluster.start_all()
        options = ["--listen=127.0.0.1:0", "--json", "--config", cluster.config("client")]
        dashboard = stack.enter_context(running(*LIFERAFT, "dashboard", *options))
        url = json.loads(line_of(dashboard))["url"]
        health = page.get_by_role("region", name="Health")

        page.goto(url.partition("#")[0])
        expect(health).to_contain_text("The token is missing")
        page.goto(url)
        expect(health).to_contain_text("All 3 nodes are up to date")
        assert "token" not in page.url
        expect(health).to_have_class("health good")
        expect(page.get_by_role("button", name="Remove")).to_have_count(0)
        check_view(page, in_all_forms=True)

        leader = str(cluster.wait_healthy().leader)
        cluster.kill(leader)
        expect(health).to_contain_text(f"{leader}: unreachable")
        expect(health).to_contain_text("one more failure could stop it")
        expect(page.get_by_role("columnheader", name=re.compile(f"^{leader} "))).to_contain_text(
            "no answer for"
        )
        check_view(page)

        cluster.kill(next(node for node in NODES if node != leader))
        expect(health).to_contain_text("voters that answer: 1 of 3")
        check_view(page, in_all_forms=True)

        page.get_by_role("button", name=re.compile("started at")).last.click()
        expect(page.get_by_text("This is the cluster at")).to_be_visible()
        expect(health).not_to_contain_text("has no leader")
        page.get_by_role("button", name="Back to now").click()
        expect(health).to_contain_text("has no leader")

        page.get_by_role("link", name="Read the guide").first.click()
        expect(page.locator(":target")).to_have_text("No leader")
        check_view(page)
        page.go_back()
        expect(health).to_contain_text("has no leader")
        page.get_by_role("button", name="1 h", exact=True).click()
        expect(page.locator(".band .none:empty").last).to_be_visible()  # too short for a label
        dashboard.kill()
        expect(health).to_contain_text("No current data")


def test_the_token_is_in_no_address_of_the_stream_or_of_the_link_to_json(
    page: Page, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack, ("n1",))
        cluster.start_all()
        options = ["--listen=127.0.0.1:0", "--json", "--config", cluster.config("client")]
        dashboard = stack.enter_context(running(*LIFERAFT, "dashboard", *options))
        url = json.loads(line_of(dashboard))["url"]
        addresses: list[str] = []
        page.on("request", lambda request: addresses.append(request.url))
        health = page.get_by_role("region", name="Health")

        # The first stream breaks, and the second ends. The page connects again each time.
        page.route("**/api/stream", lambda route: route.fulfill(body=""), times=1)
        page.route("**/api/stream", lambda route: route.abort(), times=1)
        page.goto(url)
        expect(health).to_have_class("health good")
        page.get_by_role("link", name="JSON").click()
        expect(page.locator("pre")).to_contain_text('"health"')
        page.go_back()
        expect(health).to_have_class("health good")
        cluster.kill("n1")
        expect(health).to_contain_text("No node answers")

    assert sum(each.endswith("/api/stream") for each in addresses) >= 3
    assert [] == [each for each in addresses if url.partition("#token=")[2] in each]


def test_data_stays_text_and_each_change_asks_first(page: Page, tmp_path: Path) -> None:
    up = Up(tmp_path, nodes=2)
    with ExitStack() as stack:
        process = stack.enter_context(up.start(*LIFERAFT, "up", "--json", "--dashboard"))
        stack.callback(process.wait, DEADLINE)
        stack.callback(process.terminate)
        page.goto(json.loads(line_of(process))["dashboard"])
        stack.enter_context(Store(up.address)).put(MARKUP, MARKUP)
        jobs = stack.enter_context(Jobs(MARKUP, cluster=up.address))
        jobs.put(MARKUP, attempts=1)
        with suppress(OSError), jobs.take():
            raise OSError(MARKUP)
        schedules = liferaft.connect(Schedule, up.address, name="Schedule")
        stack.callback(liferaft.close, schedules)
        schedules.join(MARKUP, Definition(MARKUP, MARKUP, "key"), "worker", 0)
        schedules.plan(MARKUP, "key", 0, 60)
        session = stack.enter_context(Session(up.address, ttl=5))
        stack.enter_context(suppress(Lost))
        stack.enter_context(session.lock(MARKUP))
        main, dialog = page.get_by_role("main"), page.get_by_role("dialog")

        def show(view: str, text: str) -> None:
            page.get_by_role("link", name=view, exact=True).click()
            expect(main).to_contain_text(text)

        show("Keys", f"{MARKUP} {MARKUP}")
        check_view(page, in_all_forms=True)
        show("Queues", MARKUP)
        expect(main).to_contain_text("overdue")
        page.get_by_label("Table: Job queues").get_by_role("link").click()
        expect(main).to_contain_text(f"OSError: {MARKUP}")
        main.get_by_text("Traceback", exact=True).click()
        expect(main.get_by_text("raise OSError(MARKUP)")).to_be_visible()
        check_view(page)

        show("Locks", MARKUP)
        check_view(page)
        page.get_by_role("button", name="Release").click()
        expect(dialog).to_contain_text(f"liferaft locks release '{MARKUP}'")
        check_view(page)
        dialog.get_by_role("button", name="Confirm").click()
        expect(main).to_contain_text("No lock is held")

        show("Objects", "Methods of ActorStore")
        page.get_by_role("button", name=re.compile("^Counter")).click()
        page.get_by_role("button", name="Call Counter.add").click()
        dialog.get_by_label("name").fill(MARKUP)
        dialog.get_by_label("amount").fill("7")
        dialog.get_by_role("button", name="Confirm").click()
        expect(dialog.get_by_role("status")).to_have_text("7")
        page.keyboard.press("Escape")
        page.get_by_role("button", name="Read again").click()
        expect(page.locator(".tree")).to_contain_text("of 1")
        for _ in range(4):
            page.locator("details:not([open]) > summary").first.click()
            expect(page.locator(".tree")).not_to_contain_text("Reading")
            if MARKUP in page.locator(".tree").inner_text():
                break
        expect(page.locator(".tree")).to_contain_text(MARKUP)
        check_view(page, in_all_forms=True)

        show("Overview", "Connections")
        page.get_by_role("button", name="Add a node").click()
        dialog.get_by_label("Name").fill("n9")
        dialog.get_by_label("Address").fill(MARKUP)
        dialog.get_by_role("button", name="Confirm").click()
        expect(dialog.get_by_role("alert")).to_contain_text(MARKUP)
        check_view(page)
        page.keyboard.press("Escape")
        page.get_by_role("button", name=re.compile("Make n. the leader")).click()
        dialog.get_by_role("button", name="Confirm").click()
        expect(main).to_contain_text("handed over leadership")


@pytest.mark.parametrize(
    ("classes", "text"),
    [
        ([], "A class appears with liferaft worker"),
        (["lamp:Lamp"], "This cluster hosts neither actors nor job queues."),
    ],
)
def test_a_worker_is_advised_only_if_the_cluster_accepts_one(
    page: Page, tmp_path: Path, classes: list[str], text: str
) -> None:
    (tmp_path / "lamp.py").write_text("class Lamp:\n    def switch(self) -> None: ...\n")
    with ExitStack() as stack:
        command = [*LIFERAFT, "up", *classes, "--json", "--dashboard"]
        process = stack.enter_context(Up(tmp_path).start(*command))
        stack.callback(process.wait, DEADLINE)
        stack.callback(process.terminate)

        page.goto(json.loads(line_of(process))["dashboard"])

        expect(page.locator(".application")).to_contain_text(text)
