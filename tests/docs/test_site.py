"""`make docs` builds a complete site, which works in Chromium without another host."""

import functools
import importlib
import re
import shutil
import threading
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from addons.playground.tests.test_page import button, follow_all
from addons.playground.tests.test_simulation import random_run
from tests.cli.harness import DEADLINE
from tests.support.browser import open_page
from tools import surface
from tools.docs import api_reference, site

pytestmark = pytest.mark.second_tier


def test_the_api_reference_has_every_public_name_once() -> None:
    listed = [name for section in api_reference.sections() for name in section.names]
    for package in surface.MODULES:
        public = sorted(f"{package}.{name}" for name in importlib.import_module(package).__all__)

        assert public == sorted(name for name in listed if name.rpartition(".")[0] == package)


def test_missing_targets_absolute_paths_and_foreign_resources_are_found(tmp_path: Path) -> None:
    (tmp_path / "guide").mkdir()
    (tmp_path / "index.html").write_text('<h1 id="top">')
    (tmp_path / "guide" / "page.html").write_text(
        '<a href="../#top"><a href="/index.html"><a href="https://example.com/paper">'
        '<a href="../index.html#gone"><a href="../.."><img src="gone.png">'
        '<script src="https://example.com/script.js"></script>'
    )

    assert [each.removeprefix("guide/page.html: ") for each in site.broken_links(tmp_path)] == [
        "../..",
        "../index.html#gone",
        "/index.html",
        "gone.png",
        "https://example.com/script.js",
    ]


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    """Build the site, and serve it below a path, as hosts of project pages do."""
    site.build(tmp_path / "site")
    handler = functools.partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/site/"
        server.shutdown()


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("chromium"), reason="apt install chromium")
def test_the_site_and_the_playground_work_without_a_request_to_another_host(address: str) -> None:
    # This is one test, because two workers must not download Pyodide to one directory at once.
    find_a_method_and_an_example(address)
    follow_a_link_to_a_command(address)
    search_no_page_for_maintainers(address)
    copy_only_the_commands_of_a_console_block(address)
    see_all_three_ways_to_run_a_class_on_a_phone(address)
    compare_the_playground_with_native_runs(address)


def find_a_method_and_an_example(address: str) -> None:
    expect.set_options(timeout=1000 * DEADLINE)
    requests: list[str] = []
    faults: list[str] = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page()
        page.set_default_timeout(1000 * DEADLINE)
        page.context.on("request", lambda request: requests.append(request.url))
        page.on(
            "response", lambda answer: faults.append(answer.url) if answer.status >= 400 else None
        )
        page.on("pageerror", lambda error: faults.append(str(error)))

        page.goto(address)
        page.get_by_role("button", name="Search").first.click()
        page.get_by_role("combobox").fill("AsyncCounters")
        page.locator("a[href*='#liferaft.recipes.AsyncCounters']").first.click()
        # The blocking form has no source code of its own: `tools.docs.api_reference` adds it.
        method = page.locator(".doc-function", has=page.locator("[id$='.Counters.add']"))
        expect(method).to_contain_text(re.compile(r"amount: int = 1.*exactly once", re.DOTALL))
        # Neither has the constructor of a Struct.
        record = page.locator(".doc-class", has=page.locator("[id='liferaft.recipes.Entry']"))
        expect(record).to_contain_text("mod_revision: int")

        page.goto(f"{address}guides/recipes/rate-limits-and-counters.html")
        page.locator("article a[href*='examples/rate_limit']").click()
        page.locator("article").get_by_role("link", name="limited_app.py").click()
        expect(page.locator("article code")).to_contain_text("import RateLimit")
        browser.close()

    assert [] == faults
    assert [] == [url for url in requests if not url.startswith(address)]


def follow_a_link_to_a_command(address: str) -> None:
    with open_page() as page:
        page.goto(f"{address}reference/cli.html")
        page.locator("article table a[href$='#liferaft-worker']").click()

        expect(page.locator("#liferaft-worker")).to_be_in_viewport()
        expect(page.locator("#liferaft-worker ~ * table").first).to_contain_text("--concurrency")


def search_no_page_for_maintainers(address: str) -> None:
    with open_page() as page:
        index = page.request.get(f"{address}search.json").json()
    pages = {item["location"].partition("#")[0] for item in index["items"]}

    assert "guides/operations/backups.html" in pages
    assert "reference/files.html" not in pages
    assert "reference/wire.html" not in pages
    assert "repository/tools/check/index.html" not in pages
    assert ["development/core.html"] == [each for each in pages if each.startswith("development/")]


def copy_only_the_commands_of_a_console_block(address: str) -> None:
    with open_page(permissions=["clipboard-read", "clipboard-write"]) as page:
        page.goto(f"{address}guides/operations/disk-space.html")
        block = page.locator(".highlight", has_text="restore chat.backup").first
        block.get_by_title("Copy to clipboard").click()
        copied = page.evaluate("navigator.clipboard.readText()")
        expect(block).to_contain_text("is now the data directory", use_inner_text=True)

    assert copied.splitlines() == [
        "liferaft snapshot restore chat.backup --cluster scratch --id s1 \\",
        "    --peers s1=127.0.0.1:7409 --data scratch",
        "liferaft node --cluster scratch --id s1 \\",
        "    --peers s1=127.0.0.1:7409 --data scratch --recipes 2>scratch.log &",
        "liferaft worker reader:Room --address 127.0.0.1:7409 2>&1 &",
    ]


def see_all_three_ways_to_run_a_class_on_a_phone(address: str) -> None:
    with open_page(viewport={"width": 390, "height": 2000}) as page:
        for path in ("index.html", "guides/served-replicated-or-actor.html"):
            page.goto(address + path)
            last_cell = page.locator("article table").first.locator("td").last

            expect(last_cell).to_contain_text("Actors(Cart)")
            expect(last_cell).to_be_in_viewport(ratio=1)


def compare_the_playground_with_native_runs(address: str) -> None:
    link, picture = random_run(seed=0)
    with open_page(reduced_motion="reduce") as page:
        page.goto(address)
        page.get_by_role("link", name="Open the playground").click()
        follow_all(page)

        page.goto(f"{address}playground/#run={link}")
        button(page, "Share or export").click()
        expect(page.get_by_role("dialog")).to_contain_text(f"messages is {picture.trace}.")
