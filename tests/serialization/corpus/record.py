"""Adds the results to a new file of the corpus: `python -m tests.serialization.corpus.record NAME`.

Write the lines of the types and values first, and add a `Recording` to `recording.py`. The results
come from the code of its commit, which is taken from git. A file is recorded once. For a new type
or feature level, add a new file, and its digest to `test_replay_corpus.py`.
"""

import sys
import tempfile
from pathlib import Path

from tests.releases.installations import install_release
from tests.serialization.corpus.recording import FIRST, LATER, REAL_MODELS, observed_by

RECORDINGS = (FIRST, REAL_MODELS, LATER)
"""The oldest first. A later file may repeat an input, and then gets only its further results."""


def record(recording):
    cases = recording.read()
    if any(results for case in cases.values() for results in case.values()):
        sys.exit(f"{recording.path} has results, which must never be recorded again")
    with tempfile.TemporaryDirectory() as directory:
        release = install_release(recording.release, Path(directory))
        observed = observed_by(release.start, cases, recording.level)
    if crashes := [(key, case[""]) for key, case in observed.items() if "crash" in case[""]]:
        sys.exit(f"nothing was recorded, because cases such as these crash: {crashes[:10]}")
    for earlier in RECORDINGS[: RECORDINGS.index(recording)]:
        for annotation, case in earlier.read().items():
            for value, results in case.items():
                leave_out(results, observed.get(annotation, {}).get(value, {}), recording.level)

    lines = []
    for line in recording.path.read_text(encoding="utf-8").splitlines():
        lines.append(line)
        kind, _, source = line.partition(" ")
        if kind == "type":
            case = observed[source]
            lines += lines_of(case[""])
        elif kind == "value":
            lines += lines_of(case[source])
    recording.path.write_text("\n".join(lines) + "\n", encoding="utf-8", newline="\n")


def leave_out(earlier, results, level):
    """Remove the subjects that an earlier file has from the `results` of one input."""
    for subject, old in earlier.items():
        if (new := results.pop(subject, old)) != old:
            # The later code has changed a replay. The test then demands each result at its level.
            results[f"{subject} from level {level}"] = new


def lines_of(results):
    subjects = {}
    for subject, result in results.items():
        subjects.setdefault(result, []).append(subject)
    return [f"  {', '.join(each)}: {result}" for result, each in subjects.items()]


if __name__ == "__main__":
    record({each.name: each for each in RECORDINGS}[sys.argv[1]])
