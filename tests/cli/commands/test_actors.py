"""Actors in the commands and in the HTTP gateway, and on a secure cluster."""

import json
import shlex
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, aclosing, closing
from pathlib import Path
from typing import Any

import httpx
import pytest
from msgspec.structs import replace
from openapi_spec_validator import validate

import liferaft
from liferaft.actors.mail import Failed
from liferaft.actors.status import ActorsStatus, FailedCall, RunningMethod
from liferaft.actors.store import ActorStore
from liferaft.cli import main
from liferaft.cli.commands.actors import status_text
from liferaft.http import Gateway
from liferaft.recipes.quota import Quota
from tests.actors.store_bench import Bench, Hand
from tests.cli.harness import DEADLINE
from tests.cli.provisioned import Provisioned
from tests.cli.recipes import LIFERAFT, Up, line_of
from tests.docs.pages import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.processes]

Command = Callable[..., str]

IMPATIENT = """
from liferaft.actors.store import ActorStore, failed
failed.ATTEMPTS_MAX = 1
"""


class Cart:
    def __init__(self) -> None:
        self.items: dict[str, int] = {}
        self.places: dict[tuple[int, int], bytes] = {(1, 2): b"\xff"}

    @liferaft.raises(ValueError)
    def add(self, item: str, count: int = 1) -> int:
        if count < 0:
            raise ValueError("negative")
        self.items[item] = self.items.get(item, 0) + count
        liferaft.after(3600, self.fail, "expired")
        return self.items[item]

    def fail(self, text: str) -> None:
        raise RuntimeError(text)

    def spoil(self) -> None:
        vars(self)["items"] = object()

    def inflate(self) -> None:
        self.items["x" * 2**21] = 1

    @liferaft.query
    async def name(self, key: str = "") -> str:
        return liferaft.key() + key


class Diary:
    def __init__(self) -> None:
        self.draft = ""
        self.days: liferaft.History[str] = liferaft.History(["a", "b"])

    def write(self, text: str) -> None:
        self.draft = text
        self.days.append(text)
        self.days.drop_before(1)
        liferaft.after(3600, self.write, text)


class Counter(Cart):
    """It has the name of a recipe."""


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    shared = Up(tmp_path_factory.mktemp("up"))
    (shared.directory / "impatient.py").write_text(IMPATIENT)
    with (
        shared.cluster("impatient:ActorStore", "--recipes"),
        liferaft.Worker([Cart, Counter, Diary], cluster=shared.address),
    ):
        with closing(liferaft.Actors(Cart, cluster=shared.address)) as carts:
            assert wait_until(lambda: bool(carts.status().workers))
        yield shared


@pytest.fixture
def command(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Command:
    monkeypatch.setenv("LIFERAFT_TIMEOUT", str(DEADLINE))

    def run(line: str, status: int = 0) -> str:
        found, output = main.run(shlex.split(line)), capsys.readouterr()
        assert status == found, output
        return (output.out or output.err).strip()

    return run


@pytest.fixture
def run(up: Up, command: Command, monkeypatch: pytest.MonkeyPatch) -> Command:
    monkeypatch.setenv("LIFERAFT_ADDRESS", up.address)
    return command


def test_call_takes_the_key_of_an_actor_and_leaves_other_keys_to_the_method(run: Command) -> None:
    assert "2" == run("call Cart.add --key user:1 milk 2")
    assert "5" == run("call Cart.add milk --count 3 --key=user:1")
    assert '"ab"' == run("call Cart.name --key a --key b")
    assert "1" == run("call Counter.add --key user:1 milk")
    assert "null" == run("""call KeyValue.get --key '"YQ=="'""")


@pytest.mark.parametrize(
    ("line", "status", "text"),
    [
        ("call Cart.add milk", 5, "add --key KEY"),
        ("call Kart.add --key a milk", 5, "no worker runs Kart"),
        ("call Cart.ad --key a", 2, "did you mean add?"),
        ("call Cart.add --key '' milk", 2, "key of an actor"),
        ("call Cart.add --key a milk -1", 1, "ValueError: negative"),
        ("call Cart.spoil --key a", 1, "items"),
        ("actors send Cart a add", 2, "item"),
        ("actors send Cart a name", 2, "is a query"),
        ("actors keys ''", 2, "empty"),
        ("actors drop Cart", 2, "--all"),
        ("actors retry Cart 1 --all", 2, "--all"),
        ("actors dead Cart 0", 1, "no dead letter 0"),
        ("worker", 2, "name a class"),
    ],
)
def test_a_mistake_is_explained(run: Command, line: str, status: int, text: str) -> None:
    assert text in run(line, status)


def test_actors_are_listed_in_pages_shown_and_deleted(run: Command) -> None:
    for key in ("page-c", "page-a", "page-b", "pagf"):
        run(f"call Cart.add --key {key} tea")

    assert "page-a\npage-b" == run("actors keys Cart --prefix page- --limit 2")
    last = json.loads(run("actors keys Cart --prefix page- --after page-b --json"))
    assert "page-c" == last["key"]
    shown = run("actors show Cart page-a")
    assert "items = {'tea': 1}" in shown
    assert "fail(text='expired')" in shown
    attributes = json.loads(run("actors show Cart page-a --json"))["attributes"]
    assert {"items": {"tea": 1}, "places": {"(1, 2)": "/w=="}} == attributes
    run("actors delete Cart page-a")
    run("actors delete Cart page-a", 1)
    assert "null" == run("actors show Cart page-a --json", 1)


def test_show_has_the_end_of_a_history_and_cuts_long_values_only_in_text(run: Command) -> None:
    text = "x" * 20_000
    run(f"call Diary.write --key a {text}")
    shown = run("actors show Diary a")
    attributes = json.loads(run("actors show Diary a --json"))["attributes"]

    assert "days = History of length 3, dropped before 1\n  [1] 'b'\n  [2] 'xxx" in shown
    assert shown.endswith("x... (20,002 characters; --json prints all)")
    assert len(shown) < 2000
    days = {"length": 3, "first_index": 1, "last_items": ["b", text], "error": None}
    assert {"draft": text, "days": days} == attributes


def test_a_message_with_an_idempotency_key_is_added_once(run: Command) -> None:
    line = "actors send Cart once add tea --count 2 --idempotency-key k --json"

    assert ['{"added":true}', '{"added":false}'] == [run(line), run(line)]
    assert "2" == run("call Cart.add --key once tea 0")


def test_a_class_that_no_worker_has_described_can_be_managed(run: Command) -> None:
    with closing(liferaft.Actors(Cart, name="Orphan")) as orphans:
        liferaft.send(orphans["a"].add, "tea")

    assert "warning: no worker runs Orphan" in run("actors status")
    assert "warning: no worker runs Orphan" in run("status")
    assert "Orphan" not in run("actors status Cart")
    assert "a" == run("actors keys Orphan")
    assert 1 == json.loads(run("actors show Orphan a --json"))["mails"]
    run("actors delete Orphan", 2)
    assert "a worker runs Cart" in run("actors delete Cart --all", 2)
    assert "waiting calls and messages: 1" in " ".join(run("actors delete Orphan --all").split())
    assert "Orphan" not in run("actors status")


def test_the_status_has_the_last_failed_call_of_a_class() -> None:
    failure = FailedCall("ann", "pay", 0, "KeyError: 'tax'", "")
    status = ActorsStatus([replace(Bench().stats, last_failure=failure)], [], [], [], [])
    text = status_text(status, Quota(100), Quota(100))

    assert "A ann pay KeyError: 'tax'" in " ".join(text.split())


def test_the_status_warns_of_a_stuck_method() -> None:
    running = [
        RunningMethod("Cart", "ann", "pay", "w1", 90),
        RunningMethod("Cart", "bo", "add", "w2", 1),
    ]
    status = ActorsStatus([replace(Bench().stats, name="Cart")], [], running, [], [])
    tables, warning = status_text(status, Quota(100), Quota(100)).split("warning: ")

    assert "1.0 s Cart bo add w2" in " ".join(tables.split())
    assert warning.startswith("Cart['ann'].pay has run for 90 s on w1")


def test_dead_letters_are_listed_retried_and_dropped(run: Command) -> None:
    def letters() -> dict[str, int]:
        return {each["key"]: each["id"] for each in json.loads(run("actors dead Cart --json"))}

    for key in "xyz":
        run(f"actors send Cart {key} fail broken")
    assert wait_until(lambda: 3 == len(letters()))
    first = letters()

    assert "liferaft actors dead Cart" in run("actors status")
    assert 3 == run("actors dead Cart").count("RuntimeError: broken")
    assert "raise RuntimeError(text)" in run(f"actors dead Cart {first['x']}")
    run(f"actors drop Cart {first['x']}")
    run(f"actors retry Cart {first['x']}", 1)
    run("actors drop Cart 0", 1)
    assert "2" == run("actors retry Cart --all --json")
    assert wait_until(lambda: {"y", "z"} == set(letters()))
    assert "dead letters dropped: 2" == run("actors drop Cart --all")


def test_keys_have_sizes_in_a_terminal_and_the_largest_can_be_listed(
    run: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    run("call Cart.add --key size-a tea")
    run(f"call Cart.add --key size-b {'x' * 50_000}")
    run("call Cart.add --key size-b tea")
    run(f"call Cart.add --key size-c {'x' * 900}")
    run("call Cart.add --key size-c tea")

    def rows(options: str) -> list[list[str]]:
        output = run(f"actors keys Cart --prefix size- {options}")
        return [line.split() for line in output.splitlines()]

    assert [["size-a"], ["size-b"], ["size-c"]] == rows("")
    assert ["KEY", "size-b", "size-c"] == [row[2] for row in rows("--largest --limit 2")]
    assert "size-c" == rows("--by memory")[1][2]
    assert rows("--largest")[1][1].startswith("50,")
    with_sizes = rows("--sizes")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert with_sizes == rows("")


def test_the_quota_of_actors_can_be_changed(run: Command) -> None:
    with ExitStack() as stack:
        stack.callback(run, "quota ActorStore 256MiB")
        run("quota ActorStore 0")

        refusal = run("call Cart.add --key a tea", 5)
        assert "liferaft quota ActorStore" in refusal
        assert "liferaft actors keys CLASS --largest" in refusal
        status = json.loads(run("status --json"))
        assert ("healthy", []) == (status["health"], status["problems"])
        assert "quota_full" in [each["kind"] for each in status["warnings"]]
        assert f"\nwarnings: {len(status['warnings'])}, see below\n" in run("status")


def test_the_disk_quota_is_shown_and_changed_beside_that_for_memory(run: Command) -> None:
    assert "8,192.0 MiB" in run("quota")
    assert "has no disk quota" in run("quota KeyValue 1GiB --disk", 2)
    with ExitStack() as stack:
        stack.callback(run, "quota ActorStore 8GiB --disk")
        changed = json.loads(run("quota ActorStore 0 --disk --json"))["ActorStore"]

        assert (2**28, 0) == (changed["limit_bytes"], changed["disk"]["limit_bytes"])
        assert "liferaft quota ActorStore SIZE --disk" in run("status")
        assert "the disk quota of ActorStore is full" in run("actors status")
        refusal = run(f"call Cart.add --key full {'x' * 2000}", 5)
        assert "liferaft actors keys CLASS --largest" in refusal
        assert "--largest --by disk" in run("status")


def test_the_log_names_a_large_actor_once_and_the_status_while_it_is_large(
    run: Command, caplog: pytest.LogCaptureFixture
) -> None:
    with closing(liferaft.Actors(Cart)) as carts:
        for item in ("tea", "x" * 900_000, "milk"):
            carts["big"].add(item)

    assert 1 == caplog.text.count("Cart['big'].add has brought its actor near the size limit")
    assert "Cart['big'] is near its size limit, at 85 %" in run("status")
    assert "bytes Cart big" in " ".join(run("actors status").split())
    run("actors delete Cart big")
    assert "size limit" not in run("status")


# The HTTP gateway.


@pytest.fixture
async def web(up: Up) -> AsyncIterator[httpx.AsyncClient]:
    gateway, carts = Gateway(), liferaft.Actors(Cart, cluster=up.address)
    gateway.host_actors(carts)
    transport = httpx.ASGITransport(gateway)
    async with (
        aclosing(carts),
        httpx.AsyncClient(transport=transport, base_url="http://localhost") as client,
    ):
        yield client


def test_the_gateway_serves_only_the_named_classes(up: Up) -> None:
    with up.start(*LIFERAFT, "http", "--actors=Counter", "--listen=127.0.0.1:0") as process:
        url = line_of(process).split()[-1]
        with httpx.Client(base_url=url, trust_env=False, timeout=DEADLINE) as client:
            assert "a/b ü" == client.post("/Counter/a%2Fb ü/name").json()
            assert 404 == client.post("/Cart/a/name").status_code
            assert 404 == client.post("/ActorStore/status").status_code


async def test_the_openapi_document_has_the_key(web: httpx.AsyncClient) -> None:
    document = (await web.get("/openapi.json")).json()

    validate(document)
    assert "202" in document["paths"]["/Cart/{key}/add"]["post"]["responses"]


@pytest.mark.parametrize(
    ("path", "body", "headers", "status", "text"),
    [
        ("/Cart//add", {"item": "a"}, {}, 422, "key of an actor"),
        ("/Cart/%FF/add", {"item": "a"}, {}, 422, "not valid UTF-8"),
        ("/Cart/a/add", {"item": "a"}, {"Idempotency-Key": "k" * 16}, 422, "respond-async"),
        (
            "/Cart/a/add",
            {"item": "a"},
            {"Idempotency-Key": "k", "Prefer": "respond-async"},
            422,
            "16",
        ),
        ("/Cart/a/add%0A", {"item": "a"}, {}, 404, "line end"),
        ("/Cart/a/add", {"item": "a", "count": -1}, {}, 409, "negative"),
        ("/Cart/a/spoil", {}, {}, 500, "is unchanged"),
        ("/Cart/a/inflate", {}, {}, 507, "limit"),
    ],
)
async def test_the_http_status_of_an_error(
    web: httpx.AsyncClient, *, path: str, body: Any, headers: dict[str, str], status: int, text: str
) -> None:
    response = await web.post(path, json=body, headers=headers)

    assert status == response.status_code, response.text
    assert text in response.json()["detail"]
    assert "Retry-After" not in response.headers


async def test_each_actor_has_its_own_idempotency_keys(web: httpx.AsyncClient) -> None:
    headers = {"Prefer": "wait=1, respond-async", "Idempotency-Key": "k" * 16}
    for key, count in (("p", 1), ("p", 1), ("q", 1), ("q", 10)):
        body = {"item": "tea", "count": count}
        assert 202 == (await web.post(f"/Cart/{key}/add", json=body, headers=headers)).status_code

    body = {"item": "tea", "count": 0}
    assert [1, 11] == [(await web.post(f"/Cart/{key}/add", json=body)).json() for key in "pq"]


# A secure cluster.


def test_only_the_role_worker_takes_turns_and_a_backup_keeps_the_actors(
    tmp_path: Path, command: Command
) -> None:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack, ("n1",), options=("--worker=w1",))
        client, worker, admin, node = (
            f"--config={cluster.config(each)}" for each in ("client", "w1", "admin", "n1")
        )
        tokens = cluster.directory / "n1" / "tokens.json"
        token = command(f"certs token --file={tokens} --name=w2 --role=worker")
        cluster.start_all()
        carts = stack.enter_context(closing(liferaft.Actors(Cart, cluster=cluster.client())))

        with pytest.raises(liferaft.PermissionDenied, match="liferaft init --worker"):
            liferaft.Worker([Cart], cluster=cluster.client()).run()
        with liferaft.Worker([Cart], cluster=cluster.client("w1")):
            assert 1 == carts["ann"].add("tea")
            assert "2" == command(f"call Cart.add --key ann tea {worker}")
        other_client = cluster.client()
        for reads in ("linearizable", "stale"):
            store = other_client.stub_creator(ActorStore, reads=reads).connect(other_client.address)
            stack.callback(liferaft.close, store)
            with pytest.raises(liferaft.PermissionDenied):
                store.offers(1, 0, ())
            with pytest.raises(liferaft.PermissionDenied):
                store.relay(1, [])
        command(f"actors send Cart ann add tea 10 {client}")
        command(f"snapshot save {tmp_path}/backup {admin}")
        command(f"actors delete Cart ann {client}")
        carts.close()
        cluster.kill("n1")
        command(f"snapshot restore {tmp_path}/backup --replace {node}")
        cluster.start_all()

        with liferaft.Worker(
            [Cart], cluster=liferaft.Client(config=cluster.config("client"), token=token)
        ):
            assert 13 == carts["ann"].add("tea")


def test_only_the_role_admin_changes_a_quota(tmp_path: Path, command: Command) -> None:
    with ExitStack() as stack:
        cluster = Provisioned(tmp_path, stack, ("n1",))
        client, admin = (f"--config={cluster.config(each)}" for each in ("client", "admin"))
        cluster.start_all()
        recipes = json.loads(command(f"quota --json {client}"))

        assert "ActorStore" in recipes
        for recipe in recipes:
            assert "needs the role admin" in command(f"quota {recipe} 1GiB {client}", 5)
            assert "1,024.0 MiB" in command(f"quota {recipe} 1GiB {admin}")
        assert "needs the role admin" in command(f"quota ActorStore 1GiB --disk {client}", 5)


def test_the_status_counts_the_failing_mails_that_it_does_not_list() -> None:
    bench = Bench()
    worker = Hand(bench)
    for key in range(20):
        worker.run(str(key), outcome=Failed)
    assert " more;" not in status_text(bench.store.status(), Quota(100), Quota(100))

    for key in range(20, 23):
        worker.run(str(key), outcome=Failed)
    assert "\nand 3 more;" in status_text(bench.store.status(), Quota(100), Quota(100))


@pytest.mark.parametrize(("length", "shown"), [(80, 80 * "x"), (81, 77 * "x" + "...")])
def test_the_status_shortens_long_errors(length: int, shown: str) -> None:
    bench = Bench()
    Hand(bench).run(outcome=Failed, error=length * "x")

    assert shown in status_text(bench.store.status(), Quota(100), Quota(100)).split()
