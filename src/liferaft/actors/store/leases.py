"""The leases of clients and workers. The timers that end them are methods of `ActorStore`."""

import hashlib
from typing import Final

from msgspec import Struct

from liferaft.recipes.errors import Lost
from liferaft.replicated.object_api import generation, monotonic, random

_RENEWAL_PART: Final = 0.05
"""The fraction of a lease's duration that must pass before the lease is renewed again. Rescheduling
its timer costs as much as handling a mail, so the store does not do that in every call."""


class HolderLease(Struct, gc=False):
    """The right of a client or a worker, the *holder*, to call the store.

    When the lease expires, the store deletes the holder's records in batches, so that other
    commands can run in between.
    """

    generation: int
    renewed: float
    has_ended: bool = False

    def check_generation(self) -> None:
        """Raise `Lost` if the lease comes from a backup."""
        # A backup contains the clients and turns that existed when it was taken. Their processes
        # have continued since then, so what they send would not match the restored state.
        if self.generation != generation():
            raise Lost("the cluster was restored")

    def renew(self, seconds: float) -> bool:
        """Renew a lease that lasts `seconds`, unless it was renewed very recently.

        Return True if it was renewed. The caller must then reschedule the timer that ends it.
        """
        if monotonic() <= self.renewed + _RENEWAL_PART * seconds:
            return False
        self.renewed = monotonic()
        return True


def new_lease() -> HolderLease:
    """Return a lease that begins now."""
    return HolderLease(generation(), monotonic())


def new_holder_id() -> int:
    """Return a random id for a new client or worker.

    The id must stay secret, because it is its holder's only proof of identity.
    """
    return int(random() * 2**31) << 32 | int(random() * 2**32)


def public_name(holder_id: int) -> str:
    """Return a name for a client or worker that hides its secret id.

    The name is unique across clusters.
    """
    return hashlib.blake2b(holder_id.to_bytes(8), digest_size=8).hexdigest()
