"""Of a call on a line and its claims, at most one is executed, whatever happens to them."""

from collections import Counter
from random import Random

import pytest

from liferaft.rpc.protocol.last_call import Action, LastCall

UNKNOWN = b"unknown"


class Model:
    """A client, a server, and a network that cuts, delays, repeats and reorders their frames.

    The main connection's session is reduced to its promise: it passes a claim on once, or again
    after a refusal. With `has_duplicates`, the server also gets claims under new call numbers.
    """

    def __init__(self, random: Random) -> None:
        self.random = random
        self.has_duplicates = random.random() < 0.3
        self.last = LastCall()
        self.number = 0
        self.is_waiting = False
        self.is_handed_over = False
        self.calls: list[int] = []
        self.claims: list[int] = []
        self.answers: list[tuple[int, bytes]] = []
        self.running: int | None = None
        self.joined: dict[int, None] = {}
        self.on_main: set[int] = set()
        self.executions = Counter[int]()
        self.dropped: set[int] = set()
        self.is_closed = False

    def call(self) -> None:
        if not self.is_waiting:
            self.number += 1
            self.is_waiting = True
            self.is_handed_over = False
            self.calls.append(self.number)

    def hand_over(self) -> None:
        if self.is_waiting and (self.has_duplicates or not self.is_handed_over):
            self.is_handed_over = True
            self.claims.append(self.number)

    def lose_call(self) -> None:
        self.calls = self.calls[1:]

    def close(self) -> None:
        if self.random.random() < 0.1:
            self.is_closed = True
            self.last.close()

    def drop_reply(self) -> None:
        if self.last.reply:
            self.dropped.add(self.last.number)
        self.last.drop_reply()

    def deliver_call(self) -> None:
        if self.calls and self.last.begin(number := self.random.choice(self.calls)):
            assert not self.is_closed
            self.executions[number] += 1
            self.running = number

    def finish(self) -> None:
        number, self.running = self.running, None
        if number is None:
            return
        if number in self.joined and self.random.random() < 0.3:
            # An interceptor refuses the call, and the client sends its claim again.
            self.executions[number] -= 1
            del self.joined[number]
            self.last.refuse_joined(number)
            self.claims.append(number)
        elif number in self.joined or (
            self.last.finish(b"%d" % number) and self.random.random() < 0.7
        ):
            self.answers.append((number, b"%d" % number))

    def deliver_claim(self) -> None:
        if not self.claims:
            return
        number = self.claims.pop(self.random.randrange(len(self.claims)))
        if number in self.on_main:
            return
        action, reply = self.last.claim(number)
        if action is Action.JOIN:
            assert number == self.running
            self.joined[number] = None
        elif action is Action.REPLY:
            self.answers.append((number, reply))
        elif action is Action.NONE:
            is_stale = number < self.number or not self.is_waiting
            assert is_stale or self.has_duplicates or number in self.dropped
            if number != self.running:
                self.answers.append((number, UNKNOWN))
        elif self.random.random() < 0.3:
            self.claims.append(number)  # The server refuses it, and the client sends it again.
        else:
            self.on_main.add(number)
            self.executions[number] += 1
            self.answers.append((number, b"%d" % number))

    def deliver_answer(self) -> None:
        if self.answers:
            number, reply = self.answers.pop(self.random.randrange(len(self.answers)))
            assert reply in (b"%d" % number, UNKNOWN)
            if number == self.number:
                self.is_waiting = False


FAULTS = (Model.call, Model.lose_call, Model.close, Model.drop_reply, Model.deliver_call)
PROGRESS = (Model.hand_over, Model.deliver_claim, Model.finish, Model.deliver_answer)


@pytest.mark.parametrize("seed", range(4))
def test_each_call_runs_at_most_once_and_gets_its_own_answer(seed: int) -> None:
    random = Random(seed)
    for _ in range(200):
        model = Model(random)
        steps = FAULTS + PROGRESS
        for step in random.choices(steps, [random.random() for _ in steps], k=200):
            step(model)
        for _ in range(200):
            if not model.is_waiting:
                break
            for step in PROGRESS:
                step(model)

        assert set(model.executions.values()) <= {0, 1}
        assert not model.is_waiting


def test_a_late_refusal_does_not_free_a_later_call() -> None:
    last = LastCall()
    for number in (1, 2):
        last.begin(number)
        last.claim(number)
    last.refuse_joined(1)

    assert Action.NONE is last.claim(2)[0]


def test_a_running_call_is_replaced_by_no_other() -> None:
    """A correct client never tries this."""
    last = LastCall()
    last.begin(1)

    assert not last.begin(2)
    assert Action.NONE is last.claim(2)[0]
    assert last.finish(b"1")


def test_a_reply_is_stored_only_until_it_is_claimed_or_the_next_call_begins() -> None:
    last = LastCall()
    for number, step in enumerate([lambda: last.claim(1), lambda: last.begin(3)], 1):
        last.begin(number)
        last.finish(b"reply")
        step()

        assert b"" == last.reply


def test_the_line_does_not_answer_a_call_that_a_claim_has_joined() -> None:
    last = LastCall()
    last.begin(1)
    last.claim(1)

    assert not last.finish(b"1")
