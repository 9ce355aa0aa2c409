"""Changes of a replicated class. `cluster.upgrades` decides when a new class becomes active.

- `gate`: whether the classes of this node may execute an entry
- `declared`: the version that a class declares
- `fingerprint`: whether the code of a class has changed
- `determinism`: the environment of a class, and the functions that its commands must not call
"""
