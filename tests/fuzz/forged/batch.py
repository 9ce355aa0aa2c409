"""A batch of forged inputs, and the child process that checks it within limits."""

import multiprocessing
import resource
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from random import Random
from typing import Any, NamedTuple, Protocol, TypeAlias

from tests.fuzz.target import Broken

MIB = 1024 * 1024
GROWTH_BYTES_MAX = 32 * MIB
"""By how much one step may raise the peak memory. All inputs are smaller than 100 KB."""

ADDRESS_BYTES_MAX = 512 * MIB
"""The address space that a child may add. It stops a huge allocation before it is filled."""

HANG_SECONDS = 20
"""The CPU time after which an input counts as hanging. It normally needs a few milliseconds."""

FINDINGS_MAX = 3
"""A batch ends after this many findings, because further ones mostly have the same cause."""

Step: TypeAlias = tuple[str, Callable[[], object]]
"""The name of a check, and a function that raises if the check fails."""


class Batch(Protocol):
    """The inputs and checks for one annotation, or for one class of exceptions."""

    name: str

    def inputs(self, chance: Random) -> Iterable[bytes]: ...

    def decode(self, data: bytes) -> Sequence[Any]:
        """Return the accepted value as the only item, or nothing if the receiver refuses it."""

    def steps(self, value: Any, data: bytes) -> Iterable[Step]: ...

    def limit_for(self, step: str, value: Any) -> str | None:
        """Return the reason why we accept this failure of a step, or None if it is a fault."""


class Finding(NamedTuple):
    step: str
    problem: str
    data: bytes


class Report(NamedTuple):
    accepted: int
    findings: list[Finding]
    limits: Counter[str]
    """How often each accepted limit was met, by its reason."""


def check_size(text: str | bytes, data: bytes) -> None:
    """Raise `Broken` unless an output is in proportion to its input."""
    if len(text) > 20_000 + 200 * len(data):
        raise Broken(f"{len(data)} bytes of input give {len(text)} characters of output")


def run(batch: Batch, inputs: Sequence[bytes]) -> Report:
    """Check the inputs in a child process, so that a crash is a finding too."""
    context = multiprocessing.get_context("fork")
    position = context.RawValue("i")
    step = context.RawArray("c", 64)
    receiver, sender = context.Pipe(duplex=False)
    child = context.Process(target=_Child(batch, position, step).run, args=(inputs, sender))
    child.start()
    sender.close()
    with receiver:
        try:
            report: Report = receiver.recv()
        except EOFError:
            child.join()
            finding = Finding(step.value.decode(), _end_of(child.exitcode), inputs[position.value])
            return Report(0, [finding], Counter())
    child.join()
    return report


def _end_of(status: int | None) -> str:
    if status == -signal.SIGPROF:
        return "it hangs"
    name = signal.Signals(-status).name if status and status < 0 else f"the status {status}"
    return f"the process ends with {name}"


class _Child:
    """Runs the checks. `position` and `step` are shared memory, which outlasts a crash."""

    def __init__(self, batch: Batch, position: Any, step: Any) -> None:
        self._batch = batch
        self._position = position
        self._step = step
        self._accepted = 0
        self._limits = Counter[str]()

    def run(self, inputs: Sequence[bytes], sender: Connection) -> None:
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[0])
        address_bytes = pages * resource.getpagesize() + ADDRESS_BYTES_MAX
        resource.setrlimit(resource.RLIMIT_AS, (address_bytes, address_bytes))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        sys.setrecursionlimit(1000)  # The parent needs more, to build the deep trees.
        findings: list[Finding] = []
        for position, data in enumerate(inputs):
            self._position.value = position
            signal.setitimer(signal.ITIMER_PROF, HANG_SECONDS)
            try:
                self._check(data)
            except BaseException as error:  # noqa: BLE001 - also the panic of a Rust library
                problem = f"{type(error).__name__}: {error}"[:600]
                findings.append(Finding(self._step.value.decode(), problem, data))
            if len(findings) == FINDINGS_MAX:
                break
        sender.send(Report(self._accepted, findings, self._limits))

    def _check(self, data: bytes) -> None:
        for value in self._attempt("decode", lambda: self._batch.decode(data)):
            self._accepted += 1
            for name, function in self._batch.steps(value, data):
                try:
                    self._attempt(name, function)
                except MemoryError:
                    raise
                except Exception:
                    if (reason := self._batch.limit_for(name, value)) is None:
                        raise
                    self._limits[reason] += 1

    def _attempt(self, name: str, function: Callable[[], Any]) -> Any:
        self._step.value = name.encode()
        before = _peak_bytes()
        result = function()
        if (growth_bytes := _peak_bytes() - before) > GROWTH_BYTES_MAX:
            raise MemoryError(f"it takes {growth_bytes // MIB} MiB")
        return result


def _peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
