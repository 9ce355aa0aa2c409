"""Random requests go to a real etcd and to liferaft. The guide of the API lists the differences."""

import asyncio
import os
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import httpx
import pytest

from addons.etcd.tests.harness import Client, needs, real_etcd
from liferaft_etcd.messages import Message, pb, to_json
from tests.cli.harness import DEADLINE

pytestmark = [pytest.mark.slow, pytest.mark.processes, needs("etcd", "apt install etcd-server")]

REQUESTS = int(os.environ.get("ETCD_REQUESTS", "800"))

# Go sorts up to 12 elements stably, so etcd's order of equal elements is defined.
KEYS = (b"\0", b"a", b"a\0", b"a/1", b"a/2", b"b", b"c", b"d", b"\xff")
PATHS = {
    "KV/Range": "kv/range",
    "KV/Put": "kv/put",
    "KV/DeleteRange": "kv/deleterange",
    "KV/Txn": "kv/txn",
    "KV/Compact": "kv/compaction",
    "Lease/LeaseGrant": "lease/grant",
    "Lease/LeaseRevoke": "lease/revoke",
    "Lease/LeaseTimeToLive": "lease/timetolive",
    "Lease/LeaseLeases": "lease/leases",
}


class Requests:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.revision = 1

    def sometimes(self, chance: float, **fields: Any) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if self.random.random() < chance}

    def key(self) -> bytes:
        return self.random.choice(KEYS) if self.random.random() < 0.99 else b""

    def keys(self) -> dict[str, Any]:
        return {"key": self.key(), **self.sometimes(0.5, range_end=self.key())}

    def some_revision(self) -> int:
        return self.revision + self.random.randint(-12, 2)

    def range(self) -> Message:
        bounds = ("min_mod", "max_mod", "min_create", "max_create")
        options = self.sometimes(
            0.25,
            limit=self.random.randint(-1, 3),
            revision=self.some_revision(),
            sort_order=self.random.randrange(3),
            sort_target=self.random.randrange(5),
            keys_only=True,
            serializable=True,
        )
        filters = {f"{each}_revision": self.some_revision() for each in bounds}
        return pb.RangeRequest(
            **self.keys(), **options, **self.sometimes(0.07, count_only=True, **filters)
        )

    def put(self) -> Message:
        options = self.sometimes(0.05, ignore_value=True, ignore_lease=True)
        options |= self.sometimes(0.15, lease=self.lease()) | self.sometimes(0.5, prev_kv=True)
        return pb.PutRequest(key=self.key(), value=self.value(), **options)

    def value(self) -> bytes:
        return self.random.choice([b"", b"x", b"y"])

    def lease(self) -> int:
        return self.random.choice([1, 2, -3])

    def delete(self) -> Message:
        return pb.DeleteRangeRequest(**self.keys(), **self.sometimes(0.5, prev_kv=True))

    def compare(self) -> Message:
        operands = {
            "version": self.random.randrange(3),
            "create_revision": self.random.choice([0, self.some_revision()]),
            "mod_revision": self.some_revision(),
            "value": self.value(),
            "lease": self.random.randrange(3),
        }
        target = self.random.randrange(5)
        operand = dict([list(operands.items())[target]])
        return pb.Compare(result=self.random.randrange(4), target=target, **self.keys(), **operand)

    def txn(self, depth: int = 0) -> Message:
        def step() -> Message:
            match self.random.randrange(7 if depth < 2 else 6):
                case 0 | 1:
                    return pb.RequestOp(request_range=self.range())
                case 2 | 3 | 4:
                    return pb.RequestOp(request_put=self.put())
                case 5:
                    return pb.RequestOp(request_delete_range=self.delete())
            return pb.RequestOp(request_txn=self.txn(depth + 1))

        compare, success, failure = (range(self.random.randrange(n)) for n in (3, 4, 3))
        return pb.TxnRequest(
            compare=[self.compare() for _ in compare],
            success=[step() for _ in success],
            failure=[step() for _ in failure],
        )

    def next(self) -> tuple[str, Message]:
        choices = [
            (25, "KV/Range", self.range()),
            (25, "KV/Put", self.put()),
            (4, "KV/DeleteRange", self.delete()),
            (35, "KV/Txn", self.txn()),
            (1, "KV/Compact", pb.CompactionRequest(revision=max(1, self.some_revision()))),
            (4, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=self.lease(), TTL=9000)),
            (2, "Lease/LeaseRevoke", pb.LeaseID(ID=self.lease())),
            (3, "Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=self.lease(), keys=True)),
            (1, "Lease/LeaseLeases", pb.Empty()),
        ]
        return self.random.choices(choices, [each[0] for each in choices])[0][1:]


def comparable(value: Any) -> Any:
    """Drop the ids and the term, round the rest of a lease, and sort what has no order."""
    if isinstance(value, list):
        return [comparable(each) for each in value]
    if not isinstance(value, dict):
        return value
    kept = {name: comparable(each) for name, each in value.items()}
    for name in ("cluster_id", "member_id", "raft_term"):
        kept.pop(name, None)
    if "grantedTTL" in kept:
        kept["TTL"] = round(int(kept["TTL"]), -3)
    return kept | {name: sorted(kept[name], key=str) for name in ("keys", "leases") if name in kept}


async def over_grpc(client: Client, method: str, request: Message) -> Any:
    answer = await client.answer(method, request)
    return answer if isinstance(answer, tuple) else comparable(to_json(answer))


async def received(stream: Any) -> Any:
    """Return the next response. Another build of etcd may omit one, which must fail the test."""
    async with asyncio.timeout(DEADLINE):
        return await stream.recv_message()


async def events_until(stream: Any, revision: int) -> list[Any]:
    events: list[Any] = []
    while not events or events[-1].kv.mod_revision < revision:
        events += (await received(stream)).events
    return events


@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_random_requests_get_the_answers_of_etcd(
    client: Client, tmp_path: Path, protocol: str
) -> None:
    requests, kinds = Requests(len(protocol) + REQUESTS), Counter[str]()
    watchers = {"key": b"\0", "range_end": b"\0"}
    async with (
        real_etcd(tmp_path) as etcd,
        httpx.AsyncClient(timeout=60, trust_env=False) as http,
        etcd.watching(watchers) as theirs,
        client.watching(watchers) as ours,
    ):

        async def over_json(server: Client, method: str, request: Message) -> Any:
            url = f"http://{server.address}/v3/{PATHS[method]}"
            response = await http.post(url, json=to_json(request))
            body = comparable(response.json())
            # Debian builds etcd with an old grpc-gateway, which has 412 for FailedPrecondition.
            is_outdated = server is etcd and response.status_code == 412
            # The grpc-gateway of Debian 13 does not repeat the message under the key `error`.
            if not response.is_success and server is etcd:
                body.setdefault("error", body["message"])
            status = 400 if is_outdated else response.status_code
            return body if response.is_success else (status, body)

        ask = over_grpc if protocol == "grpc" else over_json
        assert all([(await received(each)).created for each in (theirs, ours)])
        for _ in range(REQUESTS):
            method, request = requests.next()
            if method == "KV/Txn" and has_known_difference(request):
                continue
            expected, found = await ask(etcd, method, request), await ask(client, method, request)
            if isinstance(expected, tuple):
                kinds[str(expected)] += 1
                if method == "KV/Txn" and isinstance(found, tuple) and expected != found:
                    kinds["another of several errors"] += 1
                    continue
            else:
                requests.revision = int(expected["header"]["revision"])
            assert expected == found, f"{method}: {request}"

        last = await etcd.put(b"a")
        assert last == await client.put(b"a")
        assert await events_until(theirs, last) == await events_until(ours, last)
    assert len(kinds) >= 8, kinds
    assert kinds["another of several errors"] < REQUESTS / 50, kinds
    assert requests.revision > REQUESTS / 5


def has_known_difference(request: Message) -> bool:
    """Whether a branch puts a key that one of its deletes covers, in a way that etcd overlooks."""

    def steps(branch: Any) -> Any:
        for step in branch:
            yield step
            yield from steps([*step.request_txn.success, *step.request_txn.failure])

    for branch in (request.success, request.failure):
        puts = [each.request_put.key for each in steps(branch) if each.HasField("request_put")]
        deletes = [each.request_delete_range for each in steps(branch)]
        is_nested = any(each.HasField("request_txn") for each in branch)
        for delete in deletes:
            if puts and delete.key and (delete.range_end == b"\0" or is_nested):
                return True
    return False


async def test_watchers_get_the_responses_of_etcd(client: Client, tmp_path: Path) -> None:
    everything = {"key": b"a", "range_end": b"z"}

    async def responses(server: Client) -> list[Any]:
        found = []
        for key in (b"a", b"b", b"a", b"c"):
            await server.put(key, key * 2)
        await server.call("KV/DeleteRange", pb.DeleteRangeRequest(**everything))
        await server.call("KV/Compact", pb.CompactionRequest(revision=3, physical=True))
        async with server.watching() as stream:
            script: list[tuple[int, Any]] = [
                (2, {"create_request": {**everything, "start_revision": 4, "prev_kv": True}}),
                (2, {"create_request": {"key": b"a", "start_revision": 3, "filters": [0]}}),
                (2, {"create_request": {**everything, "start_revision": 3, "filters": [1]}}),
                (1, {"create_request": {"key": b"x", "watch_id": 3}}),
                (1, {"create_request": {"key": b"x", "watch_id": 3}}),
                (1, {"create_request": {"key": b"z", "range_end": b"a"}}),
                (2, {"create_request": {"key": b"a", "start_revision": 2}}),
                (0, {"cancel_request": {"watch_id": 99}}),
                (1, {"cancel_request": {"watch_id": 1}}),
            ]
            for count, request in script:
                await stream.send_message(pb.WatchRequest(**request))
                found += [comparable(to_json(await received(stream))) for _ in range(count)]
        # etcd 3.5 reports progress only if each watcher of the stream has seen its first revision.
        async with server.watching({"key": b"x"}) as stream:
            await received(stream)
            await server.put(b"x")
            await received(stream)
            await stream.send_message(pb.WatchRequest(progress_request={}))
            found.append(comparable(to_json(await received(stream))))
        return found

    async with real_etcd(tmp_path) as etcd:
        assert await responses(etcd) == await responses(client)
