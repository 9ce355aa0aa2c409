"""A method of a replicated class cannot use files, the network, programs or threads."""

import collections
import functools
import gettext
import http.client
import importlib
import importlib.resources
import logging
import os
import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec
import pytest

import liferaft
from liferaft.cluster.engine.executor import EntryUnfinished
from liferaft.cluster.upgrades.active_code import ActiveCode
from liferaft.errors import UsageError
from liferaft.levels import FIRST_LEVEL, STRICT_LEVEL
from liferaft.replicated.command import CommandKind
from liferaft.replicated.hosted_object import ReplicatedObject
from liferaft.replicated.machine import ReplicatedMachine
from liferaft.replicated.object_api import QueryContext, running_in
from liferaft.rpc.transport.frames import joined
from liferaft.rpc.wire.frames import Call
from liferaft.testing import ManualClock
from tests.replicated.commands import ALICE, Log, failure_of, result_of


def read_price() -> int:
    return int(Path("price").read_text())


@functools.cache
def cached_price() -> int:
    return read_price()


class OutOfStock(Exception):
    def __str__(self) -> str:
        return f"it would cost {read_price()}"


class Book:
    liferaft_version = 2
    liferaft_migrations = {2: lambda book: setattr(book, "cents", cached_price())}  # noqa: RUF012

    def __init__(self) -> None:
        self.cents: int = 0
        self.problem: str = ""

    def sell(self) -> None:
        self.cents += read_price()

    def sell_cached(self) -> None:
        self.cents += cached_price()

    def sell_later(self) -> None:
        liferaft.after(1, self.sell)

    def sell_or_guess(self) -> None:
        try:
            self.sell()
        except Exception:  # noqa: BLE001
            self.cents += 1

    def sell_or_note(self) -> None:
        try:
            self.sell()
        except BaseException as error:  # noqa: BLE001
            self.problem = str(error)

    def sell_or_convert(self) -> None:
        try:
            self.sell()
        except BaseException:  # noqa: BLE001
            raise KeyError("no price") from None

    def add(self) -> None:
        self.cents += 1

    @liferaft.query
    def price(self) -> int:
        return read_price()

    @liferaft.query
    def last_price(self) -> int:
        return cached_price()

    @liferaft.query
    def stock(self) -> int:
        raise OutOfStock

    def liferaft_metrics(self) -> list[liferaft.Gauge]:
        return [liferaft.Gauge("price", "", read_price())]


class Runner:
    def run(self, function: int) -> int:
        """`ManualClock` passes a function, although a client could not."""
        return function()


@pytest.fixture(autouse=True)
def price_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("price").write_text("300")
    for function in cached_price, derived_price:
        function.cache_clear()


@pytest.fixture
def run():
    return ManualClock(Runner()).stub.run


class Replica:
    """A state machine whose log begins under the given rules."""

    def __init__(self, rules: int = STRICT_LEVEL, cls: type = Book) -> None:
        self.book = cls()
        self.machine = ReplicatedMachine({"Book": self.book})
        self.log = Log()
        self.switch_to(rules)
        self.machine.apply(self.log.opening(ALICE))

    def switch_to(self, rules: int) -> None:
        versions = self.machine.versions
        code = versions.active
        if not code.revision:
            code = msgspec.msgpack.decode(versions.first_code("shop"), type=ActiveCode)
        code = msgspec.structs.replace(code, revision=versions.active.revision + 1, rules=rules)
        body = msgspec.msgpack.encode(code)
        self.machine.apply(self.log._entry(CommandKind.CODE, clock=100, body=body))

    def command(self, method: str) -> list[bytes]:
        return self.machine.apply(self.log.call(ALICE, self.log.last_index, method))

    def query(self, method: str) -> bytes:
        call = Call(1, 1, "Book", method, None, msgspec.Raw(b"\x90"))
        return joined(self.machine.execute_query(call))


@pytest.mark.slow
def test_the_error_names_the_line_and_the_place_for_such_code():
    replica = Replica()

    message = failure_of(replica.command("sell")).message

    line = read_price.__code__.co_firstlineno + 1
    assert f"cannot use files, as read_price does in line {line} of test_io_guard.py:" in message
    assert "Do it in the client" in message
    assert replica.book.cents == 0


@pytest.mark.parametrize("method", ["sell_or_guess", "sell_or_note", "sell_or_convert"])
def test_a_handler_does_not_hide_the_refusal(method):
    replica = Replica()

    assert "cannot use files" in failure_of(replica.command(method)).message
    assert replica.book.cents == 0
    assert result_of(replica.command("add")) is None


def test_the_text_that_a_method_can_store_is_equal_on_all_nodes():
    replica = Replica()

    replica.command("sell_or_note")

    assert replica.book.problem == "a replicated class cannot do I/O"


def test_a_query_is_refused():
    assert "cannot use files" in failure_of(Replica().query("price")).message


def test_a_timer_and_the_metrics_are_refused_in_the_log(caplog):
    replica = Replica()
    replica.command("sell_later")

    with pytest.raises(EntryUnfinished):
        replica.machine.apply(replica.log.time(clock=102))

    assert replica.machine.gauges() == {"Book": []}
    assert replica.book.cents == 0
    assert "Book.sell raised UsageError" in caplog.text
    assert "Book.liferaft_metrics raised UsageError" in caplog.text


def test_the_text_of_an_exception_does_not_fail_the_next_command():
    replica = Replica()

    replica.query("stock")

    assert result_of(replica.command("add")) is None


def test_an_old_log_replays_to_the_old_state():
    replica = Replica(FIRST_LEVEL)

    replica.command("sell")
    replica.switch_to(STRICT_LEVEL)
    replica.command("sell")

    assert replica.book.cents == 300


def test_a_cache_from_the_old_rules_does_not_let_one_node_succeed():
    replica = Replica(FIRST_LEVEL)
    replica.command("sell_cached")
    Path("price").write_text("450")
    replica.command("sell_cached")

    replica.switch_to(STRICT_LEVEL)

    assert "cannot use files" in failure_of(replica.command("sell_cached")).message
    assert replica.book.cents == 600


def test_a_query_does_not_answer_from_such_a_cache_either():
    replica = Replica(FIRST_LEVEL)
    replica.command("sell_cached")

    replica.switch_to(STRICT_LEVEL)

    assert "cannot use files" in failure_of(replica.query("last_price")).message


@functools.cache
def tax_of(cents: int) -> int:
    return cents // 5


class TaxedBook(Book):
    def add_tax(self) -> None:
        self.cents += tax_of(100)


def test_a_cache_is_emptied_only_once_after_an_operation():
    tax_of.cache_clear()
    replica = Replica(FIRST_LEVEL, TaxedBook)
    replica.command("sell")
    replica.switch_to(STRICT_LEVEL)

    replica.command("add_tax")
    replica.command("add_tax")

    assert tax_of.cache_info().hits == 1


_PRICE = None
_PRICES = {"tax": 0}
_ORDERED = collections.OrderedDict()
_LISTED = []


class Prices:
    in_class = None

    def __init__(self) -> None:
        self.loaded = None


_HOLDER = Prices()


@functools.cache
def price_of(name: str) -> int:
    return 0 if name == "tax" else read_price()


assigned_price = functools.cache(read_price)


@functools.cache
def derived_price() -> int:
    return cached_price()


class LazyBook:
    def __init__(self) -> None:
        self.cents: int = 0

    def by_variable(self) -> None:
        global _PRICE  # noqa: PLW0603
        _PRICE = _PRICE or read_price()
        self.cents += _PRICE

    def by_dict(self) -> None:
        if "tea" not in _PRICES:
            _PRICES["tea"] = read_price()
        self.cents += _PRICES["tea"] + _PRICES["tax"]

    def by_class(self) -> None:
        Prices.in_class = Prices.in_class or read_price()
        self.cents += Prices.in_class

    def by_object(self) -> None:
        _HOLDER.loaded = _HOLDER.loaded or read_price()
        self.cents += _HOLDER.loaded

    def by_function(self) -> None:
        self.cents += price_of("tax") + price_of("tea")

    def by_ordered_dict(self) -> None:
        _ORDERED["tea"] = _ORDERED.get("tea") or read_price()
        self.cents += _ORDERED["tea"]

    def by_list(self) -> None:
        _LISTED[:] = _LISTED or [read_price()]
        self.cents += _LISTED[0]

    def by_assigned_function(self) -> None:
        self.cents += assigned_price()

    def by_derived_function(self) -> None:
        self.cents += cached_price() and derived_price()

    def by_static_method(self) -> None:
        self.cents += self._price()

    @staticmethod
    @functools.cache
    def _price() -> int:
        return read_price()


@pytest.mark.parametrize("method", [name for name in vars(LazyBook) if name.startswith("by_")])
def test_no_command_succeeds_that_a_replay_from_a_snapshot_would_refuse(method):
    replica = Replica(FIRST_LEVEL, LazyBook)
    replica.command(method)

    replica.switch_to(STRICT_LEVEL)

    assert "cannot use files" in failure_of(replica.command(method)).message
    assert replica.book.cents == 300


def test_a_large_table_is_not_copied_for_the_reset(monkeypatch):
    monkeypatch.setitem(globals(), "_PRICES", dict.fromkeys(["tax", *range(10_000)], 0))
    replica = Replica(FIRST_LEVEL, LazyBook)
    replica.command("by_dict")

    replica.switch_to(STRICT_LEVEL)
    replica.command("by_dict")

    assert replica.book.cents == 600


def test_a_cache_that_was_filled_at_the_start_is_kept():
    cached_price()
    replica = Replica(FIRST_LEVEL)
    replica.command("sell")

    replica.switch_to(STRICT_LEVEL)
    replica.command("sell_cached")

    assert replica.book.cents == 600


class PluginBook:
    def __init__(self) -> None:
        self.cents: int = 0

    def sell(self) -> None:
        importlib.import_module("rate_plugin")
        self.cents += _PRICES.get("rate", 0)

    def sell_taxed(self) -> None:
        self.sell()
        self.cents += read_price()


def test_what_a_late_import_has_registered_is_kept(monkeypatch, tmp_path):
    Path("rate_plugin.py").write_text(f"import {__name__} as shop\nshop._PRICES['rate'] = 1")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(globals(), "_PRICES", {})
    replica = Replica(FIRST_LEVEL, PluginBook)
    replica.command("sell_taxed")

    replica.switch_to(STRICT_LEVEL)
    replica.command("sell")

    del sys.modules["rate_plugin"]
    assert replica.book.cents == 302


class CustomBook:
    """Keeps its state in a global variable."""

    def sell(self) -> None:
        _LISTED.append(read_price())

    def add(self) -> None:
        _LISTED.append(1)

    def liferaft_snapshot(self) -> list[int]:
        return _LISTED

    def liferaft_restore(self, state: list[int]) -> None:
        _LISTED[:] = state


def test_the_variables_of_a_custom_snapshot_are_kept(monkeypatch):
    monkeypatch.setitem(globals(), "_LISTED", [])
    replica = Replica(FIRST_LEVEL, CustomBook)
    replica.command("sell")

    replica.switch_to(STRICT_LEVEL)
    replica.command("add")

    assert _LISTED == [300, 1]


def test_a_module_with_a_name_of_the_standard_library_is_guarded_too():
    module = {"__name__": "mailbox"}
    source = "def read(): open('price').close()"
    exec(compile(source, str(Path("mailbox.py").absolute()), "exec"), module)  # noqa: S102
    hosted = ReplicatedObject("Runner", Runner())

    with running_in(QueryContext()), pytest.raises(UsageError, match="cannot use files"):
        hosted.run(module["read"])


def test_a_migration_may_read_a_file_but_leaves_no_cache():
    book = Book()
    clock = ManualClock(book, version=1)

    clock.upgrade()

    assert book.cents == 300
    with pytest.raises(UsageError, match="cannot use files"):
        clock.stub.sell_cached()


def test_the_manual_clock_keeps_a_cache_between_migrations_as_a_node_does():
    def change_price(_book):
        Path("price").write_text("450")

    read = Book.liferaft_migrations[2]

    class Later(Book):
        liferaft_version = 4
        liferaft_migrations = {2: read, 3: change_price, 4: read}  # noqa: RUF012

    ManualClock(book := Later(), version=1).upgrade()

    assert book.cents == 300


def test_a_node_lets_a_migration_read_a_file():
    replica = Replica()

    with running_in(replica.machine._context):
        replica.machine.objects["Book"].upgrade(range(2, 3))

    assert replica.book.cents == 300


def test_the_manual_clock_refuses_each_kind_of_method_but_not_the_test():
    clock = ManualClock(Book())
    clock.stub.sell_later()

    for call in (clock.stub.sell_or_note, clock.stub.price, clock.gauges, lambda: clock.advance(1)):
        with pytest.raises(UsageError, match="cannot use files"):
            call()

    assert read_price() == 300


@pytest.mark.parametrize(
    "operation",
    [
        lambda: Path("new").write_text(""),
        lambda: os.open("new", os.O_CREAT),
        lambda: Path("new").mkdir(),
        lambda: Path("price").unlink(),
        lambda: Path("price").rename("new"),
        lambda: list(Path().iterdir()),
        lambda: shutil.copy("price", "new"),
        lambda: shutil.rmtree("new", ignore_errors=True),
        lambda: tempfile.mkstemp(dir="."),
        lambda: sqlite3.connect("new"),
    ],
)
def test_files_stay_unchanged(run, operation):
    with pytest.raises(UsageError, match="cannot use files"):
        run(operation)

    assert list(Path().iterdir()) == [Path("price")]


@pytest.mark.parametrize(
    "operation",
    [
        lambda: subprocess.run([sys.executable, "-c", ""], capture_output=True, check=True),
        lambda: os.system("exit"),  # noqa: S605
        lambda: os.execv("missing", ["missing"]),  # noqa: S606
    ],
)
def test_programs_are_refused(run, operation):
    with pytest.raises(UsageError, match="cannot start programs"):
        run(operation)


def test_a_thread_cannot_do_the_work(run):
    with pytest.raises(UsageError, match="cannot use threads"):
        run(lambda: threading.Thread(target=read_price).start())


def test_a_pool_is_refused_although_it_has_an_idle_thread(run):
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(read_price).result() == 300

        with pytest.raises(UsageError, match="cannot use threads"):
            run(lambda: pool.submit(read_price).result())


def test_a_datagram_is_refused(run):
    with socket.socket(type=socket.SOCK_DGRAM) as own:
        own.bind(("127.0.0.1", 0))

        with pytest.raises(UsageError, match="cannot use the network"):
            run(lambda: own.sendto(b"sold", own.getsockname()))


def test_a_request_is_refused_on_a_new_and_on_an_open_connection(run):
    with socket.create_server(("127.0.0.1", 0)) as server:
        new, pooled = (http.client.HTTPConnection(*server.getsockname()) for _ in range(2))
        pooled.connect()

        for connection in (new, pooled):
            with pytest.raises(UsageError, match="cannot use the network"):
                run(lambda connection=connection: connection.request("POST", "/"))
            connection.close()


def test_logging_time_zones_and_print_work(run, capsys):
    handler = logging.FileHandler("shop.log", delay=True)
    log = logging.Logger("shop")  # noqa: LOG001 - it must not outlive the test
    log.addHandler(handler)

    run(lambda: log.error("sold", stack_info=True))
    run(lambda: print(ZoneInfo.no_cache("Asia/Tokyo")))  # noqa: T201
    run(lambda: sqlite3.connect(":memory:").close())
    run(lambda: Path(os.__file__).read_bytes())

    handler.close()
    assert "sold" in Path("shop.log").read_text()
    assert capsys.readouterr().out == "Asia/Tokyo\n"


@pytest.mark.parametrize("place", ["source", "link", "app.zip"])
def test_a_package_can_be_imported_late_and_read_its_own_data(run, monkeypatch, request, place):
    files = {"tariffs/__init__.py": "open('price').close()", "tariffs/data/rates": "19"}
    with zipfile.ZipFile("app.zip", "w") as archive:
        for name, text in files.items():
            archive.writestr(name, text)
        archive.extractall("source")
    Path("link").symlink_to("source")
    monkeypatch.syspath_prepend(Path(place).absolute())
    request.addfinalizer(lambda: sys.modules.pop("tariffs"))

    def read_rates():
        return (importlib.resources.files("tariffs") / "data" / "rates").read_text()

    assert run(read_rates) == "19"
    with pytest.raises(UsageError, match="cannot use files"):
        run(lambda: Path(place, "tariffs/data/rates").write_text("20"))
    with pytest.raises(UsageError, match="cannot use files"):
        run(lambda: Path(place, "tariffs/../../price").read_text())


def test_a_catalog_of_translations_outside_of_a_package_is_refused(run):
    Path("locale/de/LC_MESSAGES").mkdir(parents=True)
    Path("locale/de/LC_MESSAGES/shop.mo").touch()

    with pytest.raises(UsageError, match="cannot use files"):
        run(lambda: gettext.translation("shop", "locale", ["de"]))


def test_the_finalizer_of_other_code_does_not_fail_a_command(run):
    class Scratch:
        def __del__(self):
            Path("price").unlink()

    garbage = [Scratch(), tempfile.TemporaryDirectory(dir=".")]

    with pytest.warns(ResourceWarning):
        run(lambda: garbage.clear() or 0)

    assert list(Path().iterdir()) == []
