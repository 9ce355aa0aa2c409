"""etcdctl, Patroni and the API server of Kubernetes, unchanged, on three nodes."""

import asyncio
import itertools
import json
import os
import re
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from addons.etcd.tests.harness import (
    ADDON,
    EtcdCluster,
    connected,
    eventually,
    needs,
    output_of,
    started,
)
from liferaft.cluster.tasks import cancel_and_wait

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture
async def cluster() -> AsyncIterator[EtcdCluster]:
    async with EtcdCluster() as found:
        await found.wait_leader()
        yield found


async def line_with(process: Any, pattern: str) -> str:
    """Return the first group of the next line that matches."""
    async for line in process.stdout:
        if found := re.search(pattern, line.decode()):
            return found[1]
    raise AssertionError(f"the process ended without a line like {pattern}")


@pytest.mark.first_tier
@needs("etcdctl", "apt install etcd-client")
async def test_etcdctl(cluster: EtcdCluster) -> None:
    program = ["etcdctl", f"--endpoints={cluster.fronts['n1']}", "--command-timeout=60s"]
    program += ["--dial-timeout=60s"]

    async def etcdctl(command: str, stdin: str = "") -> str:
        return await output_of(*program, *command.split(), stdin=stdin)

    assert "OK\n" == await etcdctl("put color blue")
    assert "SUCCESS" in await etcdctl("txn", 'value("color") = "blue"\n\nput color red\n\n\n')
    assert "color\nred\n" == await etcdctl("get --prefix col")
    assert "color\nblue\n" == await etcdctl("get color --rev 2")
    async with started(*program, "watch", "color", "--rev=2") as watch:
        assert "1\n" == await etcdctl("del color")
        kinds = [await line_with(watch, "(PUT|DELETE)") for _ in range(3)]
        assert ["PUT", "PUT", "DELETE"] == kinds
    assert "compacted revision 3\n" == await etcdctl("compact 3")

    lease = (await etcdctl("lease grant 600")).split()[1]
    await etcdctl(f"put seat taken --lease {lease}")
    assert "attached keys([seat])" in await etcdctl(f"lease timetolive --keys {lease}")
    assert "TTL(600)" in await etcdctl(f"lease keep-alive --once {lease}")
    assert lease in await etcdctl("lease list")
    await etcdctl(f"lease revoke {lease}")
    assert "" == await etcdctl("get seat")

    async with started(*program, "lock", "deploy") as first:
        await line_with(first, "(deploy/)")
        second = asyncio.create_task(etcdctl("lock deploy echo done"))

        async def is_waiting() -> bool:
            return 2 == len((await etcdctl("get --prefix --keys-only deploy/")).split())

        await eventually(is_waiting)
        assert not second.done()
    assert "done\n" == await second
    async with (
        started(*program, "elect", "web", "ann") as candidate,
        started(*program, "elect", "--listen", "web") as observer,
    ):
        assert ["ann"] * 2 == [await line_with(each, "(ann)") for each in (candidate, observer)]

    async with httpx.AsyncClient(
        base_url=f"http://{cluster.fronts['n2']}/v3", trust_env=False
    ) as http:
        held = (await http.post("lock/lock", json={"name": "bWl4ZWQ="}, timeout=60)).json()
        waiter = asyncio.create_task(etcdctl("lock mixed echo done"))
        async with connected(cluster.fronts["n1"]) as client:
            await client.wait_keys(b"mixed/", 2)
        assert not waiter.done()
        await http.post("lock/unlock", json={"key": held["key"]}, timeout=60)
        assert "done\n" == await waiter

    assert "Finished defragmenting" in await etcdctl("defrag")
    assert 3 == (await etcdctl("endpoint health --cluster")).count("is healthy")
    assert 1 == (await etcdctl("endpoint status --cluster")).count(", true, ")
    members = await etcdctl("member list")
    assert all(f"{name}, " in members and at in members for name, at in cluster.fronts.items())
    assert "" == await etcdctl("alarm list")
    with pytest.raises(AssertionError, match="`liferaft member`"):
        await etcdctl("member remove 1")


@pytest.mark.skipif(
    not list(Path("/usr/lib/postgresql").glob("*/bin/initdb")),
    reason="PostgreSQL is missing: apt install postgresql",
)
async def test_patroni_keeps_its_primary_without_the_leader_and_fails_over(
    cluster: EtcdCluster,
) -> None:
    # PostgreSQL refuses root. The other user must still be able to read this checkout.
    unprivileged = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
    unprivileged += ["--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
    command = [sys.executable, "-B", f"{ADDON}/examples/patroni/start.py"]
    environment = {"PATH": os.environ["PATH"], "PYTHONDONTWRITEBYTECODE": "1"}
    prefix = unprivileged if os.geteuid() == 0 else []
    async with (
        started(*prefix, *command, f"--endpoints={cluster.endpoints}", env=environment) as example,
        httpx.AsyncClient(trust_env=False, timeout=60) as http,
    ):
        pids = {name: int(await line_with(example, r"process (\d+)")) for name in ("pg1", "pg2")}
        directory = Path(await line_with(example, "are in (.*)"))
        rest = {
            name: json.loads((directory / f"{name}.yaml").read_text())["restapi"]["listen"]
            for name in pids
        }

        async def having(role: str) -> list[str]:
            found = []
            for name, address in rest.items():
                try:
                    found += [name] * (await http.get(f"http://{address}/{role}")).is_success
                except httpx.TransportError:
                    continue  # It starts, or has ended.
            return found

        def log(name: str) -> str:
            return (directory / f"{name}.log").read_text()

        await eventually(lambda: having("replica"))
        (primary,), (replica,) = await having("primary"), await having("replica")

        async def renews_its_lock() -> None:
            before = log(primary).count("the leader with the lock")

            async def has_renewed() -> bool:
                return log(primary).count("the leader with the lock") > before + 1

            await eventually(has_renewed)

        await cluster.disturb_leader("kill", renews_its_lock)
        assert [primary] == await having("primary")
        assert "demot" not in log(primary).lower()

        async def has_failed_over() -> bool:
            return [replica] == await having("primary")

        os.kill(pids[primary], signal.SIGTERM)
        await eventually(has_failed_over)


def config_map(name: str) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}


DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "boats.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Cluster",
        "names": {"plural": "boats", "kind": "Boat"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object"}},
            }
        ],
    },
}


@needs("kube-apiserver", "conda-forge has kubernetes-server and kubernetes-client")
async def test_kubernetes_loses_no_write_and_no_event_when_leaders_fail(
    cluster: EtcdCluster, tmp_path: Path
) -> None:
    command = [sys.executable, f"{ADDON}/examples/kubernetes/start.py"]
    async with started(*command, f"--endpoints={cluster.endpoints}") as example:
        settings = Path(await line_with(example, "KUBECONFIG=(.*)"))
        program = ["kubectl", f"--kubeconfig={settings}", f"--cache-dir={tmp_path}"]

        async def kubectl(command: str, stdin: object = None) -> str:
            return await output_of(*program, *command.split(), stdin=json.dumps(stdin))

        await kubectl("apply -f -", DEFINITION)
        await kubectl("wait --for=condition=established --timeout=60s crd/boats.example.com")
        boat = {"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": "ark"}}
        await kubectl("apply -f -", boat)
        assert "boat.example.com/ark\n" == await kubectl("get boats -o name")

        config = json.loads(await kubectl("config view --raw -o json"))
        url = f"{config['clusters'][0]['cluster']['server']}/api/v1/namespaces/default/configmaps"
        headers = {"Authorization": f"Bearer {config['users'][0]['user']['token']}"}
        acknowledged: list[str] = []
        failures: list[str] = []

        async def write(pattern: str) -> None:
            options: dict[str, Any] = {"verify": False, "trust_env": False, "timeout": 60}
            async with httpx.AsyncClient(headers=headers, **options) as http:
                for name in map(pattern.format, itertools.count()):
                    response = await http.post(url, json=config_map(name))
                    acknowledged.extend([name] * response.is_success)
                    failures.extend([response.text] * response.is_error)

        async def writes_continue() -> None:
            before = len(acknowledged)

            async def has_written() -> bool:
                return len(acknowledged) > before + 20

            await eventually(has_written)

        writers = [asyncio.create_task(write(f"w{n}-{{}}")) for n in range(4)]
        for node in cluster.nodes:
            await writes_continue()
            assert 0 == await cluster.stop_node(node)
            await cluster.start(node)
            await cluster.wait_leader()
        await writes_continue()
        for each in writers:
            await cancel_and_wait(each)
        assert [] == failures, "a rolling restart has failed a request"
        earlier_count = len(acknowledged)
        acknowledged.clear()

        await kubectl("apply -f -", config_map("first"))
        async with started(*program, "get", "configmaps", "--watch", "-o", "name") as watch:
            await line_with(watch, "/(first)")
            writing = asyncio.create_task(write("map-{:05}"))
            for fault in ("kill", "pause", "cut"):
                await writes_continue()
                await cluster.disturb_leader(fault, writes_continue)
            await writes_continue()
            writing.cancel()
            await asyncio.wait([writing])
            await kubectl("apply -f -", config_map("zz-last"))
            watched = []
            while (name := await line_with(watch, "/(.*)")) != "zz-last":
                watched += [name] * name.startswith("map-")
        # kubectl asks for only five pages per second, and the example compacts a revision after
        # 10 s, which ends the listing. So use few pages, however many maps were written.
        page_size = (earlier_count + len(watched)) // 3
        names = await kubectl(f"get configmaps --chunk-size={page_size} -o name")
        listed = re.findall(r"map-\d+", names)

    # A write that failed, or the cancelled one, may have been executed at any later time.
    assert acknowledged == [name for name in watched if name in set(acknowledged)]
    assert len(watched) == len(set(watched))
    assert set(watched) <= set(listed) <= {*watched, f"map-{int(max(watched)[4:]) + 1:05}"}
