"""Removes the texts that can quote stored data from the status of a node.

An invalid state or a failed migration is explained with a key, a value or the text of an error,
which the operator needs for the repair. But every client may read the status, even one that lacks
the roles of the class. Only kinds and facts are read here, so the dashboard can also clean the
status of an older node.
"""

from typing import Final, TypeVar

from msgspec.structs import replace

from liferaft.cluster.status.problems import ProblemKind
from liferaft.cluster.status.report import NodeEvent, NodeStatus, Problem

_ReportT = TypeVar("_ReportT", Problem, NodeEvent)

_HIDDEN: Final = "the reason can quote data, so read the log, or run `liferaft status` as an admin"

_REASONS: Final = {
    "migration_failed": f"the migration has failed; {_HIDDEN}",
    "stopped_applying": f"it cannot apply an entry; {_HIDDEN}",
    "state_invalid": f"the state of an object is invalid; {_HIDDEN}",
    "snapshot_failed": _HIDDEN,
    "fetch_failed": _HIDDEN,
    "backup_failed": _HIDDEN,
}
"""The kinds of problems and events that can quote data, each with the substitute for its reason."""


def without_quotes(status: NodeStatus) -> NodeStatus:
    """Return a status that quotes no stored key or value, and no error of a hosted class."""
    return replace(
        status,
        problems=tuple(map(_problem_without_quotes, status.problems)),
        events=tuple(map(_without_reason, status.events)),
    )


def _problem_without_quotes(problem: Problem) -> Problem:
    facts = problem.facts
    # A node that only waits for other code names classes and versions, as in each rolling upgrade.
    if ProblemKind.STOPPED_APPLYING.among([problem]) and (
        facts["needs_old_code"] or not facts["advice"]
    ):
        return problem
    if problem.cause and problem.kind in _REASONS:
        problem = replace(problem, cause=_HIDDEN)
    return _without_reason(problem)


def _without_reason(report: _ReportT) -> _ReportT:
    reason = report.facts.get("reason")
    if not reason or report.kind not in _REASONS:
        return report
    substitute = _REASONS[report.kind]
    text = report.text.replace(str(reason), substitute)
    return replace(report, text=text, facts=report.facts | {"reason": substitute})
