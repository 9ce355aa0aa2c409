"""A linearizability checker for any system. Only its command line imports liferaft.

To check a system, record what its clients do with `HistoryRecorder`, read the file with
`read_history`, and pass the operations and a `Model` to `check`. `python -m tools.check` does
the last two steps. `MODELS` has its built-in models by name.

    history           Operation, UNKNOWN, HistoryError
    recorder          writes a history while it happens
    reading, edn      reads histories in JSON lines, EDN or Jepsen's format
    model, models     the base class of models, and the built-in models
    values            comparable and hashable values for states
    linearizability   check: splits the history by object, and limits time and memory
    problem           the history of one object in the form that the search needs
    expansion         the rules of the search; start here to understand the algorithm
    search            the strategies of the search
    explanation       describes a violation
    page              the result as an HTML page
"""

from tools.check.explanation import Violation
from tools.check.history import UNKNOWN, HistoryError, Operation
from tools.check.linearizability import Outcome, Verdict, check
from tools.check.model import Model, ModelError, Trait
from tools.check.models import MODELS
from tools.check.reading import read_history
from tools.check.recorder import HistoryRecorder

__all__ = [
    "MODELS",
    "UNKNOWN",
    "HistoryError",
    "HistoryRecorder",
    "Model",
    "ModelError",
    "Operation",
    "Outcome",
    "Trait",
    "Verdict",
    "Violation",
    "check",
    "read_history",
]
