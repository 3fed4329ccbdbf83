"""Groups of the classic protocol over several generations."""

from typing import Any

from group_client import Group
from three_brokers import ThreeBrokers, cluster_scenario


def stable_pair(cluster: ThreeBrokers, **options: Any) -> Group:
    """`x` leads and `y` follows. `options` apply to the JoinGroup of `y`."""
    group = cluster.group(cluster.group_topics())
    group.enter("x", protocols=("range", "sticky"))
    group.sync("x")
    if "instance" in options:
        group.join("y", wait=False, **options)
    else:
        group.enter("y", wait=False, **options)
    complete_rebalance(group, "y")
    return group


def complete_rebalance(group: Group, follower: str, protocol: str = "range") -> None:
    """The follower's JoinGroup is pending. The leader `x` joins too, and both get their assignments."""
    group.await_state("PreparingRebalance")
    group.heartbeat("x")
    group.join("x", protocols=("range", "sticky"))
    group.receive(follower)
    group.sync("x", protocol_name=protocol)
    group.sync(follower, protocol_name=protocol)


@cluster_scenario
def classic_rejoin(cluster: ThreeBrokers) -> None:
    """A follower that joins again causes a rebalance only if its subscription has changed. The leader always does."""
    group = stable_pair(cluster)
    group.join("y")
    group.heartbeat("x")
    group.join("y", "ab", wait=False)
    complete_rebalance(group, "y")
    group.join("x", protocols=("range", "sticky"), wait=False)
    group.await_state("PreparingRebalance")
    group.sync("y")
    group.join("y", "ab")
    group.receive("x")
    group.describe()


@cluster_scenario
def commit_across_generations(cluster: ThreeBrokers) -> None:
    group = stable_pair(cluster)
    for epoch in ("current", "previous", "future", -1):
        group.commit("x", epoch)
    group.commit(None)
    group.leave("y")
    group.commit("x")
    group.commit("y")
    group.join("x")
    group.commit("x")
    group.commit("x", "previous")
    group.sync("x")
    group.commit("x")
    group.delete_offsets("a")
    group.delete_offsets("b")
    group.leave("x")
    group.commit("x")
    group.commit(None, partition=1)
    group.offsets()
    group.describe()


@cluster_scenario
def protocol_change(cluster: ThreeBrokers) -> None:
    """The group uses a protocol that all members support, and rejects a member that has none in common with them."""
    group = stable_pair(cluster, protocols=("range", "sticky"))
    group.join("y", protocols=("sticky",), wait=False)
    complete_rebalance(group, "y", "sticky")
    group.describe()
    group.join("z", protocols=("range",))
    group.join("z", protocols=("sticky",), protocol_type="connect")
    group.leave("y")
    group.join("x", protocols=("range", "sticky"))
    group.sync("x", protocol_name="sticky")
    group.sync("x")
    group.describe()


@cluster_scenario
def static_restart(cluster: ThreeBrokers) -> None:
    """KIP-345: a restarted static member keeps its assignment, unless the group needs another protocol. The old process is fenced."""
    group = stable_pair(cluster, instance="one", protocols=("range", "sticky"))
    group.join("w", instance="one", protocols=("range", "sticky"))
    group.heartbeat("x")
    group.sync("w")
    group.heartbeat("y")
    group.commit("y")
    group.leave("y")
    group.join("v", instance="one", protocols=("sticky",), wait=False)
    complete_rebalance(group, "v", "sticky")
    group.describe()
    group.leave("v", by_instance=True)
    group.heartbeat("v")
    group.heartbeat("x")


@cluster_scenario
def leader_leaves_during_sync(cluster: ThreeBrokers) -> None:
    group = stable_pair(cluster)
    group.join("y", "ab", wait=False)
    group.await_state("PreparingRebalance")
    group.join("x")
    group.receive("y")
    group.sync("y", wait=False)
    group.leave("x")
    group.receive("y")
    group.join("y", "ab")
    group.sync("y")
    group.describe()


@cluster_scenario
def pending_member_leaves(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.join("y", instance="one")
    group.sync("y")
    group.join("x")
    group.leave("x")
    group.heartbeat("y")


@cluster_scenario
def offsets_of_the_generation(cluster: ThreeBrokers) -> None:
    """OffsetDelete goes by the subscriptions that the generation began with, also before its assignment."""
    group = cluster.group(cluster.group_topics())
    group.join("y", instance="one")
    group.delete_offsets("b")
    group.sync("y")
    group.join("y", "b", instance="one", anonymous=True)
    group.delete_offsets("a")
    group.delete_offsets("b")
