"""The commands of a blocking stub on a line to a cluster's leader.

A command runs exactly once because it has a number of the session, which every node recognizes. But
only the event loop may change the session, because Ctrl-C can interrupt a thread anywhere. So while
the main connection has no call, the loop lends the session's next numbers to one line. Before it
uses the session again, it ends the `Loan`, and adopts a command that has no reply yet. From then on
that command is an ordinary call, which the main connection repeats with the same number.
"""

from time import monotonic
from typing import Final

import msgspec

from liferaft.rpc.client.thread_calls import ThreadCall, ThreadLine
from liferaft.rpc.protocol.session import OutgoingSession
from liferaft.rpc.runtime.driver import CallDriver, Waiter
from liferaft.rpc.wire import frames as wire
from liferaft.system.clocks import suspended_seconds


class _Command(msgspec.Struct, frozen=True):
    """A command that may have been sent, with the readings of both clocks at that time."""

    call: ThreadCall
    frame: bytes
    sent_at: float
    suspended: float


class Loan:
    """Lets the thread that has the line use the session's next numbers, until the loop ends it.

    Thread and loop share no lock, because an interrupt could leave it held. Two rules replace it:

    1. The thread announces a command, and sends it only if the loan has still not ended. The loop
       ends the loan, and only then reads the announcement. So it misses no command that was sent.
    2. Both remove the command from `_unanswered` in one step, and only the first can succeed. So
       the command gets its outcome either from the thread or from the loop.
    """

    def __init__(self, session: OutgoingSession[Waiter]) -> None:
        self._session = session
        self._last_number = session.next_number - 1
        self._unanswered: Final[dict[int, _Command]] = {}
        self._is_ended = False

    def exchange(self, line: ThreadLine, call: ThreadCall) -> wire.Reply | None:
        """Make a command, and return its reply; or None if the loop must make or finish it."""
        line.number = self._last_number
        number = line.number + 1
        frame = line.next_frame(call.request, None, acked_below=number)
        if frame is None:
            return None
        now = monotonic()
        self._unanswered[number] = _Command(call, frame, now, suspended_seconds())
        self._last_number = number
        if self._is_ended:
            return None
        answer = line.send_and_wait(call.request, frame, now)
        # A failure may be a refusal, or the end of the session. The loop knows what follows.
        if type(answer) is wire.Reply and self._unanswered.pop(number, None) is not None:
            return answer
        # A node answers only a command's last copy, and would count this one as open for ever.
        line.is_broken |= answer is None
        call.line_answer = answer
        return None

    def end(self, driver: CallDriver) -> None:
        """Return the numbers to the session, and adopt an unanswered command; on the event loop."""
        self._is_ended = True
        number = self._last_number
        command = self._unanswered.pop(number, None)
        if command is None:
            self._session.skip_to(number + 1)
            return
        self._session.skip_to(number)
        call = command.call
        call.driver = driver
        age = monotonic() - command.sent_at
        call.pending = driver.adopt(call.request, call, command.frame, age, command.suspended)
