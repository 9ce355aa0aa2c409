"""A client of the shared to-do list. Without a command it is interactive.

    python client.py 127.0.0.1:7400                     # asks for commands
    python client.py 127.0.0.1:7400 add buy milk        # one command
    python client.py 127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403 list

The list may be on one server or on a cluster; only the address differs.
"""

import argparse
import contextlib
import getpass
import time
from collections.abc import Sequence

import liferaft
from liferaft.recipes.todo import Item, NoSuchItem, Todo

COMMANDS = "add TEXT, done NUMBER, list, watch, quit"
WATCH_INTERVAL = 0.5


def show(items: Sequence[Item]) -> None:
    """Print the list."""
    for item in items:
        mark = f"[x] {item.id} {item.text} (done by {item.done_by})"
        print(mark if item.done_by else f"[ ] {item.id} {item.text}", flush=True)
    print(f"{len(items)} items, {sum(bool(item.done_by) for item in items)} done", flush=True)


def watch(todo: Todo) -> None:
    """Print the list whenever it has changed, until Ctrl-C."""
    shown: list[Item] | None = None
    with contextlib.suppress(KeyboardInterrupt):
        while True:
            items = todo.items()
            if items != shown:
                show(items)
                shown = items
            time.sleep(WATCH_INTERVAL)


def execute(todo: Todo, words: Sequence[str]) -> None:
    """Execute one command; raises `ValueError` if it is unknown."""
    match words:
        case ["add", _, *_]:
            item = todo.add(" ".join(words[1:]), by=getpass.getuser())
            print(f"added item {item.id}: {item.text}", flush=True)
        case ["done", number] if number.isdecimal():
            item = todo.complete(int(number), by=getpass.getuser())
            print(f"item {item.id} is done: {item.text}", flush=True)
        case ["list"]:
            show(todo.items())
        case ["watch"]:
            watch(todo)
        case _:
            raise ValueError(f"{' '.join(words)!r} is not a command; use one of: {COMMANDS}")


def interact(todo: Todo) -> None:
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
    try:
        todo = liferaft.connect(Todo, address, name="Todo")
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
