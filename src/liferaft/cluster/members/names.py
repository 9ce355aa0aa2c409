"""The two names of a member: its id in the cluster, and the name in its configuration."""

import re


def configured_name(node_id: str) -> str:
    """Return the `--id` of a member, without the suffix that `--auto-join` may have added.

    This is the name of the member's certificate and token.
    """
    return re.sub(r"\.[0-9a-f]{4}$", "", node_id)
