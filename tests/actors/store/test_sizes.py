"""The bytes that each class and each actor count for the quotas."""

import pytest

import liferaft
from liferaft.actors.mail import Failed, MailEffects, MailRequest, Page, PageDrop
from liferaft.actors.store import actor_store, failed
from liferaft.admin.recipe_warnings import quota_warnings
from liferaft.recipes.quota import Quota, QuotaKind
from liferaft.testing.simulated import SimulatedCluster
from tests.actors.harness import Probe, simulated
from tests.actors.store_bench import Bench, Hand, mail, sent, timer
from tools.sim.checks.actors import check_store


def pages(count: int, size_bytes: int) -> MailEffects:
    return MailEffects(pages=tuple(Page((1, 0), n, n, bytes(size_bytes)) for n in range(count)))


@pytest.fixture
def filled(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> Bench:
    """A store in which each actor has another kind of data."""
    monkeypatch.setattr(failed, "ATTEMPTS_MAX", 1)
    worker = Hand(bench)
    worker.run("history", effects=pages(5, 2000))
    worker.run("state", state=bytes(10_000))
    worker.run("timer", effects=timer(3600, "timer"))
    worker.run("dead", outcome=Failed, error="x" * 2000, traceback="x" * 2000)
    worker.die()
    bench.submit(mail("mail", "message", arguments=bytes(10_000)))
    return bench


def test_the_actors_of_a_class_add_up_to_its_size_and_to_the_quotas(filled: Bench) -> None:
    sizes = filled.store.sizes("A")
    used_bytes = filled.store.quota().used_bytes + filled.store.disk_quota().used_bytes

    on_disk = {"dead": 0, "history": 10_000, "mail": 0, "state": 10_000, "timer": 0}
    assert on_disk == {each.key: each.disk_bytes for each in sizes}
    assert used_bytes == sum(each.size_bytes for each in sizes)
    assert used_bytes == filled.stats.size_bytes
    assert 20_000 == filled.stats.disk_bytes


def test_each_class_has_its_own_metrics(filled: Bench) -> None:
    memory_bytes = filled.store.quota().used_bytes
    filled.submit(MailRequest(0, "message", "B/b", "m"))
    gauges = {(each.name, each.labels.get("class")): each.value for each in filled.clock.gauges()}

    assert memory_bytes == gauges["liferaft_actor_memory_bytes", "A"]
    assert 20_000 == gauges["liferaft_actor_disk_bytes", "A"]
    assert 0 == gauges["liferaft_actor_disk_bytes", "B"]


@pytest.mark.parametrize(("kind", "name"), [("memory", "B"), ("disk", "A")])
def test_the_warning_of_a_quota_names_the_class_that_uses_most_of_it(
    filled: Bench, kind: QuotaKind, name: str
) -> None:
    filled.submit(MailRequest(0, "message", "B/b", "m", bytes(30_000)))

    (warning,) = quota_warnings("ActorStore", Quota(1, 1), kind, filled.store.status())

    assert f"liferaft actors keys {name} --largest --by {kind}" == warning.command


def test_dropped_pages_and_dead_letters_no_longer_count(filled: Bench) -> None:
    filled.store.delete("A/mail")
    filled.store.remove_dead("A", 0, None, is_retried=False)
    Hand(filled).run("history", effects=MailEffects(drops=(PageDrop((1, 0), 3),)))
    filled.advance(1)

    assert 4000 == filled.store.sizes("A", "history")[0].disk_bytes
    check_store("n1", filled.instance)


def test_a_class_is_deleted_only_with_its_last_page(bench: Bench) -> None:
    worker = Hand(bench)
    worker.run(effects=pages(500, 1))
    worker.die()

    is_deleted = any(bench.store.delete_class("A") is None for _ in range(10))

    assert is_deleted
    assert 0 == bench.store.quota().used_bytes
    assert [] == bench.instance._ledger.sums


def test_a_page_of_sizes_ends_early_if_its_actors_have_many_timers(bench: Bench) -> None:
    worker = Hand(bench)
    for key in "abcdef":
        worker.run(key, effects=MailEffects(timers=tuple(sent(key, 60) for _ in range(500))))

    assert list("abcde") == [each.key for each in bench.store.sizes("A")]


@simulated
async def test_sizes_are_listed_in_pages_and_sort_by_size(cluster: SimulatedCluster) -> None:
    probes = liferaft.Actors(Probe)
    for key, length in {"a": 1, "b": 5000, "c": 10}.items():
        await liferaft.asend(probes[key].note, "x" * length)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(actor_store, "KEYS_PER_PAGE", 2)
        sizes = [each async for each in probes.asizes()]

    assert ["a", "c", "b"] == [each.key for each in sorted(sizes)]
