"""The leases of clients and workers. The timers that end them are methods of `ActorStore`."""

import hashlib
from typing import Final

from msgspec import Struct

from liferaft.recipes.errors import Lost
from liferaft.replicated.object_api import generation, monotonic, random

_RENEWAL_PART: Final = 0.05
"""Moving a timer costs as much as a mail, so a lease is renewed only after this part of it."""


class HolderLease(Struct, gc=False):
    """The right to call the store. After its end, the holder is removed in slices."""

    generation: int
    renewed: float
    has_ended: bool = False

    def check_generation(self) -> None:
        """Raise `Lost` if the lease comes from a backup."""
        # A backup has the clients and turns of its time, but not what they have done since.
        if self.generation != generation():
            raise Lost("the cluster was restored")

    def renew(self, seconds: float) -> bool:
        """Return whether the timer of a lease with this duration has to be set again."""
        if monotonic() <= self.renewed + _RENEWAL_PART * seconds:
            return False
        self.renewed = monotonic()
        return True


def new_lease() -> HolderLease:
    """Return a lease that begins now."""
    return HolderLease(generation(), monotonic())


def new_holder_id() -> int:
    """Return a secret id: it is its holder's only proof of identity."""
    return int(random() * 2**31) << 32 | int(random() * 2**32)


def public_name(holder_id: int) -> str:
    """Return a name that no other cluster gives out, and that does not reveal the id."""
    return hashlib.blake2b(holder_id.to_bytes(8), digest_size=8).hexdigest()
