"""Serves a to-do list to all clients; options make the network lose and delay messages.

python server.py                       # a good network
python server.py --loss 0.3            # loses 30 % of the messages in both directions
"""

import argparse
import contextlib
import signal

import liferaft
from liferaft import Leak, LeakyNetwork, SystemNetwork
from liferaft.recipes.todo import Todo, TodoList


def main() -> None:
    """Serve the list until Ctrl-C or SIGTERM."""
    parser = argparse.ArgumentParser(description="Serve a shared to-do list.")
    parser.add_argument("--address", default="127.0.0.1:7400")
    parser.add_argument("--loss", type=float, default=0.0, help="frames lost, 0 to 1")
    parser.add_argument("--duplicate", type=float, default=0.0, help="frames repeated, 0 to 1")
    parser.add_argument("--delay", type=float, default=0.0, help="longest delay in seconds")
    parser.add_argument("--seed", type=int, default=1, help="random seed")
    options = parser.parse_args()

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM works like Ctrl-C
    leak = Leak(loss=options.loss, duplicate=options.duplicate, delay_max=options.delay)
    network = LeakyNetwork(SystemNetwork(), seed=options.seed, outgoing=leak, incoming=leak)
    try:
        with liferaft.serve(TodoList(), Todo, options.address, network=network) as server:
            print(f"the list is served at {server.address}; Ctrl-C stops it", flush=True)
            with contextlib.suppress(KeyboardInterrupt):
                server.wait()
            print(f"{server.calls_served} calls were served")
    except liferaft.AddressError as error:
        raise SystemExit(f"server.py: {error}") from None


if __name__ == "__main__":
    main()
