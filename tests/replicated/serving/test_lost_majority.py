"""The errors that clients get from a cluster without a majority."""

import pytest

from liferaft.errors import DeadlineExceeded, NoLeader
from liferaft.recipes.kv import KeyValue
from liferaft.testing.simulated import SimulatedCluster
from tests.support.stubs import stub_of


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_lost_majority_is_reported_with_the_reason_for_each_node(seed: int) -> None:
    async def scenario() -> None:
        store = stub_of(cluster, KeyValue)
        await store.put(b"a", b"1")
        leader = await cluster.wait_leader()
        first, second = (each for each in cluster.nodes if each != leader)
        cluster.crash(first)
        cluster.crash(second)
        summary = f"1 of 3 nodes answers, no majority.* cannot reach {first} .* {second} "

        with pytest.raises(DeadlineExceeded, match=f"may have been executed.*{summary}"):
            await store.put(b"a", b"2")
        with pytest.raises(NoLeader, match=summary) as raised:
            await store.put(b"a", b"3")
        assert 3 == len(str(raised.value).partition("This client tried: ")[2].split("; "))
        with pytest.raises(NoLeader, match=summary):
            await stub_of(cluster, KeyValue, nodes=[leader]).get(b"a")

    with SimulatedCluster(KeyValue, seed=seed) as cluster:
        cluster.run(scenario())


@pytest.mark.slow
def test_paused_nodes_do_not_hide_the_one_that_answers() -> None:
    with SimulatedCluster(KeyValue) as cluster:
        cluster.run(cluster.wait_leader())
        cluster.pause("n1")
        cluster.pause("n2")
        cluster.sleep(20)
        with pytest.raises(NoLeader, match="1 of 3 nodes answers, no majority"):
            cluster.run(stub_of(cluster, KeyValue, timeout=4).get(b"a"))
        cluster.resume("n1")
        cluster.resume("n2")


@pytest.mark.slow
def test_a_client_of_a_cut_off_node_is_not_told_that_the_cluster_lacks_a_leader() -> None:
    with SimulatedCluster(KeyValue) as cluster:
        leader = cluster.run(cluster.wait_leader())
        follower = next(each for each in cluster.nodes if each != leader)
        cluster.partition([follower])
        cluster.sleep(10)
        store = stub_of(cluster, KeyValue, nodes=[follower])
        cluster.cut(*((host, leader) for host in cluster.world.client_hosts))

        with pytest.raises(NoLeader, match=r"^no leader could be reached"):
            cluster.run(store.get(b"a"))

        assert leader == cluster.leader
        cluster.heal()
