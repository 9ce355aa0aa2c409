"""The excerpts in docs/guides/remote-objects/references-and-callbacks.md."""

import contextlib
import io
import threading
from collections.abc import Callable
from unittest.mock import Mock

import liferaft


class News:
    def __init__(self) -> None:
        self._subscribers: dict[str, Callable[[str], None]] = {}

    def subscribe(self, name: str, callback: Callable[[str], None]) -> None:
        self._subscribers[name] = callback

    def publish(self, text: str) -> None:
        for name, callback in list(self._subscribers.items()):
            if liferaft.cancelled():
                return  # out of time; don't drop the remaining subscribers
            try:
                with liferaft.deadline(1):
                    callback(text)  # runs in the subscriber's process
            except liferaft.LiferaftError:
                del self._subscribers[name]


def stay_subscribed(news: News, name: str, stop: threading.Event) -> None:
    while not stop.is_set():
        try:
            news.subscribe(name, print)
        except liferaft.LiferaftError as error:
            print("cannot subscribe, will try again:", error)
        stop.wait(5)


def test_a_client_that_subscribes_again_after_a_restart_gets_each_text_once(monkeypatch) -> None:
    deadline = liferaft.deadline
    monkeypatch.setattr(liferaft, "deadline", lambda _: deadline(60))  # for a busy machine
    stop_after_three_rounds = Mock(is_set=Mock(side_effect=[False, False, False, True]))
    with contextlib.redirect_stdout(io.StringIO()) as output:
        with liferaft.serve(News(), "127.0.0.1:0") as server:
            news = liferaft.connect(News, server.address)
            news.subscribe("ann", print)
            news.publish("Tea is back in stock")  # the client prints this text
            address = server.address
        with liferaft.serve(News(), address):
            stay_subscribed(news, "ann", stop_after_three_rounds)
            news.publish("So is jam")
            liferaft.close(news)

    assert 1 == output.getvalue().count("Tea is back in stock")
    assert 1 == output.getvalue().count("So is jam")


def test_a_failed_subscriber_is_dropped_and_the_next_one_gets_each_text() -> None:
    gone = Mock(side_effect=liferaft.ConnectionLost("the client has left"))
    texts: list[str] = []
    news = News()
    news.subscribe("ann", gone)
    news.subscribe("bob", texts.append)

    news.publish("tea")
    news.publish("jam")

    gone.assert_called_once()
    assert ["tea", "jam"] == texts


def test_a_publisher_that_is_out_of_time_calls_no_subscriber_and_drops_none(monkeypatch) -> None:
    monkeypatch.setattr(liferaft, "cancelled", Mock(side_effect=[True, False]))
    texts: list[str] = []
    news = News()
    news.subscribe("bob", texts.append)

    news.publish("tea")
    news.publish("jam")

    assert ["jam"] == texts
