"""The example of a concurrent method in docs/guides/remote-objects/served-objects.md."""

import threading

import liferaft


class Oven:
    def __init__(self) -> None:
        self._is_cancelled = threading.Event()  # safe to share between threads

    def bake(self, seconds: float) -> str:
        self._is_cancelled.clear()
        return "cancelled" if self._is_cancelled.wait(seconds) else "done"

    @liferaft.concurrent
    def cancel(self) -> None:
        self._is_cancelled.set()


def test_a_concurrent_method_stops_a_running_call() -> None:
    results: list[str] = []
    with liferaft.serve(Oven(), "127.0.0.1:0") as server:
        oven = liferaft.connect(Oven, server.address, timeout=60)
        baker = threading.Thread(target=lambda: results.append(oven.bake(30)))
        baker.start()
        while baker.is_alive():  # The first attempts may arrive before `bake`.
            oven.cancel()
        liferaft.close(oven)

    assert ["cancelled"] == results
