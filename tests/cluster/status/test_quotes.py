"""A status quotes stored data only to a client that may read all data."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

import liferaft
from liferaft.admin.monitor import QuoteFreeMonitor
from liferaft.client.node_settings import NodeSettings
from liferaft.cluster.status.events import EventKind, EventLog
from liferaft.cluster.status.problems import ProblemKind, failed_snapshot
from liferaft.cluster.status.quotes import without_quotes
from liferaft.cluster.status.report import NodeEvent, Problem
from liferaft.node.local_cluster import free_addresses
from liferaft.node.runner import serve_node
from liferaft.recipes.queue import JobQueue
from liferaft.rpc.runtime.typed_calls import acall
from liferaft.rpc.server.access import add_token
from tests.admin.reports import leader


def halted(reason: str, advice: str, *, needs_old_code: bool = False) -> Problem:
    kind = ProblemKind.STOPPED_APPLYING
    return kind.of("n1", reason=reason, advice=advice, needs_old_code=needs_old_code)


@pytest.mark.parametrize(
    "problem",
    [
        ProblemKind.MIGRATION_FAILED.of("n1", reason="KeyError: 'SECRET'"),
        ProblemKind.STATE_INVALID.of(reason="items['SECRET'] is a str"),
        ProblemKind.BACKUP_FAILED.of("n1", cause="items['SECRET'] is a str", directory="/backups"),
        failed_snapshot("n1", "items['SECRET'] is a str", is_unstorable=True),
        halted("the migration in entry 5 failed: SECRET", "Correct it."),
    ],
    ids=lambda each: each.kind,
)
def test_a_problem_keeps_its_remedy_but_not_its_quote(problem: Problem) -> None:
    (shown,) = without_quotes(leader(problems=(problem,))).problems

    assert "SECRET" not in repr(shown)
    assert "as an admin" in shown.text + shown.cause
    assert problem.action == shown.action
    assert problem.facts.keys() == shown.facts.keys()


@pytest.mark.parametrize(
    "problem",
    [
        halted("the cluster runs version 1 of Shop", ""),
        halted("entry 5 calls Shop.add", "Start the old code.", needs_old_code=True),
        ProblemKind.VALUES_UNREADABLE.of("n1", data="/data", reason="Permission denied"),
    ],
)
def test_a_reason_that_cannot_quote_data_stays(problem: Problem) -> None:
    assert (problem,) == without_quotes(leader(problems=(problem,))).problems


@pytest.mark.parametrize(
    "kind", ["STATE_INVALID", "SNAPSHOT_FAILED", "FETCH_FAILED", "BACKUP_FAILED"]
)
async def test_an_event_loses_its_quote(kind: str) -> None:
    events: list[Any] = []
    EventLog("n1", [events.append]).note(EventKind[kind], reason="SECRET", index=5, peer="n2")

    (shown,) = without_quotes(leader(events=tuple(events))).events

    assert isinstance(shown, NodeEvent)
    assert "SECRET" not in repr(shown)


class Vault:
    def __init__(self) -> None:
        self.items: dict[str, int] = {}

    def put(self, key: str) -> None:
        self.items[key] = "text"  # type: ignore[assignment]


@pytest.fixture
async def clients(tmp_path: Path) -> AsyncIterator[dict[str, liferaft.Client]]:
    """Run a node with tokens, and yield a client for each role."""
    file = tmp_path / "tokens.json"
    tokens = {role: add_token(file, role, [role]) for role in ("reader", "admin", "peer")}
    (tmp_path / "token").write_text(tokens["peer"])
    (address,) = free_addresses(1)
    settings = NodeSettings(
        id="n1",
        peers=f"n1={address}",
        data=str(tmp_path / "n1"),
        segment_bytes=64 * 1024,
        tokens=str(file),
        token_file=str(tmp_path / "token"),
    )
    stop = asyncio.Event()
    objects = {"Vault": Vault(), "JobQueue": JobQueue()}
    node = asyncio.ensure_future(serve_node(settings, objects, stop=stop, on_listening=print))
    yield {role: liferaft.Client(address, token=tokens[role], timeout=60) for role in tokens}
    stop.set()
    await node


@pytest.mark.slow
async def test_only_admins_and_peers_get_the_quotes(clients: dict[str, liferaft.Client]) -> None:
    vault = await clients["reader"].aconnect(Vault)
    await acall(vault.put, "SECRET")
    await liferaft.aclose(vault)
    await liferaft.AsyncAdmin(clients["admin"]).take_snapshot()

    found = {role: await liferaft.astatus(client) for role, client in clients.items()}
    async with QuoteFreeMonitor(clients["admin"]) as monitor:
        found["dashboard"] = await monitor.wait_leader()

    assert all(ProblemKind.STATE_INVALID.among(each.problems) for each in found.values())
    assert ["admin", "peer"] == [role for role in found if "SECRET" in repr(found[role])]


@pytest.mark.slow
async def test_only_admins_get_stored_tracebacks(clients: dict[str, liferaft.Client]) -> None:
    reader: Any = await clients["reader"].aconnect(JobQueue)
    admin: Any = await clients["admin"].aconnect(JobQueue)
    await acall(reader.put, "q", b"", attempts=1)
    job = await acall(reader.take, "q", 60)
    await acall(reader.fail, job.id, job.token, "KeyError", "SECRET")

    assert "SECRET" == (await acall(admin.job, "q", job.id)).traceback
    assert "role admin" in (await acall(reader.job, "q", job.id)).traceback
    assert "role admin" in (await acall(reader.jobs, "q", "dead"))[0].traceback
    # A reader that watches the same query could get the admin's result.
    assert "role admin" in (await anext(liferaft.watch(admin.job, "q", job.id))).traceback
    await liferaft.aclose(reader)
    await liferaft.aclose(admin)
