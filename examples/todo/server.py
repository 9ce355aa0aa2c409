"""Serves one to-do list to all clients: `python server.py 127.0.0.1:7400`."""

import argparse
import signal

from todo import TodoList

from liferaft import AddressError, CalleeStub


def main() -> None:
    """Serve the list until Ctrl-C or SIGTERM."""
    parser = argparse.ArgumentParser(description="Serve a shared to-do list.")
    parser.add_argument("address", help="where to listen, such as 127.0.0.1:7400")
    options = parser.parse_args()

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM works like Ctrl-C.
    try:
        with CalleeStub(TodoList(), TodoList, options.address) as server:
            print(f"the list is served at {server.address}", flush=True)
            server.wait()
    except KeyboardInterrupt:
        pass  # The `with` block has stopped the server.
    except AddressError as error:
        raise SystemExit(f"server.py: {error}") from None


if __name__ == "__main__":
    main()
