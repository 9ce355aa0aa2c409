"""Clients and servers of the present code work with the real code of each release."""

import pytest

from tests.releases.installations import PRESENT
from tests.support.running import output_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def visit(*, client, server):
    """Run the checks of `programs/visitor.py`, and return the number of visits that it prints."""
    with server.start("-c", "import library; library.serve()") as process:
        return int(client.run("visitor.py", output_of(process).readline().strip()))


def test_an_old_client_calls_a_new_server(old):
    assert 801 == visit(client=old, server=PRESENT)


def test_a_new_client_calls_an_old_server(old):
    assert 801 == visit(client=PRESENT, server=old)
