"""The benchmark of everyday operations measures each row beside its peer."""

import shutil

import pytest

from tools.bench import everyday
from tools.bench.everyday import PUT, RANGE, STATUS, UNWATCHED, UPLOAD
from tools.bench.samples import Options


@pytest.mark.slow
@pytest.mark.processes
async def test_each_operation_is_measured_with_its_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    for size in ("RANGE_KEYS", "UPLOAD_ITEMS", "WATCHERS"):
        monkeypatch.setattr(everyday, size, 40)
    expected = {(case, "liferaft") for case in (RANGE, UPLOAD, STATUS, PUT)}
    expected |= {(UPLOAD, "gRPC"), (PUT, UNWATCHED)}
    if shutil.which("etcd"):
        expected.add((RANGE, "etcd"))
        if shutil.which("etcdctl"):
            expected.add((STATUS, "etcd"))

    samples = [each async for each in everyday.everyday(Options(rounds=1, seconds=0.01))]

    assert {(each.case, each.system) for each in samples} == expected
    assert all(each.figures["time"] > 0 for each in samples if each.system == "liferaft")


def test_a_call_that_loses_items_is_not_measured() -> None:
    with pytest.raises(ValueError, match="39 items instead of 40"):
        everyday._time(lambda: 39, 40, 0.01)
