"""Changes of the hosted classes while the cluster runs. `replicated.versions` checks each entry.

- `active_code`: which class may execute the entries of the log
- `coordinator`: the leader's decision when the active code changes
- `state_transfer`: fetches the state of another member when this node cannot apply an entry
- `own_state`: first sets a state that differs aside
- `dry_run`: tries a migration on a copy of the state, at a node's start and on the leader
- `unstorable`: refuses changed code while the old code cannot store its state
"""
