"""The network between the nodes: loss, delay, repetition, reordering, partitions, slow connections.

Without such faults, the messages of one turn to a node travel in one frame. With faults, each
message is delayed or lost separately. A message can arrive after its target has restarted. The
sender is never informed.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

import msgspec

from liferaft.raft.events import Received
from liferaft.raft.messages import Message
from tools.core_sim.coverage import Marks
from tools.core_sim.scheduler import Scheduler

DELAY: Final = 0.0005
"""Seconds that a frame takes one way without faults."""

JITTER_MAX: Final = 0.002
LONG_DELAYS: Final = (0.02, 0.1, 0.5, 2.0)
"""Long delays in seconds, from a full queue to a route that changes repeatedly."""


class MessageFaults(msgspec.Struct, frozen=True):
    """How the network treats messages: probabilities from 0 to 1, a delay in seconds."""

    loss: float = 0.0
    duplicate: float = 0.0
    long_delay: float = 0.0
    spread: float = 0.0
    """The maximum random delay. If it exceeds the time between messages, it reorders them."""

    def describe(self) -> list[str]:
        """Return a readable description of the effects on messages."""
        descriptions = {
            f"{self.loss:.0%} lost": self.loss,
            f"{self.duplicate:.0%} repeated": self.duplicate,
            f"{self.long_delay:.0%} late": self.long_delay,
            f"late by up to {self.spread:.3f} s": self.spread,
        }
        return [text for text, value in descriptions.items() if value]


NO_FAULTS: Final = MessageFaults()


class CoreNetwork:
    """Carries messages between numbered hosts, and decides randomly which are lost or delayed."""

    def __init__(
        self, scheduler: Scheduler, random: Random, *, jitter: float, marks: Marks
    ) -> None:
        self._scheduler = scheduler
        self._random = random
        self._draw: Final[Callable[[], float]] = random.random
        self._jitter = jitter
        self._marks = marks
        self._receive: list[Callable[[list[Received]], None]] = []
        self._cuts: defaultdict[tuple[int, int], int] = defaultdict(int)
        self._slow: defaultdict[tuple[int, int], float] = defaultdict(float)
        self._active: list[MessageFaults] = []
        self._faults = NO_FAULTS
        self._is_reliable = True

    def add_receiver(self, receive: Callable[[list[Received]], None]) -> None:
        """Set the function that receives the frames of the next host."""
        self._receive.append(receive)

    # Faults. Each can be active several times at once, and must be undone equally often.

    def cut(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Drop all messages from the first to the second host of each pair."""
        for pair in pairs:
            self._cuts[pair] += 1
        self._combine_faults()

    def reconnect(self, pairs: Sequence[tuple[int, int]]) -> None:
        """Undo one `cut` of these pairs."""
        for pair in pairs:
            self._cuts[pair] -= 1
        self._combine_faults()

    def slow(self, pairs: Sequence[tuple[int, int]], seconds: float) -> None:
        """Delay messages from the first to the second host of each pair by `seconds` more."""
        for pair in pairs:
            self._slow[pair] = max(self._slow[pair] + seconds, 0.0)
        self._combine_faults()

    def begin(self, faults: MessageFaults) -> None:
        """Add message faults."""
        self._active.append(faults)
        self._combine_faults()

    def end(self, faults: MessageFaults) -> None:
        """Remove the message faults that `begin` added."""
        self._active.remove(faults)
        self._combine_faults()

    def heal(self) -> None:
        """Undo everything."""
        self._cuts.clear()
        self._slow.clear()
        self._active.clear()
        self._combine_faults()

    def _combine_faults(self) -> None:
        active = self._active or [NO_FAULTS]
        self._faults = MessageFaults(
            loss=max(faults.loss for faults in active),
            duplicate=max(faults.duplicate for faults in active),
            long_delay=max(faults.long_delay for faults in active),
            spread=max(faults.spread for faults in active),
        )
        self._is_reliable = self._faults == NO_FAULTS and not (
            any(self._cuts.values()) or any(self._slow.values())
        )

    # Called by the nodes and the clients.

    def send(self, source: int, target: int, messages: Sequence[Message]) -> None:
        """Send the messages of one turn to one peer; faults may drop some."""
        frame = list(map(Received, messages))
        if not self._is_reliable:
            self._send_with_faults(source, target, frame)
            return
        draw = self._draw
        delay = DELAY if draw() >= self._jitter else DELAY + JITTER_MAX * draw()
        scheduler = self._scheduler
        scheduler.at(scheduler.now + delay, target, self._receive[target], frame)

    def call(self, target: int, function: Callable[[Any], None], argument: object) -> None:
        """Deliver a client's request or its answer: call `function(argument)` on host `target`.

        Clients can reach every node: a leader that is isolated from its peers still has clients.
        """
        faults, scheduler = self._faults, self._scheduler
        if faults is NO_FAULTS or not self._is_lost(faults):
            scheduler.at(scheduler.now + self._delay(faults), target, function, argument)
        if faults.duplicate and self._draw() < faults.duplicate:
            self._marks["a client's frame came twice"] += 1
            scheduler.at(scheduler.now + self._delay(faults), target, function, argument)

    def carry(
        self, source: int, target: int, function: Callable[[Any], None], argument: object
    ) -> None:
        """Deliver other data between hosts, such as snapshot chunks: call `function(argument)`."""
        pair, faults, scheduler = (source, target), self._faults, self._scheduler
        if self._cuts.get(pair) or self._is_lost(faults):
            return
        at = scheduler.now + self._delay(faults) + self._slow.get(pair, 0.0)
        scheduler.at(at, target, function, argument)
        if faults.duplicate and self._draw() < faults.duplicate:
            scheduler.at(at + self._delay(faults), target, function, argument)

    def _send_with_faults(self, source: int, target: int, frame: list[Received]) -> None:
        pair = (source, target)
        faults, marks, scheduler = self._faults, self._marks, self._scheduler
        if self._cuts.get(pair):
            marks["message cut off"] += len(frame)
            return
        slow = self._slow.get(pair, 0.0)
        receive = self._receive[target]
        for received in frame:
            if self._is_lost(faults):
                marks["message lost"] += 1
            else:
                at = scheduler.now + self._delay(faults) + slow
                scheduler.at(at, target, receive, [received])
            if faults.duplicate and self._draw() < faults.duplicate:
                marks["message repeated"] += 1
                at = scheduler.now + self._delay(faults) + slow
                scheduler.at(at, target, receive, [received])

    def _is_lost(self, faults: MessageFaults) -> bool:
        return faults.loss > 0 and self._draw() < faults.loss

    def _delay(self, faults: MessageFaults) -> float:
        draw = self._draw
        delay = DELAY if draw() >= self._jitter else DELAY + JITTER_MAX * draw()
        if faults.spread:
            delay += faults.spread * draw()
        if faults.long_delay and draw() < faults.long_delay:
            self._marks["message long delayed"] += 1
            delay += self._random.choice(LONG_DELAYS) * draw()
        return delay
