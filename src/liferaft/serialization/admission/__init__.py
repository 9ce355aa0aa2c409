"""The limits and checks on a new value, which apply before a call, a mail or a job is accepted.

No replay runs this package, so it may refuse more or less in each release. Put a new refusal here.

- `item_counts`: refuses too many items, by the bytes alone
- `costs`: the leader's checks of a command, which it cannot leave to the execution
- `checks`: the constraints and validators that only pydantic can check

Four further refusals need the decoded value, and so stand in the converters, behind a test of
`context.Source`. To find them, search for `current_source`.
"""
