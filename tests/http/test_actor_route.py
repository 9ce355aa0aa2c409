"""The gateway's timeouts for actors. tests/cli/test_actors.py tests its other answers."""

import httpx
import pytest

import liferaft
from liferaft.http import Gateway
from liferaft.testing import SimulatedCluster
from tests.actors.harness import Probe, probes, simulated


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
