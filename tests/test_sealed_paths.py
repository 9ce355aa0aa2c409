"""Each kind of sealed base on each path of a value, and the errors without the decorator."""

import json
from functools import partial

import httpx
import pytest

import liferaft
from liferaft.http import Gateway
from liferaft.levels import EVERYDAY_LEVEL
from liferaft.recipes import Jobs
from liferaft.replicated.hosted_object import host_objects
from liferaft.replicated.versions import fingerprint
from liferaft.serialization.records.sealed import members_of_sealed
from liferaft.testing import LocalActors, ManualClock, SimulatedCluster
from tests.cli.harness import run
from tests.support.modules import module_of  # noqa: F401 - a fixture

pytestmark = pytest.mark.slow

BASES = {
    "dataclass": ("@dataclass\nclass Rule: ...", "@dataclass"),
    "attrs": ("@attrs.define\nclass Rule: ...", "@attrs.define"),
    "abstract": (
        "class Rule(ABC):\n    @abstractmethod\n    def cost(self) -> int: ...",
        "@dataclass",
    ),
    "model": ("class Rule(pydantic.BaseModel): ...", ""),
}

SOURCE = """
from abc import ABC, abstractmethod
from dataclasses import dataclass
import attrs, liferaft, pydantic

{sealed}
{base}

{record}
class Flat(Rule):
    cents: int
    def cost(self) -> int:
        return self.cents

{record}
class Sum(Rule):
    parts: list[Rule]
    def cost(self) -> int:
        return sum(each.cost() for each in self.parts)

TREE = Sum(parts=[Flat(cents=1), Sum(parts=[Flat(cents=2)])])

class Prices:
    def echo(self, rule: Rule) -> Rule:
        return rule

class Ledger:
    def __init__(self) -> None:
        self.rules: list[Rule] = []

    def add(self, rule: Rule) -> int:
        liferaft.after(60, self._again, rule)
        self.rules.append(rule)
        return rule.cost()

    def _again(self, rule: Rule) -> None:
        self.rules.append(rule)

    @liferaft.query
    def all(self) -> list[Rule]:
        return self.rules
"""

OTHER_USES = """
class Shop:
    def __init__(self) -> None:
        self.rules: list[Rule] = []

class Timed:
    def start(self) -> None:
        liferaft.after(1, self._apply, TREE)

    def _apply(self, rule: Rule) -> None: ...
"""

FLAT = {"type": "Flat", "value": {"cents": 1}}
SUM = {"type": "Sum", "value": {"parts": [FLAT]}}


def source_of(kind, sealed="@liferaft.sealed"):
    base, record = BASES[kind]
    return SOURCE.format(sealed=sealed, base=base, record=record)


@pytest.fixture(params=BASES)
def shop(request, module_of):  # noqa: F811
    return module_of(source_of(request.param))


def test_a_served_object_and_the_command_line(shop):
    with liferaft.serve(shop.Prices(), "127.0.0.1:0") as server:
        with liferaft.connect(shop.Prices, server.address) as prices:
            assert prices.echo(shop.TREE) == shop.TREE
        called = run("call", server.address, "Prices.echo", json.dumps(SUM))

    assert json.loads(called.stdout or "null") == SUM, called.stderr


def test_a_replicated_object_and_its_timer_across_a_restart(shop):
    with SimulatedCluster(shop.Ledger, size=1) as cluster:
        ledger = cluster.stub(shop.Ledger)
        assert cluster.run(ledger.add(shop.TREE)) == 3
        cluster.run(cluster.restart("n1"))
        cluster.sleep(70)

        assert cluster.run(ledger.all()) == [shop.TREE, shop.TREE]


def test_an_actor_its_mail_and_its_timer(shop):
    with LocalActors(shop.Ledger) as world:
        ledger = liferaft.Actors(shop.Ledger)["a"]
        liferaft.send(ledger.add, shop.TREE)
        world.advance(70)

        assert ledger.all() == [shop.TREE, shop.TREE]


def test_a_job(shop):
    done = []
    with LocalActors() as world:
        jobs = Jobs("rules", shop.Rule)
        world.work(jobs, lambda task: done.append(task.value))
        jobs.put(shop.TREE)

    assert done == [shop.TREE]


async def test_the_gateway_and_its_document(shop):
    gateway = Gateway()
    gateway.host(shop.Prices(), shop.Prices)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(gateway)) as web:
        post = partial(web.post, "http://localhost/Prices/echo")
        good = await post(json={"rule": SUM})
        bad = await post(json={"rule": {"type": "Flat", "value": {"cents": "x"}}})

    assert good.json() == SUM
    assert [each["loc"] for each in bad.json()["errors"]] == [["rule", "value", "cents"]]
    schemas = gateway.openapi()["components"]["schemas"]
    assert {"Flat", "Sum"} <= schemas["Sum"]["properties"]["parts"]["items"]["discriminator"][
        "mapping"
    ].keys()


STORED_ONLY = """
import dataclasses, liferaft

@liferaft.sealed
class Rule: ...

@dataclasses.dataclass
class Old(Rule):
    def cost(self) -> int:
        return 1

class Shop:
    def __init__(self) -> None:
        self.rules: list[Rule] = []
"""


def test_the_fingerprint_covers_a_subclass_that_no_code_names(module_of):  # noqa: F811
    shop = module_of(STORED_ONLY)

    assert shop.Old in fingerprint.walk_of(shop.Shop).definitions


def test_a_subclass_below_the_first_use_is_refused_at_the_start(module_of):  # noqa: F811
    late = "@dataclass\nclass Late(Rule): ...\n"
    shop = module_of(f"{source_of('dataclass')}ledgers = liferaft.Actors(Ledger)\n{late}")

    with pytest.raises(liferaft.LiferaftError, match="Late is defined too late"):
        LocalActors(shop.Ledger)


def test_a_subclass_that_the_module_imports_is_no_member(module_of):  # noqa: F811
    shop = module_of(STORED_ONLY)
    other = module_of(f"import {shop.__name__} as shop\nclass New(shop.Old): ...")
    shop.New = other.New

    assert [shop.Old] == members_of_sealed(shop.Rule)


def test_the_search_for_members_loads_no_lazy_object(module_of):  # noqa: F811
    lazy = "class Lazy:\n    __class__ = property(lambda _: 1 / 0)\nsettings = Lazy()"
    shop = module_of(STORED_ONLY + lazy)

    assert [shop.Old] == members_of_sealed(shop.Rule)


@pytest.mark.parametrize("kind", ["dataclass", "abstract"])
@pytest.mark.parametrize("level", [EVERYDAY_LEVEL - 1, EVERYDAY_LEVEL])
def test_an_old_command_gets_the_old_text_of_a_refusal(kind, level, module_of):  # noqa: F811
    shop = module_of(source_of(kind, sealed="") + OTHER_USES)
    clock = ManualClock(shop.Timed())
    clock._commands.rules = level

    with pytest.raises(liferaft.LiferaftError) as refused:
        clock.stub.start()

    assert (level == EVERYDAY_LEVEL) == ("liferaft.sealed" in str(refused.value))


ADVICE = r"put @liferaft.sealed on `?Rule"


@pytest.mark.parametrize("kind", ["dataclass", "attrs", "model"])
def test_the_refusal_of_a_subclass_names_the_decorator(kind, module_of):  # noqa: F811
    shop = module_of(source_of(kind, sealed=""))

    with LocalActors(shop.Ledger), pytest.raises(liferaft.InvalidArgument, match=ADVICE):
        liferaft.Actors(shop.Ledger)["a"].add(shop.Flat(cents=1))


@pytest.mark.parametrize(
    "use",
    [
        lambda shop: host_objects({"Prices": shop.Prices()}),
        lambda shop: host_objects({"Shop": shop.Shop()}),
        lambda shop: ManualClock(shop.Timed()).stub.start(),
        lambda shop: LocalActors(shop.Prices),
        lambda shop: LocalActors(shop.Shop),
        lambda shop: Jobs("rules", shop.Rule, cluster="127.0.0.1:1"),
        lambda shop: Gateway().host(shop.Prices(), shop.Prices),
    ],
)
def test_the_refusal_of_an_abstract_base_names_the_decorator(use, module_of):  # noqa: F811
    shop = module_of(source_of("abstract", sealed="") + OTHER_USES)

    with pytest.raises(liferaft.LiferaftError, match=ADVICE):
        use(shop)
