"""Measures how long going back takes: `python -m tools.docs.playground_site.measure`.

Going back replays the run. This one has five nodes and three automatic clients. It needs Chromium.
"""

import functools
import shutil
import statistics
import tempfile
import threading
import time
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final

from playwright.sync_api import sync_playwright

from liferaft_playground import Playground, Run
from liferaft_playground.actions import CLIENTS, Automate
from tools.docs.playground_site import build

SECONDS: Final = 30.0
ROUNDS: Final = 5
TIMES: Final = [SECONDS + 0.001 * number for number in reversed(range(ROUNDS))]
RUN: Final = Run(
    size=5, actions=tuple((0.5, Automate(name)) for name in CLIENTS), time=SECONDS + 0.1
)

MEASURE: Final = """async ([link, times]) => {
  const { send } = await import("./host.js");
  const measure = async (request) => {
    const began = performance.now(), { error } = JSON.parse(await send(JSON.stringify(request)));
    if (error) throw new Error(error);
    return (performance.now() - began) / 1000;
  };
  await measure({ type: "Open", run: link });
  const durations = [];
  for (const time of times) durations.push(await measure({ type: "Seek", time }));
  return durations;
}"""


def _natively() -> list[float]:
    durations = []
    with Playground(RUN) as playground:
        for each in TIMES:
            began = time.monotonic()
            playground.seek(each)
            durations.append(time.monotonic() - began)
    return durations


def _in_chromium(directory: Path) -> list[float]:
    build(directory)
    handler = functools.partial(SimpleHTTPRequestHandler, directory=directory)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server, sync_playwright() as playwright:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
        began = time.monotonic()
        page.goto(f"http://127.0.0.1:{server.server_port}/")
        page.get_by_role("region", name="Lesson").wait_for()
        print(f"the first lesson appeared after {time.monotonic() - began:.1f} s")
        return list(page.evaluate(MEASURE, [RUN.link(), TIMES]))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        results = {"natively": _natively(), "in Chromium": _in_chromium(Path(temporary))}
    for place, durations in results.items():
        print(f"going back to {SECONDS:g} s took {statistics.median(durations):.2f} s {place}")
