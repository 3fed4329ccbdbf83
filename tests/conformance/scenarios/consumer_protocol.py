"""Groups of the consumer protocol (KIP-848) over many steps. Topic `a` has three partitions and topic `b` has one."""

import contextlib

from group_client import TIMEOUT_MS, Group
from three_brokers import ThreeBrokers, cluster_scenario

RANGE = {"server_assignor": "range"}


def stable_pair(cluster: ThreeBrokers, instance: str | None = None) -> Group:
    """`p` owns a-0 and a-1, and `q` owns a-2."""
    group = cluster.group(cluster.group_topics())
    group.subscribe("p", instance=instance, **RANGE)
    group.acknowledge("p")
    group.subscribe("q", **RANGE)
    group.acknowledge("p", "p", "q", "q")
    return group


@cluster_scenario
def lost_responses(cluster: ThreeBrokers) -> None:
    """The previous epoch is accepted only from a member that owns nothing beyond its assignment."""
    group = stable_pair(cluster)
    group.beat("p", "previous", owned="assigned")
    group.beat("p", "previous", owned="before")
    group.beat("p", "previous")
    group.beat("p", "future", owned="assigned")
    group.beat("p", owned="assigned", topics="a", rebalance_timeout_ms=TIMEOUT_MS)
    group.describe()


@cluster_scenario
def static_replacement(cluster: ThreeBrokers) -> None:
    """Another process takes over an instance id once its member has left with epoch -2."""
    group = stable_pair(cluster, instance="one")
    group.subscribe("t", instance="one", **RANGE)
    group.beat("p", epoch=-2)
    group.describe()
    group.acknowledge("q")
    group.subscribe("t", instance="one", **RANGE)
    group.acknowledge("p", "t", "q")
    group.commit("p")
    group.commit("t")
    group.describe()
    group.beat("t", epoch=-1)
    group.acknowledge("q")
    group.describe()


def await_assignment(cluster: ThreeBrokers, group: Group, expected: dict[str, list[int]]) -> None:
    """Sends heartbeats of `p`, which are not recorded, until it has the expected assignment. Records the assignment that it has then."""

    def reached() -> bool:
        group.acknowledge("p")
        cluster.transcript.popitem()
        return group.members["p"].assigned == expected

    with contextlib.suppress(AssertionError):
        cluster.until("the assignment", reached)
    cluster.note("the assignment of p", group.members["p"].assigned)
