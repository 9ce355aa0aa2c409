"""Adds to the data of `write_values`, and leaves what `resume` expects."""

import sys
from contextlib import closing

from samples import ANN, JAM, STANDARD_VALUES
from warehouse import Cart, Warehouse

import liferaft
from liferaft import recipes

(ADDRESS,) = sys.argv[1:]

with liferaft.deadline(60):
    warehouse = liferaft.connect(Warehouse, ADDRESS)
    warehouse.register(ANN.model_copy(update={"name": "Bob"}))
    for value in STANDARD_VALUES:
        warehouse.keep(value)
    with closing(recipes.Store(ADDRESS)) as store:
        store.put("added", "later")
    with closing(recipes.Jobs("work", cluster=ADDRESS)) as jobs:
        jobs.put("added")
    with closing(liferaft.Actors(Cart, cluster=ADDRESS)) as carts:
        liferaft.send(carts["added"].add, JAM)
