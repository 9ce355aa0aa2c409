"""What an operator meets in Chromium: restarts, changes that come too late, and awkward data."""

import json
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Protocol

import httpx
import pytest
from playwright.sync_api import Locator, Page, Route, expect

import liferaft
from liferaft.node.local_cluster import free_addresses
from liferaft.recipes import Jobs, KeyValue, Store
from liferaft.recipes.coordination import Coordination
from liferaft.recipes.schedule import Definition, Run, Schedule
from tests.cli.provisioned import Provisioned, get
from tests.cli.recipes import LIFERAFT, line_of
from tests.docs.pages import wait_until
from tests.http.dashboard.test_actors import WITH_ONE_ATTEMPT
from tests.support.browser import IN_CHROMIUM, check_view, open_page
from tests.support.running import running

pytestmark = IN_CHROMIUM

SHOP = """
from dataclasses import dataclass
from decimal import Decimal
from typing import Literal

import liferaft

@dataclass
class Options:
    dry_run: bool = False

@dataclass
class Order:
    buyer: str
    goods: list[str]

class Shop:
    def __init__(self) -> None:
        self.note: str = "n" * 400 + "the end"
        self.wipes: int = 0
        self.rate: Decimal = Decimal("1" * 300)
        self.carts: dict[str, list[str]] = {}
        self.orders: list[Order] = []

    def fill(self) -> None:
        self.carts = {f"user{number}": [f"tea{number}"] for number in range(60)}
        self.orders = [Order(f"buyer{number}", [f"milk{number}"]) for number in range(3)]

    @liferaft.raises(ValueError)
    def pay(self, error: str) -> None:
        raise (ValueError if error == "ValueError" else KeyError)("card <b id=injected>")

    def delete_first(self) -> None:
        del self.carts[next(iter(self.carts))]
        del self.orders[0]

    def add(self, name: str, size: Literal["1", "2"], tag: str | None, count: int | str) -> dict:
        return {"given": repr([name, size, tag, count]), "sums": [2**53 + 1, 1.0], "none": []}

    def wipe(self, options: Options) -> int:
        self.wipes += not options.dry_run
        return self.wipes
"""

MOUNTED = """
import sys, uvicorn
from starlette.applications import Starlette
from starlette.routing import Mount
from liferaft.http.dashboard import Dashboard

dashboard = Dashboard(sys.argv[1], token="fixed", allow_changes=True)
app = Starlette(routes=[Mount("/cluster", dashboard)])
uvicorn.run(app, port=int(sys.argv[2]), log_level="error")
"""

LONG = "long " * 60 + "the end"


class Shop(Protocol):
    def fill(self) -> None: ...
    def delete_first(self) -> None: ...


class Mailer:
    def __init__(self) -> None:
        self.text = ""

    def keep(self, text: str) -> None:
        self.text = text

    def fail(self, text: str) -> None:
        raise OSError(text * 5000 if len(text) == 1 else "refused")


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp("node")
    (folder / "shop.py").write_text(SHOP)
    (address,) = free_addresses(1)
    options = ["--id=n1", f"--peers=n1={address}", "--data=n1", "--object=shop:Shop", "--recipes"]
    with running(sys.executable, "-c", WITH_ONE_ATTEMPT, "node", *options, cwd=folder):
        assert wait_until(lambda: liferaft.status(address).health == "healthy")
        yield address


@contextmanager
def dashboard_of(address: str, *options: str) -> Iterator[str]:
    command = [*LIFERAFT, "dashboard", address, "--listen=127.0.0.1:0", "--json", "--allow-changes"]
    with running(*command, *options) as dashboard:
        yield json.loads(line_of(dashboard))["url"]


@pytest.fixture(scope="module")
def url(address: str) -> Iterator[str]:
    with dashboard_of(address, "--show-data") as url:
        yield url


@pytest.fixture(scope="module")
def shared_page() -> Iterator[Page]:
    # The test of HTTPS has a certificate of the cluster's own authority.
    with open_page(ignore_https_errors=True) as page:
        yield page


@pytest.fixture
def page(shared_page: Page) -> Iterator[Page]:
    shared_page.set_viewport_size({"width": 1280, "height": 800})
    yield shared_page
    shared_page.unroute_all(behavior="ignoreErrors")
    shared_page.goto("about:blank")


@pytest.fixture
def mailers(address: str) -> Iterator[liferaft.Actors[Mailer]]:
    with closing(liferaft.Actors(Mailer, cluster=address)) as mailers:
        with liferaft.Worker([Mailer], cluster=address):
            yield mailers
        mailers.delete_all()


@pytest.fixture
def shop(address: str) -> Iterator[Shop]:
    shop = liferaft.connect(Shop, address, name="Shop")
    shop.fill()
    yield shop
    liferaft.close(shop)


def show(page: Page, url: str, view: str) -> None:
    page.goto(url)
    page.get_by_role("link", name=view, exact=True).click()


def button(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True)


def post(url, path, **body):
    """Send a request as the page does."""
    base, _, token = url.partition("#token=")
    headers = {"Authorization": f"Bearer {token}"}
    return httpx.post(f"{base}api/{path}", json=body, headers=headers, timeout=60, trust_env=False)


def is_listening(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def expect_refusal(page: Page, text: str) -> None:
    button(page, "Confirm").click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(text)
    button(page, "Close").click()


def confirm(page: Page) -> None:
    button(page, "Confirm").click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def expect_report(page: Page, text: str) -> None:
    button(page, "Confirm").click()
    expect(page.get_by_role("dialog").get_by_role("status")).to_have_text(text)
    expect(button(page, "Confirm")).to_be_disabled()
    button(page, "Close").click()


def fail_jobs(jobs: Jobs, count: int, error: str = "refused") -> list[int]:
    ids = []
    for _ in range(count):
        ids.append(jobs.put("hello", attempts=1))
        with suppress(OSError), jobs.take():
            raise OSError(error)
    return ids


def test_the_page_outlives_a_restart_of_its_web_server(page: Page, address: str) -> None:
    (listen,) = free_addresses(1)
    command = [sys.executable, "-c", MOUNTED, address, listen.rpartition(":")[2]]
    health = page.get_by_role("region", name="Health")

    with running(*command) as server:
        assert wait_until(lambda: get(listen, "/")[0] == 404)
        page.goto(f"http://{listen}/cluster/#token=fixed")
        expect(health).to_contain_text("Nodes healthy")
        server.kill()
    expect(health).to_contain_text("No current data")
    page.get_by_role("button", name=re.compile("started at")).click()
    expect(page.get_by_role("alert")).to_be_visible()

    with running(*command):
        expect(health).to_contain_text("Nodes healthy")
        expect(page.get_by_role("alert")).to_have_count(0)
        assert [] == page.page_errors()


def test_release_takes_a_lock_only_from_the_holder_that_it_names(
    page: Page, url: str, address: str
) -> None:
    locks = liferaft.connect(Coordination, address, name="Coordination")
    ann, bob = locks.open("ann", 600), locks.open("bob", 600)
    token = locks.claim(ann, 1, "deploy")
    locks.claim(bob, 1, "deploy")
    dialog = page.get_by_role("dialog")
    show(page, url, "Locks")

    button(page, "Release deploy").click()
    expect(dialog).to_contain_text(f"Take it from ann (token {token}).")
    locks.release(ann, 1)
    expect_refusal(page, "Nothing was changed, because the named holder no longer has it")
    assert [] == locks.renew(bob)

    expect(page.get_by_role("row", name="deploy")).not_to_contain_text("ann")
    button(page, "Release deploy").click()
    expect(dialog).to_contain_text("Take it from bob")
    button(page, "Confirm").click()
    assert wait_until(lambda: locks.renew(bob) == [1])
    expect(button(page, "Waiting…")).to_be_visible()
    locks.release(bob, 1)
    expect(dialog).to_have_count(0)
    liferaft.close(locks)


@pytest.mark.parametrize("title", ["Retry dead letter", "Drop all dead letters", "Delete Mailer"])
def test_a_change_of_actors_that_comes_too_late_says_so(
    page: Page, url: str, mailers: liferaft.Actors[Mailer], title: str
) -> None:
    mailers["ann"].keep("")
    liferaft.send(mailers["ann"].fail, "")
    assert wait_until(lambda: list(mailers.dead_letters()))
    show(page, url, "Actors")
    button(page, "ann").click()

    page.get_by_role("button", name=title).click()
    mailers.delete("ann")

    expect_refusal(page, "Nothing was changed")


def test_a_failure_appears_although_its_dialog_was_closed(page: Page, url: str) -> None:
    held: list[Route] = []
    page.route("**/api/changes/snapshot", lambda route: held.append(route))  # noqa: PLW0108
    page.goto(url)
    button(page, "Take a snapshot").click()
    with page.expect_request("**/api/changes/snapshot"):
        button(page, "Confirm").click()
    button(page, "Close").click()
    expect(page.get_by_role("dialog")).to_have_count(0)

    held[0].abort()

    expect(page.get_by_role("dialog")).to_contain_text("may or may not have been done")


def test_a_call_has_exact_arguments_and_results_and_the_state_has_its_time(
    page: Page, url: str
) -> None:
    dialog, tree = page.get_by_role("dialog"), page.locator(".tree")
    show(page, url, "Objects")
    page.get_by_role("button", name=re.compile("^Shop")).click()
    expect(tree).to_contain_text("wipes 0")

    def call(**texts: str) -> None:
        for name, text in texts.items():
            dialog.get_by_label(name, exact=True).fill(text)
        button(dialog, "Confirm").click()

    button(page, "Call Shop.add").click()
    expect(dialog.get_by_role("paragraph").first).to_have_text(re.compile(r"^add\(name: str"))
    call(name="42", size="1", tag="true", count="9007199254740993")
    expect(dialog.get_by_role("status")).to_have_text("""{
        "given": "['42', '1', 'true', 9007199254740993]",
        "sums": [ 9007199254740993, 1.0 ],
        "none": []
    }""")
    expect(dialog).to_contain_text("""--name '"42"' --size '"1"'""")
    call(name="null", tag="null", count='"7"')
    expect(dialog.get_by_role("status")).to_contain_text("['null', '1', None, '7']")
    button(page, "Close").click()

    button(page, "Call Shop.wipe").click()
    call(options='{"dryrun": true}')
    expect(dialog.get_by_role("alert")).to_contain_text("dryrun")
    call(options="{}")
    expect(dialog.get_by_role("status")).to_have_text("1")
    button(page, "Close").click()

    expect(tree).to_contain_text(re.compile(r"Read at \d\d:\d\d:\d\d, \d+\s\w+ ago"))
    expect(tree).to_contain_text("wipes 0")
    button(page, "Read again").click()
    expect(tree).to_contain_text("wipes 1")
    tree.get_by_text("note").click()
    expect(tree).to_contain_text("400 'the end'")


def test_keys_that_differ_look_different_and_a_long_one_leaves_room_for_values(
    page: Page, url: str, address: str, mailers: liferaft.Actors[Mailer]
) -> None:
    shown = {
        " a b": '"␣a b"',
        '"␣a b"': r'"\"\u2423a b\""',
        "a  b": '"a␣␣b"',
        "a b": "a b",
        "a b ": '"a b␣"',
        "a\N{NO-BREAK SPACE}b": r'"a\u00a0b"',
        "e\N{COMBINING ACUTE ACCENT}": r'"e\u0301"',
        "é": "é",
    }
    with Store(address) as store:
        for key in shown:
            mailers[key].keep("")
            store.put(key, "a value of some words " * 4)
        store.put("ü" * 500, "x")

    show(page, url, "Keys")
    keys = page.get_by_role("rowheader")
    expect(keys).to_have_text([*shown.values(), "ü" * 500])
    key_box, value_box = keys.first.bounding_box(), page.get_by_role("cell").first.bounding_box()
    assert key_box
    assert value_box
    assert key_box["width"] < value_box["width"]

    page.get_by_role("link", name="Actors", exact=True).click()
    expect(page.get_by_label("Table: Actors of").get_by_role("button")).to_have_text(
        list(shown.values())
    )
    button(page, '"a␣␣b"').click()
    button(page, 'Delete Mailer["a␣␣b"]').click()
    assert "liferaft actors delete Mailer 'a  b'" in page.get_by_role("dialog").inner_text()
    confirm(page)
    assert {"a  b"} == shown.keys() - set(mailers.keys())


def test_each_dead_letter_of_a_queue_can_be_read_retried_and_dropped(
    page: Page, url: str, address: str
) -> None:
    with Jobs("mail", cluster=address) as jobs:
        ids = []
        for number in range(53):
            ids.append(jobs.put(f"{LONG} {number}", attempts=1, priority=-(number // 10)))
            with suppress(OSError), jobs.take():
                raise OSError(f"{LONG} of the error")
        show(page, url, "Queues")
        page.get_by_label("Table: Job queues").get_by_role("link", name="mail").click()
        rows = page.get_by_label("Table: Dead letters").locator("tbody tr")
        expect(rows).to_have_count(50)
        button(page, "Next").click()
        expect(rows.get_by_role("rowheader")).to_have_text(list(map(str, ids[50:])))

        for _ in range(2):
            rows.last.get_by_role("button", name="Show all").first.click()
        expect(rows.last).to_contain_text("the end 52")
        expect(rows.last).to_contain_text("the end of the error")
        expect(rows.first).not_to_contain_text("the end 5")
        check_view(page, in_all_forms=True)

        button(page, f"Retry dead letter {ids[50]} of mail").click()
        expect(page.get_by_role("dialog")).to_contain_text(f"liferaft queue retry mail {ids[50]}")
        confirm(page)
        button(page, f"Drop dead letter {ids[51]} of mail").click()
        confirm(page)
        assert [ids[50]] == [each.id for each in jobs.jobs("ready")]
        assert [*ids[:50], ids[52]] == [each.id for each in jobs.dead_letters()]

        button(page, f"Retry dead letter {ids[52]} of mail").click()
        jobs.drop_dead(ids[52])
        expect_refusal(page, "there is no such dead letter")
        expect(button(page, "Drop all dead letters of mail")).to_have_text("Drop all 50")
        button(page, "Drop all dead letters of mail").click()
        expect_report(page, "Dropped 50 dead letters.")
        assert [] == list(jobs.dead_letters())


def test_each_dead_letter_and_each_whole_text_of_actors_can_be_read(
    page: Page, url: str, mailers: liferaft.Actors[Mailer]
) -> None:
    mailers["ann"].keep(LONG * 10 + "!")
    for number in range(51):
        liferaft.send(mailers["ann"].fail, f"{LONG} {number}")
    assert wait_until(lambda: len(list(mailers.dead_letters())) == 51)
    show(page, url, "Actors")
    rows = page.get_by_label("Table: Dead letters").locator("tbody tr")

    expect(rows).to_have_count(50)
    button(page, "Next").click()
    expect(rows).to_have_count(1)
    rows.get_by_role("button", name="Show all").click()
    expect(rows).to_contain_text("the end 50")

    button(page, "ann").click()
    attributes = page.get_by_label("Table of the attributes")
    attributes.get_by_role("button", name="Show all 3,073 characters").click()
    expect(attributes).to_contain_text("the end!")


def test_a_phone_shows_the_error_and_the_buttons_of_a_dead_letter(
    page: Page, url: str, address: str, mailers: liferaft.Actors[Mailer]
) -> None:
    liferaft.send(mailers["ann"].fail, "")
    page.set_viewport_size({"width": 360, "height": 800})
    with Jobs("phone", cluster=address) as jobs:
        fail_jobs(jobs, 1)
        page.goto(url)
        for name in ("phone", "Mailer"):
            page.get_by_role("link", name="Overview", exact=True).click()
            page.get_by_role("link", name=name, exact=True).click()

            expect(page.get_by_label(f"Table: Dead letters of {name}")).to_contain_text("refused")
            assert [] == hidden_sideways(page)
        jobs.drop_dead()


def test_objects_opens_on_the_class_of_the_user(page: Page, url: str) -> None:
    show(page, url, "Objects")

    expect(page.get_by_role("heading", name="Methods of")).to_have_text("Methods of Shop")


def test_bytes_that_are_no_text_look_like_no_text(page: Page, url: str, address: str) -> None:
    shown = {
        rb"b'bin\xff'": "b\"b'bin\\\\xff'\"",
        rb"bin\xff": r"bin\xff",
        b"bin\xff": r"b'bin\xff'",
    }
    store = liferaft.connect(KeyValue, address, name="KeyValue")
    for key in shown:
        store.put(key, key)
    show(page, url, "Keys")

    page.get_by_label("Keys that begin with").fill("b")

    expect(page.get_by_role("rowheader")).to_have_text(list(shown.values()))
    expect(page.locator("td code")).to_have_text(list(shown.values()))
    for key in shown:
        store.delete(key)
    liferaft.close(store)


@pytest.fixture(scope="module")
def five_nodes(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[str, str, subprocess.Popen[str]]]:
    """Yield a dashboard that was given only n1, the addresses of all nodes, and n1's process."""
    folder = tmp_path_factory.mktemp("five")
    peers = {f"n{number}": each for number, each in enumerate(free_addresses(5), 1)}
    listed = ",".join(f"{name}={each}" for name, each in peers.items())
    command = [*LIFERAFT, "node", f"--peers={listed}"]
    addresses = ",".join(peers.values())
    with ExitStack() as stack:
        processes = [
            stack.enter_context(running(*command, f"--id={name}", f"--data={name}", cwd=folder))
            for name in peers
        ]
        url = stack.enter_context(dashboard_of(peers["n1"], "--show-data"))
        assert wait_until(lambda: liferaft.status(addresses).health == "healthy")
        yield url, addresses, processes[0]


def hidden_sideways(page: Page) -> list[str]:
    """Return the names of the tables of which a part is visible only after scrolling sideways."""
    script = "(all) => all.filter((e) => e.scrollWidth > e.clientWidth).map((e) => e.ariaLabel)"
    return page.locator(".scroll").evaluate_all(script)


def test_five_nodes_fit_on_the_screen_of_a_laptop(
    page: Page, five_nodes: tuple[str, str, subprocess.Popen[str]]
) -> None:
    page.goto(five_nodes[0])

    expect(page.get_by_role("row", name="Versions")).to_contain_text("Python")
    assert [] == hidden_sideways(page)


def test_the_addresses_of_two_clusters_allow_no_change(
    page: Page, address: str, five_nodes: tuple[str, str, subprocess.Popen[str]]
) -> None:
    with dashboard_of(f"{address},{five_nodes[1]}") as url:
        page.goto(url)

        button(page, "Take a snapshot").click()

        expect_refusal(page, "Give the addresses of only one cluster")
        for path in ("call/JobQueue/quota", "changes/drop-jobs"):
            assert "only one cluster" in post(url, path).json()["detail"]

    (mounted,) = free_addresses(1)
    host, _, port = mounted.partition(":")
    with running(sys.executable, "-c", MOUNTED, f"{address},{five_nodes[1]}", port):
        assert wait_until(lambda: is_listening(host, int(port)))
        first = post(f"http://{mounted}/cluster/#token=fixed", "call/JobQueue/quota")
    assert "only one cluster" in first.text


def test_changes_and_states_outlive_the_only_node_that_the_dashboard_was_given(
    page: Page, five_nodes: tuple[str, str, subprocess.Popen[str]]
) -> None:
    url, addresses, first = five_nodes
    dialog = page.get_by_role("dialog")
    with Jobs("mail", cluster=addresses) as jobs:
        fail_jobs(jobs, 1)
    mailers = liferaft.Actors(Mailer, cluster=addresses)
    with closing(mailers), liferaft.Worker([Mailer], cluster=addresses):
        mailers["ann"].keep("kept")
    page.goto(url)
    expect(page.get_by_role("region", name="Health")).to_contain_text("5 of 5")

    first.kill()

    expect(page.get_by_role("region", name="Health")).to_contain_text("n1: unreachable")
    button(page, "Remove n1").click()
    confirm(page)
    page.get_by_role("link", name="Objects", exact=True).click()
    page.get_by_role("button", name=re.compile("^JobQueue")).click()
    expect(page.locator(".tree")).to_contain_text("_last_id 1")
    button(page, "Call JobQueue.quota").click()
    button(page, "Confirm").click()
    expect(dialog.get_by_role("status")).to_contain_text("limit_bytes")
    button(page, "Close").click()
    page.get_by_role("link", name="Actors", exact=True).click()
    button(page, "ann").click()
    expect(page.get_by_label("Table of the attributes")).to_contain_text("kept")
    page.goto(page.url.replace("#actors", "#queues?name=mail"))
    button(page, "Drop dead letter 1 of mail").click()
    confirm(page)


def test_a_row_of_the_state_never_opens_to_the_data_of_another(
    page: Page, url: str, shop: Shop
) -> None:
    tree = page.locator(".tree")
    changes = tree.get_by_role("alert").filter(has_text="The state has changed")

    def open_rows(*labels: str) -> None:
        for label in labels:
            tree.locator("summary").get_by_text(label, exact=True).click()

    show(page, url, "Objects")
    page.get_by_role("button", name=re.compile("^Shop")).click()
    open_rows("orders", "0", "carts")
    expect(tree).to_contain_text("user0")
    expect(tree).to_contain_text("buyer0")

    shop.delete_first()

    open_rows("user0", "goods")
    button(tree, "Show more of 60").click()
    expect(changes).to_have_count(3)
    expect(tree).not_to_contain_text(re.compile("tea1|milk1|user51"))

    button(page, "Read again").click()
    open_rows("carts", "user1")
    button(tree, "Show more of 59").click()
    expect(tree).to_contain_text("'tea1'")
    expect(tree).to_contain_text("user51")
    expect(changes).to_have_count(0)


def test_a_double_click_or_a_held_key_confirms_once(page: Page, url: str) -> None:
    sent: list[str] = []
    page.route("**/api/call/**", lambda route: (sent.append("call"), route.fulfill(body="7")))
    page.route("**/api/changes/*", lambda route: (sent.append("add"), route.fulfill(status=409)))
    dialog = page.get_by_role("dialog")

    def confirm_twice(outcome: Locator) -> None:
        """Let the answer arrive between the two clicks, and between the repetitions of the key."""
        button(dialog, "Confirm").click()
        expect(outcome).to_be_visible()
        for name in ("Confirm", "Close"):
            button(dialog, name).hover()
            page.mouse.down(click_count=2)
            page.mouse.up(click_count=2)
            expect(outcome).to_be_visible()
        dialog.get_by_role("textbox").first.focus()
        for _ in range(2):
            page.keyboard.down("Enter")
            expect(outcome).to_be_visible()
        page.keyboard.up("Enter")
        button(dialog, "Close").click()

    page.goto(url)
    button(page, "Add a node").click()
    confirm_twice(dialog.get_by_role("alert"))
    page.get_by_role("link", name="Objects", exact=True).click()
    page.get_by_role("button", name=re.compile("^Shop")).click()
    button(page, "Call Shop.wipe").click()
    confirm_twice(dialog.get_by_role("status"))

    assert ["add", "add", "call", "call"] == sent  # one for the clicks, and one for the key


@pytest.mark.parametrize(("verb", "count"), [("Drop", 2), ("Retry", 2), ("Drop", 520)])
def test_a_change_of_all_dead_jobs_leaves_those_that_were_not_counted(
    page: Page, url: str, address: str, verb: str, count: int
) -> None:
    name = f"{verb}{count}"
    with Jobs(name, cluster=address) as jobs:
        later = [jobs.put("taken before the others", attempts=1)]
        with suppress(OSError), jobs.take():
            counted = fail_jobs(jobs, count)
            page.goto(url)
            page.get_by_role("link", name=name, exact=True).click()
            page.get_by_text(f"{verb} all {count}", exact=True).click()
            expect(button(page, "Confirm")).to_be_enabled()
            raise OSError("refused")
        later += fail_jobs(jobs, 2)
        jobs.drop_dead(counted.pop())

        button(page, "Confirm").click()

        assert wait_until(lambda: counted[-1] not in [each.id for each in jobs.dead_letters()])
        expect(button(page, "Waiting…")).to_have_count(0)
        assert later == [each.id for each in jobs.dead_letters()]
        assert (counted if verb == "Retry" else []) == [each.id for each in jobs.jobs("ready")]
        expect(page.get_by_role("dialog").get_by_role("status")).to_have_text(
            re.compile(rf"^{verb[:4]}\w+ {count - 1} dead letters?\. The other 1 had been")
        )
        jobs.drop_dead()


@pytest.mark.parametrize(("verb", "count"), [("Retry", 2), ("Drop", 520)])
def test_a_change_of_all_dead_mail_leaves_that_which_was_not_counted(
    page: Page, url: str, mailers: liferaft.Actors[Mailer], verb: str, count: int
) -> None:
    def fail(number: int) -> list[int]:
        earlier = len(list(mailers.dead_letters()))
        for _ in range(number):
            liferaft.send(mailers["ann"].fail, "")
        assert wait_until(lambda: len(list(mailers.dead_letters())) == earlier + number)
        return [each.id for each in mailers.dead_letters()][earlier:]

    fail(count)
    show(page, url, "Actors")
    page.get_by_text(f"{verb} all {count}", exact=True).click()
    expect(button(page, "Confirm")).to_be_enabled()
    later = fail(3)

    expect_report(page, f"{'Dropped' if verb == 'Drop' else 'Retried'} {count} dead letters.")

    assert later == [each.id for each in mailers.dead_letters() if each.id <= later[-1]]


def test_a_method_that_raises_is_said_to_have_run_and_its_error_needs_show_data(
    page: Page, url: str, address: str
) -> None:
    alert = page.get_by_role("dialog").get_by_role("alert")
    with dashboard_of(address) as hiding:
        for each in (url, hiding):
            show(page, each, "Objects")
            page.get_by_role("button", name=re.compile("^Shop")).click()
            for error in ("KeyError", "ValueError"):
                button(page, "Call Shop.pay").click()
                page.get_by_label("error", exact=True).fill(error)
                with page.expect_response("**/api/call/**") as answer:
                    button(page, "Confirm").click()

                expect(alert).to_contain_text("The method ran, and raised an exception")
                shown = f"{error}: '?card <b id=injected>" if each == url else "--show-data"
                expect(alert).to_contain_text(re.compile(shown))
                assert (each == url) == ("card" in answer.value.text())
                button(page, "Close").click()


def test_a_list_whose_last_page_is_emptied_shows_the_page_before(
    page: Page, url: str, address: str
) -> None:
    rows = page.get_by_label("Table: Dead letters").locator("tbody tr")
    with Jobs("paged", cluster=address) as jobs:
        last = fail_jobs(jobs, 51)[-1]
        page.goto(url)
        page.get_by_role("link", name="paged", exact=True).click()
        button(page, "Next").click()

        button(page, f"Drop dead letter {last} of paged").click()
        confirm(page)

        expect(rows).to_have_count(50)
        expect(button(page, "Next")).to_have_count(0)
        jobs.drop_dead()


def test_each_text_that_the_cluster_has_cut_is_marked(
    page: Page, url: str, address: str, mailers: liferaft.Actors[Mailer]
) -> None:
    rows = page.get_by_label("Table: Dead letters").locator("tbody tr")

    def expect_cuts() -> None:
        expect(rows.first).to_contain_text("cut Only the first 1,000 characters are stored.")
        expect(rows.first).to_contain_text("cut Only the last 4,000 characters are stored.")
        expect(rows.nth(1).locator("mark")).to_have_count(0)

    liferaft.send(mailers["ann"].fail, "\N{BOMB}")
    liferaft.send(mailers["ann"].fail, "")
    assert wait_until(lambda: len(list(mailers.dead_letters())) == 2)
    schedules = liferaft.connect(Schedule, address, name="Schedule")
    schedules.join("report", Definition("* * * * *", "UTC", "key"), "worker", 0)
    due = schedules.status("report").last_wall + 1
    assert wait_until(
        lambda: schedules.claim("report", "key", Run(due, "worker", 0), due + 60, []).token
    )
    schedules.finish("report", schedules.runs("report")[0].token, "x" * 300)
    liferaft.close(schedules)
    with Jobs("long", cluster=address) as jobs:
        fail_jobs(jobs, 1, "\N{BOMB}" * 5000)
        fail_jobs(jobs, 1, "x" * 900)
        show(page, url, "Queues")
        expect(page.get_by_label("Table: Schedules")).to_contain_text("the first 200 characters")
        page.get_by_role("link", name="long", exact=True).click()
        expect_cuts()
        jobs.drop_dead()
    page.get_by_role("link", name="Actors", exact=True).click()
    expect(page.get_by_role("heading", name="Dead letters of Mailer")).to_be_visible()
    expect_cuts()
    page.get_by_role("link", name="Objects", exact=True).click()
    page.get_by_role("button", name=re.compile("^Shop")).click()
    expect(page.locator(".leaf", has_text="rate")).to_contain_text("111...")


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Provisioned]:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path_factory.mktemp("secure"), stack, ("n1",))
        cluster.start_all()
        with Store(cluster.client()) as store:
            store.put("color", "blue")
        yield cluster


def test_the_page_works_over_https(page: Page, secure: Provisioned) -> None:
    folder = Path(secure.config("n1")).parent
    options = ["--config", secure.config("admin"), "--allow-changes", "--show-data"]
    options += [f"--certificate={folder / 'n1.crt'}", f"--key={folder / 'n1.key'}"]
    with running(*LIFERAFT, "dashboard", "--listen=127.0.0.1:0", "--json", *options) as dashboard:
        page.goto(json.loads(line_of(dashboard))["url"])

        assert page.url.startswith("https://")
        button(page, "Take a snapshot").click()
        confirm(page)
        expect(page.get_by_role("row", name="Last snapshot")).to_contain_text(re.compile(r"at \d"))
        page.get_by_role("link", name="Keys", exact=True).click()
        expect(page.get_by_role("row", name="color")).to_contain_text("blue")


def test_without_the_role_admin_the_page_shows_what_it_may_and_names_the_missing_role(
    page: Page, secure: Provisioned
) -> None:
    options = ["--config", secure.config("client"), "--allow-changes", "--show-data"]
    with running(*LIFERAFT, "dashboard", "--listen=127.0.0.1:0", "--json", *options) as dashboard:
        page.goto(json.loads(line_of(dashboard))["url"])

        expect(page.get_by_role("region", name="Health")).to_have_class("health good")
        button(page, "Take a snapshot").click()
        expect_refusal(page, "admin")
        page.get_by_role("link", name="Objects", exact=True).click()
        expect(page.locator(".tree").get_by_role("alert")).to_contain_text("admin")
        for view, text in (("Keys", "blue"), ("Locks", "No lock"), ("Actors", "no actors")):
            page.get_by_role("link", name=view, exact=True).click()
            expect(page.get_by_role("main")).to_contain_text(text)
            expect(page.get_by_role("alert")).to_have_count(0)
