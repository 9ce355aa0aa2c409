"""A class that is renamed, moved, or has the name of another one; and its declared limits."""

import sys
import types
from unittest import mock

import pydantic
import pytest
from msgspec.structs import replace

from liferaft import ConfigurationError
from liferaft.actors.classes import ActorClass
from liferaft.actors.mail import MailRequest, Slots
from liferaft.errors import BadInput
from liferaft.levels import FIRST_LEVEL, LEVEL
from liferaft.replicated.state.parts import state_attributes
from liferaft.testing import LocalActors
from tests.actors.store_bench import Bench, numbers, report

BODY = """
    def __init__(self):
        self.cents = 0

    def pay(self, cents: int) -> None:
        self.cents += cents
"""


@pytest.fixture(autouse=True)
def own_modules():
    with mock.patch.dict(sys.modules):
        yield


def module(name, body=BODY, **lines):
    """Return a release of a module with these classes, each with a first line."""
    made = sys.modules[name] = types.ModuleType(name)
    source = "".join(f"class {n}:\n    {line}{body}" for n, line in lines.items())
    exec(source, vars(made))  # noqa: S102
    return made


def start(bench, cls, *, is_old=False):
    code = ActorClass(cls())
    classes = {code.name: replace(code.registration, traits=None) if is_old else code.registration}
    worker_id = bench.store.add_worker("w", classes)
    bench.store.note_traits(worker_id, classes)
    return worker_id


def write(bench, worker_id, name):
    bench.store.commit(worker_id, Slots(1, 1), [])
    bench.submit(MailRequest(next(numbers), "message", f"{name}/a", "pay"))
    [turn] = bench.store.turns(worker_id, 0)
    bench.store.commit(worker_id, Slots(0, 0), [report(turn, state=b"state")])


def deploy(bench, cls, *, writes=True, is_old=False):
    worker_id = start(bench, cls, is_old=is_old)
    if writes:
        write(bench, worker_id, ActorClass(cls()).name)
    bench.store.remove_worker(worker_id)


@pytest.fixture
def bench():
    """A store with an actor of `shop.Cart`."""
    bench = Bench()
    deploy(bench, module("shop", Cart="").Cart)
    return bench


@pytest.mark.slow
@pytest.mark.parametrize("place", ["shop", "baskets"])
def test_a_renamed_class_is_refused_until_it_has_the_line_in_the_error(bench, place):
    with pytest.raises(ConfigurationError, match='write `liferaft_name = "Cart"` in Basket'):
        deploy(bench, module(place, Basket="").Basket)

    deploy(bench, module(place, Basket='liferaft_name = "Cart"').Basket)
    deploy(bench, module("shop", Cart="").Cart)  # a rollback


@pytest.mark.parametrize("kept", ["cents", "pay"])
def test_in_the_same_module_one_attribute_or_method_shows_a_renaming(bench, kept):
    body = BODY.replace("pay", "add") if kept == "cents" else BODY.replace("cents", "total")

    deploy(bench, module("rentals", body, Rental="").Rental, writes=False)
    with pytest.raises(ConfigurationError, match="resembles Cart"):
        deploy(bench, module("shop", body, Basket="").Basket)


def test_a_new_class_starts_beside_the_old_one_or_with_its_own_name(bench):
    deploy(bench, module("shop", Cart="", Wallet="").Wallet)
    deploy(bench, module("shop", Fund='liferaft_name = "Fund"').Fund)


def test_a_subclass_and_a_local_class_are_no_renamings(bench):
    class Local:
        def __init__(self):
            self.cents = 0

        def pay(self, cents: int) -> None: ...

    gifts = module("gifts")
    gifts.Gift = type("Gift", (sys.modules["shop"].Cart,), {"__module__": "gifts"})

    deploy(bench, Local, writes=False)
    deploy(bench, gifts.Gift)


def test_a_class_without_data_may_be_renamed_or_moved_and_come_back():
    bench = Bench()
    deploy(bench, module("shop", Cart="").Cart, writes=False)
    deploy(bench, module("shop", Basket="").Basket, writes=False)
    deploy(bench, module("carts", Cart="").Cart)

    deploy(bench, module("shop", Cart="").Cart)


def test_waiting_messages_count_as_data():
    bench = Bench()
    deploy(bench, module("shop", Cart="").Cart, writes=False)
    bench.submit(MailRequest(next(numbers), "message", "Cart/a", "pay"))

    with pytest.raises(ConfigurationError, match="resembles Cart"):
        deploy(bench, module("shop", Basket="").Basket)


@pytest.mark.parametrize("count", ["retrying", "dead_letters"])
def test_failed_messages_count_as_data(count):
    bench = Bench()
    start(bench, module("shop", Cart="").Cart)
    setattr(bench.instance._ledger.classes["Cart"], count, 1)

    with pytest.raises(ConfigurationError, match="resembles Cart"):
        deploy(bench, module("shop", Basket="").Basket)


def test_a_namesake_is_refused_and_both_lines_in_the_error_work(bench):
    with pytest.raises(ConfigurationError, match=r'name = "Cart"`.*name = "rentals\.Cart"`'):
        deploy(bench, module("rentals", Cart="").Cart)

    deploy(bench, module("rentals", Cart='liferaft_name = "rentals.Cart"').Cart)
    deploy(bench, module("carts", Cart='liferaft_name = "Cart"').Cart)
    deploy(bench, module("shop", Cart="").Cart)  # a rollback


def test_a_namesake_of_a_running_class_without_actors_is_refused():
    bench = Bench()
    start(bench, module("shop", Cart="").Cart)

    with pytest.raises(ConfigurationError, match="a class in the module shop"):
        start(bench, module("rentals", Cart="").Cart)


def test_a_namesake_with_a_higher_version_is_refused_too(bench):
    lines = "liferaft_version = 2; liferaft_migrations = {2: None}"

    with pytest.raises(ConfigurationError, match="a class in the module shop"):
        deploy(bench, module("rentals", Cart=lines).Cart)


@pytest.mark.parametrize("copy", ["old_shop", "tests.old_shop"])
def test_a_test_may_keep_the_old_class_in_a_module_with_the_prefix_old(copy):
    bench = Bench()
    deploy(bench, module(copy, Cart="").Cart)

    with pytest.raises(ConfigurationError, match="the one in rentals was not started"):
        deploy(bench, module("rentals", Cart="").Cart)
    deploy(bench, module("app.shop", Cart="").Cart)


def test_a_class_without_state_does_not_resemble_one_in_another_module():
    bench = Bench()
    deploy(bench, module("mail", "\n    def pay(self) -> None: ...", Mailer="").Mailer)

    deploy(bench, module("shop", Cart="").Cart)


def test_a_script_counts_as_the_module_of_its_file():
    def script(file):
        made = module("__main__", Cart="")
        made.__file__ = file
        return made.Cart

    bench = Bench()
    deploy(bench, script("app/shop.py"))
    deploy(bench, module("app.shop", Cart="").Cart)
    deploy(bench, module("__main__", Cart="").Cart)  # as in a notebook

    with pytest.raises(ConfigurationError, match="the one in rentals was not started"):
        deploy(bench, script("rentals.py"))


def test_a_deleted_class_frees_its_name(bench):
    while bench.store.delete_class("Cart") is not None:
        pass
    deploy(bench, module("rentals", Cart="").Cart)

    with pytest.raises(ConfigurationError, match="a class in the module rentals"):
        deploy(bench, module("shop", Cart="").Cart)


def test_a_worker_of_the_first_release_is_remembered_and_never_refused(bench):
    deploy(bench, module("carts", Cart="").Cart, is_old=True)
    deploy(bench, module("carts", Cart="").Cart)


def test_nothing_is_stored_or_refused_before_the_strict_rules():
    bench = Bench()
    names = list(state_attributes(bench.instance))
    bench.clock._commands.rules = FIRST_LEVEL
    deploy(bench, module("rentals", Cart="").Cart)
    deploy(bench, module("rentals", Basket="").Basket)
    deploy(bench, profile())
    deploy(bench, profile(method="other", max_length=4))
    worker_id = start(bench, module("shop", Cart="").Cart)
    assert names == list(state_attributes(bench.instance))
    assert not any(name.startswith("_known") for name in names)

    bench.clock._commands.rules = LEVEL
    bench.store.remove_worker(worker_id)

    with pytest.raises(ConfigurationError, match="a class in the module shop"):
        deploy(bench, module("sales", Cart="").Cart)


def test_local_actors_have_the_strict_rules():
    with LocalActors() as world:
        assert world._client.store.keeps_traits()


def test_a_worker_cannot_note_a_class_that_it_has_not_registered(bench):
    worker_id = start(bench, module("shop", Cart="").Cart)
    other = ActorClass(module("shop", Fund="").Fund())

    with pytest.raises(BadInput, match="other classes"):
        bench.store.note_traits(worker_id, {"Fund": other.registration})


def profile(has_migration=False, method="rename", **limits):
    user = pydantic.create_model("User", name=(str, pydantic.Field(**limits)))

    def shorten(users: list[user]) -> list[user]:
        return users

    def init(self):
        self.users = []

    members = {"__annotations__": {"users": list[user]}, "__init__": init, method: lambda _: None}
    if has_migration:
        members |= {"liferaft_version": 2, "liferaft_migrations": {2: {"users": shorten}}}
    return type("Profile", (), members)


@pytest.mark.parametrize(
    ("wide", "narrow"),
    [({}, {"max_length": 4}), ({"max_length": 9}, {"max_length": 4}), ({}, {"pattern": "^a"})],
)
def test_a_narrower_limit_needs_a_migration(wide, narrow):
    bench = Bench()
    deploy(bench, profile(**wide))

    with pytest.raises(ConfigurationError, match=r"`users\[\]\.name` beyond its new limit"):
        deploy(bench, profile(**narrow))
    deploy(bench, profile(has_migration=True, **narrow))


def test_a_wider_limit_can_be_rolled_back_but_not_narrowed_by_new_code():
    bench = Bench()
    deploy(bench, profile(max_length=4))
    deploy(bench, profile(max_length=9))
    deploy(bench, profile(max_length=4))

    with pytest.raises(ConfigurationError, match="max_length=4"):
        deploy(bench, profile(method="other", max_length=4))


def test_the_limits_of_a_release_that_has_written_nothing_are_forgotten():
    bench = Bench()
    deploy(bench, profile(max_length=4))
    deploy(bench, profile(method="draft", max_length=9), writes=False)

    deploy(bench, profile(method="other", max_length=4))


def test_limits_may_change_freely_while_a_class_has_no_actors():
    bench = Bench()
    deploy(bench, profile(), writes=False)
    deploy(bench, profile(pattern="^a"))

    deploy(bench, profile(method="other", pattern="^a"))


def test_a_rollback_to_code_whose_limits_are_unknown_starts():
    bench = Bench()
    deploy(bench, profile(max_length=4), is_old=True)
    deploy(bench, profile(method="other", max_length=9))

    deploy(bench, profile(max_length=4))
