"""`ActorStore`: the replicated class that holds the states and the mail of all actors."""

from liferaft.actors.store.actor_store import ActorStore

__all__ = ["ActorStore"]
