"""The sections about actors.

- `calls` measures calls, messages and watches. `systems` runs liferaft and PostgreSQL for it, with
  the actor of `counter`. `restate` runs Restate, with the handlers of `restate_counter`.
- `store` measures the memory of `ActorStore`, and its methods in their worst cases. `timed_store`
  measures the methods inside a node.
- `large_state` measures nodes with gigabytes of actors, and `history` a chat `room` that grows.
"""
