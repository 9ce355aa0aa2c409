"""An agent that saves its progress after every call to a language model or a tool."""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import liferaft
from liferaft.recipes import Store

store = Store()


@dataclass
class Message:
    """A question, a reply of the model, or the result of a tool."""

    role: str
    text: str = ""
    calls: list[str] = field(default_factory=list)


def model(messages: list[Message]) -> Iterator[Message]:
    """Stand in for a model: ask for two documents, and then answer. With HANG=1, hang instead."""
    if messages[-1].role == "user":
        yield Message("assistant", calls=["read tea.txt", "read coffee.txt"])
    elif os.environ.get("HANG"):
        yield Message("assistant", "Coffee is")
        time.sleep(3600)
    else:
        size = sum(len(each.text) for each in messages if each.role == "tool")
        for token in ("Tea,", f" say {size:,}", " bytes."):
            time.sleep(0.2)
            yield Message("assistant", token)


def run_tool(call: str, *, idempotency_key: str) -> str:
    """Stand in for a tool: log the call, and return a large document."""
    with Path("tools.log").open("a", encoding="utf-8") as log:
        print(call, idempotency_key, file=log)
    return "text " * 120_000


class Busy(Exception):
    """The previous question has no answer yet."""


class Conversation:
    """One conversation. Each call to the model or a tool is a separate step."""

    def __init__(self) -> None:
        self.messages: liferaft.History[Message] = liferaft.History()
        self.question_ids: set[str] = set()
        self.is_busy = False

    @liferaft.raises(Busy)
    def ask(self, question_id: str, question: str) -> None:
        """Save the question and start the first step. A retry with the same ID does nothing."""
        if question_id in self.question_ids:
            return
        if self.is_busy:
            raise Busy
        self.question_ids.add(question_id)
        self.is_busy = True
        self.messages.append(Message("user", question))
        liferaft.after(0, self._call_model)

    @liferaft.query
    def answer(self) -> str:
        """Wait for the answer to the latest question, whichever client has asked it."""
        if self.is_busy or not self.messages:
            raise liferaft.NotYet
        return self.messages[-1].text

    def _call_model(self) -> None:
        reply = Message("assistant")
        draft_key = f"drafts/{liferaft.key()}/{len(self.messages)}"
        next_put = 0.0
        # The lease deletes the draft when the step ends or its worker dies.
        with store.lease(ttl=5) as lease:
            for chunk in model(self.messages[-50:]):
                reply.text += chunk.text
                reply.calls += chunk.calls
                if chunk.text and time.monotonic() >= next_put:
                    store.put(draft_key, reply.text, lease=lease)
                    next_put = time.monotonic() + 0.1  # at most ten writes per second
        self.messages.append(reply)
        if reply.calls:
            liferaft.after(0, self._call_tool, reply.calls)
        else:
            self.is_busy = False

    def _call_tool(self, calls: list[str]) -> None:
        result = run_tool(calls[0], idempotency_key=liferaft.call_id())
        self.messages.append(Message("tool", result))
        if calls[1:]:
            liferaft.after(0, self._call_tool, calls[1:])
        else:
            liferaft.after(0, self._call_model)
