"""Both forms of `Admin` have typed methods, and their results can be named."""

from typing import assert_type

import liferaft
from liferaft.types import Membership


async def use(address: str) -> None:
    assert_type(liferaft.Admin(cluster=address).members(), Membership)
    assert_type(await liferaft.AsyncAdmin(cluster=address).members(), Membership)
    liferaft.Admin().add("n4", address, learner=True)
