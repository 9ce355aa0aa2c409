"""liferaft's own workloads for the simulator: `python -m tools.sim`.

The simulator itself is in the library, where `liferaft sim` runs it with a user's class. This
package adds the workloads, faults and checks that need classes of our own.
docs/development/chaos.md says what the runs check.

- `run`: one run. It extends the library's `Simulation`, as `options` and `world` extend its
  options and its `World`.
- `builtin`: the default workload, a to-do list and a `dictionary`.
- `recipes`: the workloads of the recipes. `scenario` is their base class.
- `actors`: the workload of actors, with `actor_classes` and `restore`.
- `older_copy`: runs in which a disk is set back, with their own properties.
- `rules`: runs that begin with the rules of liferaft 0.1.0.
- `faults`: further faults. Those that need slow queries use `costly`, and those that change the
  hosted code use `tally`.
- `checks`: further checks of the nodes.
"""
