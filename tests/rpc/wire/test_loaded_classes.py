"""A declared exception keeps its subclass, and a forged reply can choose no other class."""

import concurrent.futures
import copy
import enum
import json
import sys
import urllib.error
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, Protocol

import msgspec
import pytest

import liferaft
from liferaft.levels import DEFAULTS_LEVEL, EVERYDAY_LEVEL
from liferaft.replicated.log_time import LogTime
from liferaft.replicated.object_api import CommandContext, running_in
from liferaft.rpc.schema.interface import Interface, describe
from liferaft.rpc.wire.codec import decode_failure, decode_frame, encode, encode_raised
from liferaft.rpc.wire.exceptions import without_details
from liferaft.rpc.wire.frames import Failure
from liferaft.testing import LocalActors, ManualClock, SimulatedCluster


class Size(enum.Enum):
    LARGE = "large"


class ShopError(Exception): ...


class StockError(ShopError): ...


class OutOfStock(StockError):
    def __init__(self, size: object) -> None:
        super().__init__("none is left", size)
        self.size = size


@dataclass(frozen=True)
class Frozen(ShopError):
    days: int


class Unrelated(Exception): ...


class Late(StockError, TimeoutError): ...


class Busy(StockError, liferaft.Overloaded): ...


class BadSize(liferaft.BadInput): ...


class ShopErrors(ExceptionGroup): ...


class FileError(OSError): ...


class Listener(Protocol):
    @liferaft.raises(ShopError)
    def hear(self) -> None: ...


@liferaft.raises(ShopError)
class Shop:
    def stock(self, size: Size) -> None: ...

    def buy(self) -> None:
        raise OutOfStock(Size.LARGE)

    @liferaft.query
    def price(self) -> int:
        raise OutOfStock(Size.LARGE)


@liferaft.raises(ShopError)
class Counter:
    def items(self) -> Iterator[str]:
        yield "jam"
        raise OutOfStock(1)

    def ask(self, listener: Listener) -> bool:
        with pytest.raises(ShopError) as raised:
            listener.hear()
        return type(raised.value) is OutOfStock


class Deaf:
    def hear(self) -> None:
        raise OutOfStock(1)


def declaring(*declared: type[Exception], module: str = __name__) -> type:
    def buy(self: object) -> None: ...

    return liferaft.raises(*declared)(type("Shop", (), {"buy": buy, "__module__": module}))


def frame_of(error: BaseException, interface: type = Shop) -> Failure:
    method = Interface.of(interface).methods["buy"]
    data = encode_raised(1, error, method.declared, method.undeclared, has_traceback=False)
    failure = decode_frame(data)
    assert isinstance(failure, Failure)
    return failure


def received(failure: Failure, interface: type = Shop) -> Any:
    method = Interface.of(interface).methods["buy"]
    return decode_failure(failure, method.declared, method.undeclared)


def transfer(error: BaseException, interface: type = Shop) -> Any:
    return received(frame_of(error, interface), interface)


def details_of(failure: Failure) -> Any:
    return msgspec.msgpack.decode(failure.details)


def forged(*names: str, base: type[Exception] = ShopError, **details: object) -> Any:
    data = msgspec.Raw(encode({"subclasses": names, **details}))
    failure = Failure(1, "declared", base.__name__, "", "", msgspec.Raw(encode([[]])), data)
    return received(failure, declaring(base))


@pytest.fixture
def module_of(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a function that loads a module with these subclasses, by their names."""

    def load(name: str, **bases: type) -> ModuleType:
        module = ModuleType(name)
        for each, base in bases.items():
            setattr(module, each, type(each, (base,), {"__module__": name}))
        monkeypatch.setitem(sys.modules, name, module)
        return module

    return load


def test_a_subclass_keeps_its_class_text_and_attributes() -> None:
    error = transfer(OutOfStock(4))

    assert OutOfStock is type(error)
    assert "('none is left', 4)" == str(error)
    assert 4 == error.size


def test_a_subclass_may_be_a_dataclass() -> None:
    assert Frozen(2) == transfer(Frozen(2))


def test_a_value_of_another_method_arrives_as_it_does_without_the_declaration() -> None:
    sent = OutOfStock(Size.LARGE)
    sent.add_note("ask again")
    error = transfer(sent)

    assert Size.LARGE is error.size
    assert Size.LARGE is error.args[1]
    assert ["ask again"] == error.__notes__


def test_a_client_that_lacks_the_class_of_a_value_gets_its_substitute_and_a_note() -> None:
    error = received(frame_of(OutOfStock(Size.LARGE)), declaring(ShopError))

    assert isinstance(error, OutOfStock)
    assert "large" == error.size
    assert "liferaft replaced size" in error.__notes__[-1]


def test_only_the_public_values_of_a_subclass_are_sent_twice() -> None:
    sent = StockError()
    vars(sent).update(size=Size.LARGE, _size=Size.LARGE)

    assert ["size"] == list(details_of(frame_of(sent))["originals"])
    assert "originals" not in details_of(frame_of(ShopError(Size.LARGE)))


def test_a_class_that_the_client_lacks_arrives_as_its_nearest_base() -> None:
    class Local(StockError): ...

    assert StockError is type(transfer(Local()))


def test_a_class_that_cannot_be_created_arrives_as_its_nearest_base(module_of: Any) -> None:
    class Final(type):
        def __init__(cls, name: str, bases: tuple[type, ...], namespace: Any) -> None:
            if any(isinstance(each, Final) for each in bases):
                raise TypeError("no subclass is allowed")

    name = f"{__name__}_final"
    # Only a generated subclass could hold the server's text.
    cls = Final("Sealed", (StockError,), {"__module__": name, "__str__": lambda e: str(id(e))})
    module_of(name).Sealed = cls
    sent = cls()

    assert "StockError" == type(transfer(sent)).__name__


def test_causes_and_members_of_groups_keep_their_subclasses() -> None:
    sent = ShopErrors("two", [OutOfStock(1), Frozen(2)])
    sent.__cause__ = StockError()
    error = transfer(sent, declaring(ExceptionGroup, ShopError))

    assert ShopErrors is type(error)
    assert [OutOfStock, Frozen] == list(map(type, error.exceptions))
    assert StockError is type(error.__cause__)


def test_a_client_that_may_not_read_the_cause_gets_the_subclass() -> None:
    plain, _ = without_details(frame_of(OutOfStock(Size.LARGE)))

    assert Size.LARGE is received(plain).size
    assert isinstance(received(plain), OutOfStock)


def test_a_base_does_not_replace_a_nearer_built_in_class() -> None:
    class Local(FileError, FileNotFoundError): ...

    assert FileNotFoundError is type(transfer(Local(), declaring(OSError)))


def test_a_subclass_of_a_declared_error_of_liferaft_is_kept() -> None:
    assert BadSize is type(transfer(BadSize("no"), declaring(liferaft.BadInput)))


@pytest.mark.parametrize("cls", [Late, Busy])
def test_a_subclass_cannot_add_a_misleading_base(cls: type[Exception]) -> None:
    assert StockError is type(transfer(cls("no")))
    assert ShopError is type(forged(f":{cls.__name__}"))


def test_an_error_of_liferaft_cannot_be_chosen() -> None:
    base = liferaft.LiferaftError

    assert base is type(forged("liferaft.errors:Unreachable", base=base))


def test_the_interfaces_of_liferaft_name_no_subclass() -> None:
    interface = declaring(ShopError, module="liferaft.recipes.shop")

    assert "subclasses" not in details_of(frame_of(OutOfStock(1), interface))


@pytest.mark.parametrize("name", [":Unrelated", ":Size", ":Shop.buy", "builtins:KeyError", "", ":"])
def test_a_forged_reply_can_choose_only_a_subclass(name: str) -> None:
    assert ShopError is type(forged(name))


def test_a_forged_reply_imports_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "canary.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    forged("canary:Error")

    assert "canary" not in sys.modules


def test_a_library_that_the_interface_does_not_import_cannot_be_chosen(module_of: Any) -> None:
    module_of("library.errors", Error=ValueError)

    assert ValueError is type(forged("library.errors:Error", base=ValueError))


def test_the_repr_of_a_library_does_not_get_the_values_of_a_peer() -> None:
    code = msgspec.Raw(encode("\x1b[2J"))

    error = forged("urllib.error:HTTPError", base=OSError, attributes={"code": code})

    assert isinstance(error, urllib.error.HTTPError)
    assert "HTTPError()" == repr(error)


class Empty(ShopError):
    def __len__(self) -> int:
        return 0


def test_a_future_raises_a_subclass_that_is_false() -> None:
    future = concurrent.futures.Future()
    future.set_exception(transfer(Empty()))

    with pytest.raises(Empty):
        future.result()


class Problems(Exception):
    def __len__(self) -> int:
        return len(self.args)

    def __repr__(self) -> str:
        return f"Problems({' '.join(self.args)})"


def test_a_declared_class_with_a_length_stays_the_same_class_unless_it_is_false() -> None:
    assert Problems is type(transfer(Problems("one"), declaring(Problems)))
    assert transfer(Problems(), declaring(Problems))


class Unmeasurable(Exception):
    def __len__(self) -> int:
        return len(self.args[0])


def test_a_declared_class_arrives_although_its_length_fails() -> None:
    assert isinstance(transfer(Unmeasurable(1), declaring(Unmeasurable)), Unmeasurable)


def test_the_repr_of_a_declared_class_cannot_control_the_terminal() -> None:
    assert "\x1b" not in repr(transfer(Problems("\x1b[2J"), declaring(Problems)))


def test_a_forged_original_cannot_set_a_special_attribute() -> None:
    notes = msgspec.Raw(encode(["\x1b[2J"]))

    error = forged(":StockError", originals={"__notes__": (0, notes)})

    assert not hasattr(error, "__notes__")


def test_an_imported_subclass_keeps_its_class_and_attributes() -> None:
    error = transfer(json.JSONDecodeError("no", "[", 1), declaring(ValueError))

    assert isinstance(error, json.JSONDecodeError)
    assert 1 == error.pos


def test_no_code_of_an_imported_subclass_gets_the_values_of_the_peer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls: list[str] = []
    monkeypatch.setattr(json.JSONDecodeError, "__str__", lambda _: calls.append("str") or "")
    monkeypatch.setattr(json.JSONDecodeError, "__init__", lambda *_: calls.append("init"))
    str(copy.copy(forged("json.decoder:JSONDecodeError", base=ValueError)))

    assert [] == calls


def test_a_subclass_in_the_package_of_the_declared_class_is_kept(module_of: Any) -> None:
    base = module_of("library.errors", Error=Exception).Error
    cls = module_of("library.cards", Declined=base).Declined

    assert cls is type(transfer(cls(), declaring(base)))


def test_a_client_with_its_own_interface_finds_the_subclass_beside_the_base(module_of: Any) -> None:
    module_of("client")
    interface = declaring(ShopError, module="client")

    assert OutOfStock is type(received(frame_of(OutOfStock(1)), interface))


def test_at_most_32_names_are_sent_and_read() -> None:
    cls: type[Exception] = ShopError
    for number in range(40):
        cls = type(f"Error{number}", (cls,), {})

    assert 32 == len(details_of(frame_of(cls()))["subclasses"])
    assert ShopError is type(forged(*32 * [":Missing"], ":StockError"))


@pytest.mark.parametrize("types", [[ShopError], [ShopError, OutOfStock]])
def test_a_described_interface_keeps_the_subclass_of_a_given_class(types: list[type]) -> None:
    interface = liferaft.interface_class(describe("Shop", Interface.of(Shop)), types=types)

    assert OutOfStock is type(received(frame_of(OutOfStock(1)), interface))


@pytest.mark.parametrize("cls", [Unrelated, Late])
def test_the_rules_for_a_subclass_also_hold_for_a_given_class(cls: type) -> None:
    description = describe("Shop", Interface.of(Shop))
    interface = liferaft.interface_class(description, types=[ShopError, cls])
    details = msgspec.Raw(encode({"subclasses": [f":{cls.__name__}"]}))
    failure = msgspec.structs.replace(frame_of(ShopError()), details=details)

    assert ShopError is type(received(failure, interface))


@pytest.mark.parametrize(
    ("rules", "keys"),
    [
        (DEFAULTS_LEVEL, ["attributes", "notes"]),
        (EVERYDAY_LEVEL, ["attributes", "notes", "subclasses", "originals"]),
    ],
)
def test_a_command_names_the_subclass_from_its_level_on(rules: int, keys: list[str]) -> None:
    context = CommandContext(LogTime(), None)
    context.rules = rules
    with running_in(context):
        failure = frame_of(OutOfStock(Size.LARGE))

    assert keys == list(details_of(failure))


def test_a_node_that_runs_the_class_as_its_main_module_gives_the_same_reply(module_of: Any) -> None:
    frames = [
        frame_of(module_of(name, Empty=ShopError).Empty(), declaring(ShopError, module=name))
        for name in ("__main__", "shop")
    ]

    assert encode(frames[0]) == encode(frames[1])


def check_shop(shop: Shop) -> None:
    for method in shop.buy, shop.price:
        with pytest.raises(OutOfStock) as raised:
            method()
        assert Size.LARGE is raised.value.size


def test_a_served_object_keeps_the_subclass() -> None:
    with liferaft.serve(Shop(), "127.0.0.1:0") as server:
        shop: Any = liferaft.connect(Shop, server.address)
        with shop:
            check_shop(shop)


def test_a_stream_and_a_callback_keep_the_subclass() -> None:
    with liferaft.serve(Counter(), "127.0.0.1:0") as server:
        counter: Any = liferaft.connect(Counter, server.address)
        with counter:
            assert counter.ask(Deaf())
            with pytest.raises(OutOfStock):
                list(counter.items())


def test_an_actor_keeps_the_subclass() -> None:
    with LocalActors(Shop):
        check_shop(liferaft.Actors(Shop)["corner"])


def test_a_manual_clock_keeps_the_subclass() -> None:
    check_shop(ManualClock(Shop()).stub)


@pytest.mark.slow
def test_a_replicated_object_keeps_the_subclass() -> None:
    async def buy() -> None:
        with pytest.raises(OutOfStock) as raised:
            await liferaft.acall(cluster.stub(Shop).buy)
        assert Size.LARGE is raised.value.size
        await cluster.wait_equal()

    with SimulatedCluster(Shop) as cluster:
        cluster.run(buy)
