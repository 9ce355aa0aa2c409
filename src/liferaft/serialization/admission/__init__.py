"""The limits and checks on a new value: a call, a mail or a job before it runs for the first time.

No replay runs this package, so put a new refusal here. It needs an upgrade step in CHANGELOG.md,
because a worker also applies it to some mails and jobs that are already waiting.

- `item_counts`: refuses too many items, by the bytes alone
- `costs`: the leader's checks of a command, which it cannot leave to the execution
- `checks`: the constraints and validators that only pydantic can check

Four more refusals happen during the decoding, so they stand elsewhere, behind a test of
`context.Source`: in `converters.decimals`, `types.standard_containers` (the counts of a `Counter`),
`records.pydantic_models` (an ignored alias) and `records.import_strings`.
"""
