"""A table behaves like a sorted dictionary."""

import random
from typing import NamedTuple

import pytest

from liferaft.recipes import table


class Row(NamedTuple):
    key: int
    value: int


@pytest.mark.parametrize("seed", range(3))
def test_a_table_agrees_with_a_dictionary_while_it_grows_and_shrinks(seed: int) -> None:
    draw, rows, model = random.Random(seed), list[tuple[Row, ...]](), dict[int, Row]()
    for step in range(3000):
        key, end = draw.randrange(500), draw.choice((None, draw.randrange(500)))
        if draw.random() < (0.8 if step < 1000 else 0.05):
            old = model.get(key)
            model[key] = Row(key, step)
            assert old == table.store(
                rows, model[key], near=draw.choice((None, draw.randrange(30)))
            )
        else:
            assert model.pop(key, None) == table.remove(rows, key)
        start = draw.randrange(500)
        within = [model[k] for k in sorted(model) if start <= k and (end is None or k < end)]

        assert model.get(start) == table.find(rows, start)
        for near in (draw.randrange(30), table.locate(rows, start)[1]):
            assert model.get(start) == table.find(rows, start, near)
        assert within == list(table.rows(rows, start, end))
        assert len(within) == table.count(rows, start, end)
        assert all(0 < len(block) <= 32 for block in rows)
