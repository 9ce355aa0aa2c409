"""Write the histories that tools/check/README.md measures.

Usage: python -m tests.tools.check.sizes DIRECTORY
"""

import sys
from collections.abc import Sequence
from pathlib import Path

import msgspec

from tests.tools.check.test_limits import one_key, ten_keys, with_a_stale_read
from tools.check.history import Operation


def write_history(path: Path, operations: Sequence[Operation]) -> None:
    """Write the operations as JSON lines."""
    events: list[tuple[float, dict[str, object]]] = []
    process = 0
    names: dict[int | str, int] = {}
    for operation in operations:
        # As in Jepsen, a process makes no further calls after one that did not return.
        name = names.setdefault(operation.process, process)
        process = max(process, name + 1)
        if operation.returned_at is None:
            del names[operation.process]
        line = {"process": name, "f": operation.function, "key": operation.key}
        asked = {**line, "type": "invoke", "value": operation.argument}
        events.append((operation.invoked_at, asked))
        if operation.returned_at is not None:
            told = {**line, "type": "ok", "value": operation.result}
            events.append((operation.returned_at, told))
    events.sort(key=lambda event: event[0])
    encode = msgspec.json.Encoder().encode
    path.write_bytes(b"".join(encode(event) + b"\n" for _, event in events))


def main(directory: Path) -> None:
    """Write all histories."""
    directory.mkdir(parents=True, exist_ok=True)
    write_history(directory / "ten-keys.ndjson", ten_keys())
    write_history(directory / "ten-keys-stale.ndjson", with_a_stale_read(ten_keys()))
    write_history(directory / "one-key.ndjson", one_key(clients=10))
    write_history(directory / "thirty-clients.ndjson", one_key(clients=30))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
