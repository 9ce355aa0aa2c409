"""The store of actors, with clients and workers that the tests play by hand."""

import itertools
from typing import Any

from liferaft import NotYet
from liferaft.actors.mail import (
    Answer,
    ClassOutline,
    Done,
    MailEffects,
    MailError,
    MailRequest,
    Raised,
    Report,
    Request,
    Result,
    SentMail,
    Slots,
    Turn,
    Wait,
    Withdrawal,
    WorkerClass,
)
from liferaft.actors.status import ActorClassStatus, ActorCode
from liferaft.actors.store import ActorStore
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.testing import ManualClock

numbers = itertools.count(1)

OUTLINE = ClassOutline("shop", ("items",), ("add",))


class Bench:
    """A store, one client, and the workers whose leases `advance` renews."""

    def __init__(self) -> None:
        self.instance = ActorStore()
        self.clock = ManualClock(self.instance)
        self.store = self.clock.stub
        self.client, self.received = self.store.add_client(), 0
        self.workers: list[Hand] = []
        self.batches: dict[int, int] = {}

    def submit(self, *requests: Request) -> list[object]:
        batch = next(numbers)
        self.batches |= {each.number: batch for each in requests if type(each) is not Withdrawal}
        refusals = self.store.submit(self.client, batch, self.received, list(requests))
        return kinds([each.answer for each in refusals])

    def withdraw(self, request: Request) -> None:
        self.submit(Withdrawal(request.number, request.actor, self.batches.get(request.number, 0)))

    def answers(self) -> list[Answer]:
        try:
            found = self.store.answers(self.client, self.received)
        except NotYet:
            return []
        self.received += len(found)
        return [each.answer for each in found]

    def advance(self, seconds: float) -> None:
        while seconds > 0:
            self.submit()
            for worker in self.workers:
                worker.commit()
            self.clock.advance(min(seconds, 4))
            seconds -= 4

    def snapshot(self) -> bytes:
        return b"".join(ReplicatedMachine({"ActorStore": self.instance}).snapshot())

    def restore(self) -> None:
        self.clock._commands.generation = 10**15

    @property
    def stats(self) -> ActorClassStatus:
        return self.store.status("A").classes[0]


class Hand:
    """A worker of the class A."""

    def __init__(self, bench: Bench, slots: int = 8, version: int = 1, code: str = "one") -> None:
        self.bench, self.slots, self.last = bench, slots, 0
        codes = {"A": WorkerClass(ActorCode(version, code), OUTLINE, code.encode())}
        self.id = bench.store.add_worker("worker", codes)
        bench.workers.append(self)
        self.commit()

    def turns(self) -> list[Turn]:
        try:
            found = self.bench.store.turns(self.id, self.last)
        except NotYet:
            return []
        self.last = found[-1].number
        return found

    def turn(self) -> Turn:
        (found,) = self.turns()
        return found

    def commit(self, *reports: Report) -> list[int]:
        slots = Slots(self.slots, self.slots)
        return list(self.bench.store.commit(self.id, slots, list(reports)).void)

    def run(self, key: str = "a", **fields: Any) -> None:
        """Let one message change the actor."""
        self.bench.submit(mail(key, "message"))
        self.commit(report(self.turn(), **{"state": b"state"} | fields))

    def die(self) -> None:
        self.bench.workers.remove(self)
        self.bench.advance(5.1)


def mail(key: str = "a", kind: Any = "call", method: str = "m", **fields: Any) -> MailRequest:
    return MailRequest(next(numbers), kind, f"A/{key}", method, **fields)


def wait(key: str = "a") -> Wait:
    return Wait(next(numbers), f"A/{key}", None)


def report(turn: Turn, outcome: Any = Done, place: int = 0, **fields: Any) -> Report:
    """Return a report with those of the fields that its class has."""
    answer = Result(b"") if outcome is Done else Raised(b"")
    fields = {"turn": turn.number, "call_id": turn.mails[place].call_id, "answer": answer} | fields
    made: Report = outcome(**{n: fields[n] for n in outcome.__struct_fields__ if n in fields})
    return made


def kinds(answers: list[Answer]) -> list[object]:
    """Return the answers, with the kind of each error in its place."""
    return [each.kind if isinstance(each, MailError) else each for each in answers]


def sent(key: str = "a", delay: float | None = None) -> SentMail:
    """Return a message, or with a delay a timer."""
    prefix = "m" if delay is None else "t"
    return SentMail(f"{prefix}{next(numbers)}", f"A/{key}", "later", b"", delay or 0)


def timer(delay: float, key: str = "a") -> MailEffects:
    return MailEffects(timers=(sent(key, delay),))


def methods(turn: Turn) -> list[str]:
    return [each.method for each in turn.mails]
