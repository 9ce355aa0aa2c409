"""What happens to a result only on its way to a client.

No replay runs this package. It may change, as long as the clients and servers of earlier releases
still understand each other; see docs/reference/wire.md.

- `tables`: the short form of a served method's result with many rows under `Any`
- `renamed_fields`: refuses a result whose field the sender may have renamed
"""
