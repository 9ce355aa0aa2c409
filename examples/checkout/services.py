"""A stand-in for a warehouse, a payment provider and a carrier. Their records are in a file."""

import os
import sqlite3
import time
from contextlib import closing


def request(action: str, *, idempotency_key: str) -> str:
    """Perform an action unless its key is known, and return the same receipt in both cases."""
    if os.environ.get("DOWN") in action.split():
        raise ConnectionError(f"cannot {action}: the service is down")
    with closing(sqlite3.connect("services.db")) as database, database:
        database.execute("CREATE TABLE IF NOT EXISTS actions (key PRIMARY KEY, action)")
        row = idempotency_key, action
        is_new = database.execute("INSERT OR IGNORE INTO actions VALUES (?, ?)", row).rowcount
    print(f"{action}: {'done' if is_new else 'already done'}", flush=True)
    if is_new and action.startswith("charge"):
        # The worst moment for a crash: the customer has paid, and the caller does not know it.
        time.sleep(float(os.environ.get("CHARGE_SECONDS", "20")))
    return f"{action}: receipt {idempotency_key[:8]}"
