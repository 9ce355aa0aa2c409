"""The sections about actors.

- `calls` measures calls and queries. `systems` runs liferaft and PostgreSQL for it, with the actor
  of `counter`. `restate` runs Restate, with the handlers of `restate_counter`.
- `store` measures the memory that `ActorStore` needs for each actor.
"""
