"""A client of the shared to-do list. Without a command it is interactive.

    python client.py 127.0.0.1:7400                     # asks for commands
    python client.py 127.0.0.1:7400 add buy milk        # one command
    python client.py 127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403 list

The list may be on one server or on a cluster; only the address differs.
"""

import argparse
import contextlib
import time
from collections.abc import Sequence

from network import BadNetwork
from todo import Item, NoSuchItem, TodoList

import liferaft

COMMANDS = "add TEXT, done NUMBER, list, watch, quit"
WATCH_INTERVAL = 0.5


def show(items: Sequence[Item]) -> None:
    """Print the list."""
    for item in items:
        mark = "x" if item.is_done else " "
        print(f"[{mark}] {item.number} {item.text}", flush=True)
    done = sum(item.is_done for item in items)
    print(f"{done} of {len(items)} done", flush=True)


def watch(todo: TodoList) -> None:
    """Print the list whenever it has changed, until Ctrl-C."""
    shown: list[Item] | None = None
    with contextlib.suppress(KeyboardInterrupt):
        while True:
            items = todo.items()
            if items != shown:
                show(items)
                shown = items
            time.sleep(WATCH_INTERVAL)


def execute(todo: TodoList, words: Sequence[str]) -> None:
    """Execute one command; raises `ValueError` if it is unknown."""
    match words:
        case ["add", _, *_]:
            item = todo.add(" ".join(words[1:]))
            print(f"added item {item.number}: {item.text}", flush=True)
        case ["done", number] if number.isdecimal():
            item = todo.complete(int(number))
            print(f"item {item.number} is done: {item.text}", flush=True)
        case ["list"]:
            show(todo.items())
        case ["watch"]:
            watch(todo)
        case _:
            raise ValueError(f"{' '.join(words)!r} is not a command; use one of: {COMMANDS}")


def interact(todo: TodoList) -> None:
    """Execute the commands that the user types, until quit or the end of the input."""
    print(COMMANDS)
    while True:
        try:
            words = input("todo> ").split()
        except EOFError:
            return
        if words == ["quit"]:
            return
        try:
            if words:
                execute(todo, words)
        except (liferaft.LiferaftError, NoSuchItem, ValueError) as error:
            print(error)


def main() -> None:
    """Connect, and execute the command in the arguments or prompt for commands."""
    parser = argparse.ArgumentParser(description="Use a shared to-do list.")
    parser.add_argument("address", help="the server, or the nodes separated by commas")
    parser.add_argument("command", nargs=argparse.REMAINDER, help=f"one of: {COMMANDS}")
    options = parser.parse_args()
    address, words = options.address, options.command
    creator = liferaft.CallerStubCreator(TodoList, network=BadNetwork(), timeout=30)
    try:
        todo = creator.connect(address)
        try:
            if words:
                execute(todo, words)
            else:
                interact(todo)
        finally:
            liferaft.close(todo)
    except (liferaft.LiferaftError, NoSuchItem, ValueError) as error:
        raise SystemExit(f"client.py: {error}") from None
    except KeyboardInterrupt:
        raise SystemExit(130) from None


if __name__ == "__main__":
    main()
