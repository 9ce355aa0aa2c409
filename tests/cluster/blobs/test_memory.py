"""Which blobs a state may name, and the cache."""

from contextlib import suppress

from liferaft.cluster.blobs.memory import BlobLimits, BlobMemory
from liferaft.storage.blobs.values import Manifest, Verified, id_of


def test_a_blob_that_is_made_again_during_a_snapshot_counts_as_new() -> None:
    memory = BlobMemory()
    again = memory.add(b"again")
    memory.add(b"dropped")
    with memory.snapshot():
        memory.add(b"again")
    assert [again] == list(memory.needed())
    assert {again: b"again"} == memory.unwritten
    assert 5 == memory.unwritten_bytes


def test_a_failed_snapshot_forgets_nothing() -> None:
    memory = BlobMemory()
    memory.add(b"before")
    with suppress(OSError), memory.snapshot():
        memory.add(b"during")
        raise OSError
    assert [b"before", b"during"] == list(map(memory.find, memory.needed()))
    assert 1 == len(memory.periods)


def test_a_snapshot_keeps_its_blobs_if_the_state_is_replaced_meanwhile() -> None:
    memory = BlobMemory()
    own = memory.add(b"own")
    with memory.snapshot() as period:
        memory.installed(Manifest.of([id_of(b"fetched")]))
        assert b"own" == memory.find(own)
        period.manifest = Manifest.of([own])
    assert memory.is_needed(id_of(b"fetched"))


def test_the_cache_drops_the_value_that_was_used_longest_ago() -> None:
    memory = BlobMemory()
    memory.limits = BlobLimits(cache_bytes=2)
    for data in (b"a", b"b", b"c", b"d"):
        memory.loaded({id_of(data): Verified(data, b"")})
        memory.find(id_of(b"a"))
    assert [b"a", None, b"c", b"d"] == [memory.find(id_of(e)) for e in (b"a", b"b", b"c", b"d")]


def test_a_blob_that_has_returned_during_a_search_is_not_lost() -> None:
    memory = BlobMemory()
    memory.missing.add(id_of(b"a"))
    memory.add(b"a")
    assert set() == memory.missing.note_lost([id_of(b"a")]) == memory.missing.lost
