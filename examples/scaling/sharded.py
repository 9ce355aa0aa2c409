"""A key-value store that is split over several clusters: the key decides which one stores it.

Start it with the addresses of each cluster's nodes, such as
`python sharded.py a=127.0.0.1:7401,127.0.0.1:7402 b=127.0.0.1:7411,127.0.0.1:7412`.
"""

import argparse
from collections.abc import Iterable, Mapping
from hashlib import blake2b

import liferaft
from liferaft.recipes import KeyValue


def cluster_of(key: bytes, clusters: Iterable[str]) -> str:
    """Return the name of the cluster that stores `key`.

    Rendezvous hashing: the cluster with the highest hash of its name and the key. When a cluster
    is added, only the keys that it takes over move. Python's `hash` would not work here, because
    it differs between processes.
    """
    return max(clusters, key=lambda name: blake2b(name.encode() + b"\0" + key).digest())


class ShardedStore:
    """A client of several clusters, given as {name: addresses of the nodes}."""

    def __init__(self, clusters: Mapping[str, str]) -> None:
        self.stores = {
            name: liferaft.connect(KeyValue, addresses) for name, addresses in clusters.items()
        }

    def put(self, key: bytes, value: bytes) -> None:
        """Set the value of a key."""
        self.stores[cluster_of(key, self.stores)].put(key, value)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, None if it has none."""
        return self.stores[cluster_of(key, self.stores)].get(key)

    def close(self) -> None:
        """Close the connections to all clusters."""
        for store in self.stores.values():
            liferaft.close(store)


def main() -> None:
    """Write 100 keys, read them again, and print how many keys each cluster stores."""
    parser = argparse.ArgumentParser(description="Store 100 keys in several clusters.")
    parser.add_argument("clusters", nargs="+", metavar="NAME=ADDRESS", help="a cluster of KeyValue")
    clusters = parser.parse_args().clusters
    if not all("=" in each for each in clusters):
        parser.error("give each cluster as NAME=ADDRESS, for example a=127.0.0.1:7401")
    store = ShardedStore(dict(each.split("=", 1) for each in clusters))
    keys = [f"user-{number}".encode() for number in range(100)]
    for key in keys:
        store.put(key, b"value of " + key)
    for key in keys:
        if store.get(key) != b"value of " + key:
            raise SystemExit(f"{key!r} does not have the value that was written")
    for name, cluster in store.stores.items():
        print(f"cluster {name} stores {cluster.status().keys} keys")
    store.close()


if __name__ == "__main__":
    main()
