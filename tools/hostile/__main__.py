"""Attack a server of liferaft and measure the effect on normal clients.

The exit status is 0 if, in each attack, all calls of normal clients succeeded, these clients kept
half of their throughput (except in a flood of handshakes or of valid calls), a new client got in,
the log got at most 20 lines a second, and the server's memory grew by less than 100 MiB (292 MiB
for length-bombs, because a server may buffer four incomplete frames). Otherwise it is 1.
"""

import argparse
import asyncio
import sys
from collections.abc import Sequence

import msgspec

from liferaft.node.child import watch_stdin
from liferaft.rpc.runtime.stub import wait_log
from liferaft.rpc.transport.tls import Tls
from liferaft.system.event_loops import new_event_loop
from tools.hostile.attacks import ATTACKS, Target
from tools.hostile.measure import Outcome, attack, measure, serve, table


def main(arguments: Sequence[str]) -> int:
    """Measure, or run as the server or the attackers, which the measurement starts."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        if arguments[:1] == ["host"]:
            files = arguments[1:]
            return runner.run(_serve(Tls(*files) if files else None))
        if arguments[:1] == ["attack"]:
            target = msgspec.json.decode(arguments[2], type=Target)
            return runner.run(_attack(arguments[1], target))
        return runner.run(_measure_all(_options(arguments)))


def _options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tools.hostile", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of each attack")
    parser.add_argument(
        "--attack",
        action="append",
        choices=list(ATTACKS),
        help="run only this attack; can be repeated",
    )
    parser.add_argument("--tls", action="store_true", help="use TLS, except in attacks on nodes")
    parser.add_argument("--json", action="store_true", help="print the result as one JSON object")
    return parser.parse_args(arguments)


async def _measure_all(options: argparse.Namespace) -> int:
    outcomes: list[Outcome] = []
    for name in options.attack or ATTACKS:
        outcomes.append(await measure(name, options.seconds, has_tls=options.tls))
        if not options.json:
            _print(table(outcomes[-1:]))
    if options.json:
        rows = [
            {
                **msgspec.to_builtins(outcome),
                "kept": outcome.kept,
                "is_withstood": outcome.is_withstood,
            }
            for outcome in outcomes
        ]
        _print(msgspec.json.encode({"outcomes": rows}).decode())
    return int(not all(outcome.is_withstood for outcome in outcomes))


async def _serve(tls: Tls | None) -> int:
    ended = _stdin_ended()
    address = asyncio.get_running_loop().create_future()
    serving = asyncio.ensure_future(serve(ended, address, tls))
    _print(await address)
    await serving
    return 0


async def _attack(name: str, target: Target) -> int:
    _print(str(await attack(name, target, _stdin_ended(), lambda: _print("begun"))))
    return 0


def _stdin_ended() -> asyncio.Event:
    """Return an event that is set when the parent process exits or closes our standard input."""
    ended = asyncio.Event()
    watch_stdin(ended)
    return ended


def _print(text: str) -> None:
    print(text, flush=True)


if __name__ == "__main__":
    wait_log.disabled = True  # The faults are deliberate.
    sys.exit(main(sys.argv[1:]))
