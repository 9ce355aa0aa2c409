"""The files of the corpus: what released code did with annotations and values.

A line that begins with `type` or `value` is an input: a Python expression with the names of
`classes.py`. The indented lines below it are the results, each after the subjects that share it:

    type list[float]
      signature: echo(value: list[float]) -> list[float]
    value [1]
      call, mail: b'\\x91\\x01' -> [1.0]

A value's result has its bytes, and then what these decode to. Its subjects are:

    call            a command's result, which is then read as an argument in the log
    timer           the argument of a timer of a replicated object
    mail            the argument of an actor's message, or a job
    state, actor    an attribute of a replicated object, or of an actor
    job             a job that was added as JSON
    compared        the bytes by which replicas compare the value

A value in `Sent(...)` is only decoded. A long result ends with "#" and the digest of the whole.
Only the refusals of a call and of a timer have their text, because these become replicated state.

A result holds from feature level 1 on, unless a later subject says "from level". An empty
description of a type, such as its defaults, has no line.

The corpus has no limit or check that applies only to a new value, and no JSON of the gateway,
because no replay meets these.
"""

import json
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pydantic
from packaging.version import Version

from tests.support.running import running

HERE = Path(__file__).parent
OBSERVER = HERE / "observe.py"

NEEDS_NEW_PYDANTIC = "# needs pydantic 2.14"
"""Ends a type whose results are other ones with an older pydantic."""

ADVICE = """\
A replay would change: the present code treats these values or types otherwise than released code.
After an upgrade, a node could load another state or halt, and replicas could differ.

Do not record the corpus again, and do not edit it. Instead:
- If you did not mean to change this, correct your edit.
- To refuse more, refuse only a new value, where the leader admits a command (see `admission`).
- To encode, accept or word something otherwise, add a `Correction` with a new feature level, and
  keep the old behavior below that level. Old bytes must still decode to the same value.
- If you have only renamed something, and the result is a crash, change corpus/adapter.py.
- If you have upgraded a dependency, users who upgrade it meet the same change.
"""


class Recording(NamedTuple):
    """One file. `release` is a version or a commit, and `level` its feature level."""

    name: str
    release: str
    level: int

    @property
    def path(self):
        return HERE / f"{self.name}.txt"

    def read(self):
        """Return the results by type, value and subject. Those of the type have the value ""."""
        cases = {}
        for line in self.path.read_text(encoding="utf-8").splitlines():
            kind, _, source = line.partition(" ")
            if kind == "type":
                assert source not in cases, f"{source} occurs twice"
                results = {}
                case = cases[source] = {"": results}
            elif kind == "value":
                results = case[source] = {}
            elif line.startswith("  "):
                subjects, _, result = line[2:].partition(": ")
                results.update(dict.fromkeys(subjects.split(", "), result))
        return cases


FIRST = Recording("0.2.0", "0.2.0", 4)
LATER = Recording("level-6", "faa87c3b6977e21007d3f8e01cefd43dc247311f", 6)
REAL_MODELS = Recording("0.2.0-real-models", "0.2.0", 4)


def expected_of(*recordings):
    """Return the results of several files together, as far as the installed pydantic has them."""
    is_old = Version(pydantic.VERSION) < Version("2.14")
    cases = {}
    for recording in recordings:
        for annotation, case in recording.read().items():
            if not (is_old and annotation.endswith(NEEDS_NEW_PYDANTIC)):
                for value, results in case.items():
                    earlier = cases.setdefault(annotation, {}).setdefault(value, {})
                    assert earlier.keys().isdisjoint(results), "a result cannot be replaced"
                    earlier.update(results)
    return cases


def present_code(*arguments):
    """Start Python with the packages of this process, which may include an older pydantic."""
    return running(sys.executable, *arguments, stdin=subprocess.PIPE)


def observed_by(start, cases, level, program=(OBSERVER,)):
    """Return the results for the inputs of `cases`, up to a feature level. `start` runs Python."""
    inputs = {annotation: list(filter(None, case)) for annotation, case in cases.items()}
    with start(*program) as process:
        output, _ = process.communicate(json.dumps([inputs, level]))
    assert 0 == process.returncode, "if you have renamed something, change corpus/adapter.py"
    return json.loads(output)


def differences(expected, observed):
    """Return a paragraph for each result that differs, the shortest first."""
    found = []
    for annotation, case in expected.items():
        if crash := observed[annotation][""].get("crash"):
            found.append(f"type {annotation}\n  crashed: {crash}")
            continue
        for value, old in case.items():
            new = observed[annotation][value]
            place = f"type {annotation}\nvalue {value}" if value else f"type {annotation}"
            found += [
                f"{place}\n  {subject}\n    was: {old.get(subject)}\n    now: {new.get(subject)}"
                for subject in old | new
                if old.get(subject) != new.get(subject)
            ]
    return sorted(found, key=len)


def failure_text(found):
    shown = "\n\n".join(found[:8])
    return f"{ADVICE}\n{len(found)} results differ. The shortest are:\n\n{shown}"
