"""A node with authentication sends the details of an exception only to admins and nodes."""

import asyncio
import logging
import math
import traceback

import pytest

import liferaft
from liferaft.actors.store import ActorStore
from liferaft.client.node_settings import NodeSettings
from liferaft.node.local_cluster import free_addresses
from liferaft.node.runner import serve_node
from liferaft.rpc.server import withheld
from liferaft.rpc.server.access import add_token

pytestmark = pytest.mark.slow


class Shop:
    @liferaft.raises(ValueError)
    def refuse(self) -> None:
        raise ValueError("try again") from OSError("the secret cause")

    @liferaft.query
    def fail(self) -> None:
        raise ValueError("try again") from OSError("the secret cause")


class Cart(Shop):
    def crash(self) -> None:
        raise ValueError("try again") from OSError("the secret cause")

    def fill(self) -> None: ...


async def printed_errors(client):
    shop = await client.aconnect(Shop)
    cart = liferaft.Actors(Cart, cluster=client)["a"]
    await liferaft.acall(cart.fill)
    texts = []
    for method in (shop.refuse, shop.fail, cart.refuse, cart.fail, cart.crash):
        with pytest.raises(ValueError, match="try again") as raised:
            await liferaft.acall(method)
        texts.append("".join(traceback.format_exception(raised.value)))
    await liferaft.aclose(shop)
    return texts


async def test_replicated_objects_and_actors_follow_the_rule(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(withheld, "INTERVAL", math.inf)
    caplog.set_level(logging.INFO, "liferaft")
    (address,) = free_addresses(1)
    tokens = tmp_path / "tokens.json"
    (tmp_path / "peer.token").write_text(add_token(tokens, "n1", ["peer"]))
    client, admin, of_worker = (
        liferaft.Client(address, token=add_token(tokens, role, [role]), timeout=60)
        for role in ("client", "admin", "worker")
    )
    settings = NodeSettings(
        id="n1",
        peers=f"n1={address}",
        data=str(tmp_path / "n1"),
        segment_bytes=64 * 1024,
        tokens=str(tokens),
        token_file=str(tmp_path / "peer.token"),
    )
    stop = asyncio.Event()
    objects = {"Shop": Shop(), "ActorStore": ActorStore()}
    node = asyncio.ensure_future(serve_node(settings, objects, stop=stop, on_listening=print))
    worker = liferaft.Worker([Cart], cluster=of_worker)
    working = asyncio.ensure_future(worker.arun())
    try:
        hidden = await printed_errors(client)
        shown = await printed_errors(admin)
    finally:
        worker.stop()
        await working
        stop.set()
        await node

    assert [False] * 5 == ["secret" in each for each in hidden]
    assert [True] * 5 == ["in the log of the server or worker" in each for each in hidden]
    assert [True] * 5 == ["OSError: the secret cause" in each for each in shown]
    assert "refuse raised the declared exception ValueError" in caplog.text
    assert 1 == caplog.text.count("refuse raised a declared exception")
