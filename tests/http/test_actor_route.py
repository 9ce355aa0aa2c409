"""The gateway's timeouts and schemas for actors.

tests/cli/commands/test_actors.py tests the rest.
"""

import enum
from typing import Literal

import httpx
import pydantic
import pytest

import liferaft
from liferaft.http import Gateway
from liferaft.testing import SimulatedCluster
from tests.actors.harness import Probe, probes, simulated


@pytest.mark.slow
@simulated
async def test_the_status_tells_whether_a_late_call_may_have_run(cluster: SimulatedCluster) -> None:
    gateway, body = Gateway(timeout=5), {"text": "a", "seconds": 10}
    gateway.host_actors(probes)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(gateway)) as web:
        refused = await web.post("http://localhost/Probe/a/slow", json=body)
        async with liferaft.Worker([Probe], cluster=cluster.client()):
            begun = await web.post("http://localhost/Probe/a/slow", json=body)

    assert (503, True) == (refused.status_code, "Retry-After" in refused.headers)
    assert "no worker runs Probe" in refused.json()["detail"]
    assert (504, False) == (begun.status_code, "Retry-After" in begun.headers)


def test_a_class_is_refused_in_place_of_its_actors() -> None:
    with pytest.raises(liferaft.ConfigurationError, match=r"pass Actors\(Class\)"):
        Gateway().host_actors(Probe)  # type: ignore[arg-type] # the mistake under test


def test_literals_of_one_enum_have_a_schema() -> None:
    class Size(enum.StrEnum):
        S = "s"
        L = "l"

    class Filter(pydantic.BaseModel):
        low: Literal[Size.S, "all"]
        high: Literal[Size.L, "all"]
        tagged_low: Literal[Size.S] | str
        tagged_high: Literal[Size.L] | str

    class Shop:
        def find(self, wanted: Filter) -> None: ...

    gateway = Gateway()
    gateway.host_actors(liferaft.Actors(Shop))

    assert 4 == len(gateway.openapi()["components"]["schemas"]["Filter"]["properties"])
