"""Chromium, for the tests of web pages."""

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe  # type: ignore[import-untyped]
from playwright.sync_api import Page, expect, sync_playwright

from tests.cli.harness import DEADLINE

IN_CHROMIUM = [
    pytest.mark.slow,
    pytest.mark.processes,
    pytest.mark.skipif(not shutil.which("chromium"), reason="apt install chromium"),
]

MARKUP = "<img src=x onerror=alert(1)><b id=injected>"


@contextmanager
def open_page(**options: Any) -> Iterator[Page]:
    """Yield a page. The test fails if its script fails, or if it asks another machine."""
    expect.set_options(timeout=1000 * DEADLINE)
    faults: list[str] = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(**options)
        page.set_default_timeout(1000 * DEADLINE)
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("request", lambda request: faults.append(request.url))
        page.on("console", lambda message: faults.extend(re.findall("Content Sec.*", message.text)))
        yield page
        browser.close()
    assert [] == [each for each in faults if not re.match(r"(blob:)?https?://127\.0\.0\.1:", each)]


def check_view(page: Page, *, in_all_forms: bool = False) -> None:
    """Run axe, and check that the page does not scroll sideways and has no injected element."""
    for width, is_dark in [(1280, False), (360, True)][: 1 + in_all_forms]:
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme="dark" if is_dark else "light")
        results = Axe().run(page)
        assert 0 == results.violations_count, results.generate_report()
        assert width >= page.evaluate("document.documentElement.scrollWidth")
    page.set_viewport_size({"width": 1280, "height": 800})
    assert 0 == page.locator("#injected, img[src=x]").count()
