"""Changes of a replicated class. `cluster.upgrades` decides when a new class becomes active.

- `gate`: whether the classes of this node may execute an entry
- `declared`: the version and the migrations that a class declares
- `fingerprint`: whether the code of a class has changed
- `determinism`: the environment of a class, and the check of its commands
- `varying_functions`: the clocks and other functions that commands must not call
- `shared_variables`: counters and other state outside of the object
"""
