"""Tests that open sockets run on the event loops of asyncio and uvloop, the others on asyncio's."""

import asyncio
from collections.abc import Callable, Mapping

import pytest
import uvloop

from tests.support.certificates import Files

TESTS_OF_SOCKETS = {
    "test_base.py",
    "test_system.py",
    "test_tcp.py",
    "test_tls_openssl.py",
    "test_tls_stream.py",
    "test_unix.py",
}


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    return Files(tmp_path_factory.mktemp("ours"))


@pytest.fixture(scope="module")
def untrusted(tmp_path_factory: pytest.TempPathFactory) -> Files:
    return Files(tmp_path_factory.mktemp("theirs"))


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    if item.path.name in TESTS_OF_SOCKETS:
        return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
    return {"asyncio": asyncio.new_event_loop}
