"""Several processes add items to one list at the same time, and the result is checked.

    python many_clients.py 127.0.0.1:7400 --clients 4 --items 10

Every item must be in the list exactly once, and be done, although messages are lost or repeated.
"""

import argparse
import multiprocessing
import secrets
from collections import Counter

from network import BadNetwork
from todo import TodoList

import liferaft

creator = liferaft.CallerStubCreator(TodoList, network=BadNetwork(), timeout=30)


def fill(address: str, texts: list[str]) -> None:
    """Add an item for each text, and complete it. Each client process runs this."""
    todo = creator.connect(address)
    try:
        for text in texts:
            item = todo.add(text)
            todo.complete(item.number)
    finally:
        liferaft.close(todo)


def fill_and_check(address: str, clients: int, items: int) -> None:
    """Run the clients, and exit with an error unless each item is there once, and done."""
    run = secrets.token_hex(4)  # Other runs of this program may use the same list.
    texts_of_clients = [
        [f"item {item} of client {client} in run {run}" for item in range(1, items + 1)]
        for client in range(1, clients + 1)
    ]
    todo = creator.connect(address)
    try:
        with multiprocessing.get_context("spawn").Pool(clients) as pool:
            pool.starmap(fill, [(address, texts) for texts in texts_of_clients])
        found = todo.items()
    finally:
        liferaft.close(todo)

    counts = Counter(item.text for item in found)
    done = {item.text for item in found if item.is_done}
    wanted = [text for texts in texts_of_clients for text in texts]
    wrong = [text for text in wanted if counts[text] != 1 or text not in done]
    if wrong:
        raise SystemExit(f"many_clients.py: missing, repeated or not done: {', '.join(wrong)}")
    print(f"all {len(wanted)} new items are there exactly once, and done")


def main() -> None:
    """Read the options, and run the clients."""
    parser = argparse.ArgumentParser(description="Fill a shared to-do list from several processes.")
    parser.add_argument("address", help="the server, or the nodes separated by commas")
    parser.add_argument("--clients", type=int, default=4, help="number of processes")
    parser.add_argument("--items", type=int, default=10, help="how many items each client adds")
    options = parser.parse_args()
    try:
        fill_and_check(options.address, options.clients, options.items)
    except liferaft.LiferaftError as error:
        raise SystemExit(f"many_clients.py: {error}") from None


if __name__ == "__main__":
    main()
