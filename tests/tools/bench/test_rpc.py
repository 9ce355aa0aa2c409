"""The RPC benchmark measures every library without errors."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from tests.tools.bench.rounds import measure_with_calls
from tools.bench import blocking, first_call, large_results, rpc, rpc_clients
from tools.bench.rpc import LIBRARIES, remote_calls
from tools.bench.samples import Options
from tools.bench.shapes import Catalog
from tools.bench.topics import TOPICS

pytestmark = pytest.mark.processes


@pytest.mark.slow
async def test_every_library_is_measured_in_the_same_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rpc, "SIZES", (200,))

    samples = await measure_with_calls(remote_calls, Options(rounds=1, in_flight=(4,)))

    assert ["liferaft", "RPyC", "grpcio", "grpc.aio"] == [sample.system for sample in samples]
    assert not any(sample.errors for sample in samples)
    assert all(sample.figures["rate"] > 0 for sample in samples)


@pytest.mark.slow
async def test_a_library_that_is_not_installed_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    ours = tuple(each for each in LIBRARIES if each.package == "liferaft")
    lost = rpc.Library("no_such_rival", "rpyc", rpc_clients.rpyc)
    monkeypatch.setattr(rpc, "LIBRARIES", (*ours, lost))

    samples = remote_calls(Options(rounds=1, seconds=0.05, in_flight=(2,)))

    assert {"liferaft"} == {sample.system async for sample in samples}


@pytest.mark.slow
async def test_the_first_example_is_measured_in_each_form_that_the_page_shows() -> None:
    systems = ["liferaft", "RPyC", "Pyro5", "managers", "FastAPI"]
    cases = frozenset(row.case for row in TOPICS["first-call"].rows)
    options = Options(rounds=1, seconds=0.05, cases=cases)

    samples = await measure_with_calls(first_call.first_call, options)

    assert ["liferaft", "RPyC"] == [s.system for s in samples if s.case == "1 thread, TLS"]
    assert ["liferaft", "RPyC", "Pyro5"] == [s.system for s in samples if s.case == "2 threads"]
    assert systems == [s.system for s in samples if s.case == "1 thread"]
    assert systems == [s.system for s in samples if s.case == "1 thread with pauses of 30 ms"]
    for system in ("liferaft", "RPyC"):
        assert cases == {s.case for s in samples if s.system == system}
    assert all(sample.figures["rate"] > 0 for sample in samples)


@pytest.mark.parametrize(
    ("system", "case", "connections"),
    [
        ("liferaft", "2 threads", 2),
        ("liferaft", "2 threads that share a stub", 1),
        ("RPyC", "2 threads that share a stub", 2),
        ("liferaft", "4 clients with pauses of 30 ms", 4),
    ],
)
def test_only_the_threads_of_liferaft_share_a_connection(
    system: str, case: str, connections: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = MagicMock()
    monkeypatch.setattr(first_call, "_call_of", connect)

    first_call._rate(system, 7401, "", first_call.LOADS[case], seconds=0.01)

    assert connections == connect.call_count


def test_a_method_that_should_raise_and_returns_is_not_measured() -> None:
    with pytest.raises(TypeError, match="instead of raising"):
        first_call._expect_error(lambda amount: amount)


def test_a_pause_does_not_count_as_time_of_the_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    steps: list[float] = []
    clock = SimpleNamespace(perf_counter=lambda: sum(steps), sleep=steps.append)
    monkeypatch.setattr(blocking, "time", clock)

    rate = blocking.calls_per_second(lambda: steps.append(0.25), seconds=2, pause=1)

    assert steps == [1, 0.25, 1, 0.25]
    assert rate == 4


@pytest.mark.slow
async def test_every_library_delivers_each_large_result() -> None:
    systems = ["liferaft", "managers", "Pyro5", "FastAPI"]
    options = Options(rounds=1, seconds=0.001)

    samples = [each async for each in large_results.large_results(options)]

    assert systems * 5 == [sample.system for sample in samples]
    assert all(sample.figures["time"] > 0 for sample in samples)


def test_a_client_that_gets_other_values_is_not_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    catalog = Catalog()
    unconverted = SimpleNamespace(dataclasses=catalog.dicts)
    monkeypatch.setattr(large_results, "client", lambda *_: nullcontext(unconverted))

    with pytest.raises(ValueError, match=r"managers changed the result of Catalog\.dataclasses"):
        large_results._milliseconds("managers", 7401, "dataclasses", catalog.dataclasses(), 0)


def test_a_system_is_left_out_on_request_or_without_its_packages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(blocking.PACKAGES, "FastAPI", ("httpx", "no_such_parser"))

    systems = blocking.available(
        ["liferaft", "managers", "FastAPI"], Options(without=("managers",))
    )

    assert ["liferaft"] == systems
