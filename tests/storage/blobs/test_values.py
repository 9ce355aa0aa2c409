"""Ids, the compressed form, and manifests."""

import tracemalloc

import pytest

from liferaft.storage.blobs.values import Manifest, batches, id_of, pack, size_of, verify


def test_an_id_is_the_start_of_the_hash_and_the_size() -> None:
    """The hash is the first example of FIPS 180-2."""
    expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff6100000003"
    assert expected == id_of(b"abc").hex()
    assert 3 == size_of(id_of(b"abc"))


def test_no_flipped_bit_gives_another_value() -> None:
    data = bytes(range(100))
    blob = id_of(data)
    packed = pack({blob: data})[blob]
    assert data == verify({blob: packed})[blob].data
    for bit in range(8 * len(packed)):
        flipped = (int.from_bytes(packed) ^ (1 << bit)).to_bytes(len(packed))
        assert all(each.data == data for each in verify({blob: flipped}).values())


@pytest.mark.parametrize("packed", [None, b"", b"abc"])
def test_other_bytes_are_no_value(packed: bytes | None) -> None:
    assert {} == verify({id_of(b"abc"): packed})


def test_a_forged_value_is_not_expanded() -> None:
    forged = pack({id_of(b"abc"): bytes(20_000_000)})
    tracemalloc.start()
    try:
        assert {} == verify(forged)
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


def test_a_batch_exceeds_its_limit_only_with_one_value() -> None:
    ids = [id_of(bytes(size)) for size in (30, 4, 6, 1, 30, 2)]
    assert [[30], [4, 6], [1], [30], [2]] == [list(map(size_of, e)) for e in batches(ids, 10)]


def test_a_manifest_is_a_sorted_set() -> None:
    a, b, c, d, e = (bytes([number]) * 32 for number in range(5))
    manifest = Manifest.of([d, b, d])
    assert [b, d] == list(manifest)
    assert [b, d] == [each for each in (a, b, c, d, e) if each in manifest]
    assert [b, d] == list(manifest.between(b, d))
    assert [d] == list(manifest.between(c, e))
    assert a not in Manifest()
