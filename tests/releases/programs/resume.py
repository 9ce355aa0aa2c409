"""Continues the work that `write_values` has left, with new clients and a new worker."""

import os
import sys
from contextlib import closing
from decimal import Decimal

from samples import ANN, JAM, KIB, MIB, STANDARD_VALUES, TEA
from warehouse import DAY, Alarms, Cart, Line, Warehouse

import liferaft
from liferaft import recipes

ADDRESS, WRITER = sys.argv[1:]
LARGEST_GOODS = MIB - (15 if WRITER == "0.1.0" else 38)


def resume_own_classes():
    warehouse = liferaft.connect(Warehouse, ADDRESS)
    assert 6 == warehouse.order_all([TEA])
    assert 3 == warehouse.charge("Ann", -5)
    alarms = liferaft.connect(Alarms, ADDRESS)
    assert alarms.cancel(2)
    assert alarms.cancel(64 * KIB - 17)
    alarms.want()
    assert (0, [1, 0]) == alarms.contents(rung=2)


def resume_recipes():
    with closing(recipes.Store(ADDRESS)) as store:
        assert store.swap("greeting", "Grüße", "bye")
    with closing(recipes.Jobs("orders", Line, cluster=ADDRESS)) as orders:
        orders.put(TEA, key="once")
        for expected in (JAM, TEA):
            with orders.take() as task:
                assert expected == task.value
        assert (0, 1) == (orders.counts().ready, orders.counts().delayed)
    with recipes.Session(ADDRESS) as session:
        holder = session.leader("deploy")
        assert "first" == holder.value
        with session.lock("another") as grant:
            assert holder.token < grant.token
    with closing(recipes.RateLimit("mail", 1, per=DAY, cluster=ADDRESS)) as mail:
        assert (False, True) == (mail.allow("ann"), mail.allow("bob"))
    with closing(recipes.Counters(ADDRESS)) as counters:
        assert 43 == counters.add("visits")


def resume_actors(carts):
    assert not liferaft.send_once("i" * 256, carts["waiting"].add, JAM)
    assert ([TEA], ANN, [STANDARD_VALUES]) == carts["ann"].contents()
    assert ([TEA, JAM], ANN, [STANDARD_VALUES, LARGEST_GOODS]) == carts["waiting"].contents(notes=2)
    assert ([JAM], None, []) == carts["snoozing"].contents(lines=1)
    assert carts["timers"].cancel(Line("later", Decimal(999)))
    assert 1 == carts.retry_dead()
    assert [JAM] == carts["dead"].contents(lines=1)[0]
    assert (MIB - 163, []) == carts["state"].sizes()
    assert (0, [MIB - 15, MIB - 50, MIB - 50, 2000, MIB - 1956]) == carts["history"].sizes()


os.environ["SHOP_IS_OPEN"] = "1"
with liferaft.deadline(60):
    resume_own_classes()
    resume_recipes()
    with liferaft.Worker([Cart], cluster=ADDRESS):
        resume_actors(liferaft.Actors(Cart, cluster=ADDRESS))
