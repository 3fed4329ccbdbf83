"""Groups with members of both protocols, and conversions between the protocols. `x` and `y` are classic members, and `p` is not."""

from group_client import Group
from three_brokers import ThreeBrokers, cluster_scenario

RANGE = {"server_assignor": "range"}


def classic_group(cluster: ThreeBrokers, user_data: bytes | None = None) -> Group:
    group = cluster.group(cluster.group_topics())
    group.enter("x")
    group.sync("x", user_data=user_data)
    return group


@cluster_scenario
def upgrade_and_downgrade(cluster: ThreeBrokers) -> None:
    group = classic_group(cluster)
    group.commit("x")
    group.subscribe("p", **RANGE)
    group.describe()
    group.heartbeat("x")
    group.commit("x", version=8)
    group.join("x")
    group.sync("x")
    group.acknowledge("p", "p")
    group.heartbeat("x")
    group.commit("x", "future")
    group.describe()
    group.beat("p", epoch=-1)
    group.heartbeat("x")
    group.join("x")
    group.sync("x")
    group.describe()
    group.offsets()


@cluster_scenario
def cooperative_member(cluster: ThreeBrokers) -> None:
    """A classic member that keeps its partitions while it joins needs a second round to release one."""
    group = classic_group(cluster)
    group.subscribe("p", **RANGE)
    for _ in range(2):
        group.heartbeat("x")
        group.join("x", owned="assigned")
        group.sync("x")
        group.acknowledge("p")
    group.heartbeat("x")
    group.describe()
    group.leave("x")
    group.acknowledge("p")
    group.describe()


@cluster_scenario
def custom_assignor(cluster: ThreeBrokers) -> None:
    """User data in an assignment shows a custom assignor, and such a group is not converted."""
    group = classic_group(cluster, user_data=b"tasks")
    group.subscribe("p")
    group.heartbeat("x")
    group.describe()


@cluster_scenario
def no_common_protocol(cluster: ThreeBrokers) -> None:
    group = classic_group(cluster)
    group.subscribe("p", "b")
    group.join("y", protocols=("sticky",))
    group.join("y", protocols=("sticky",), instance="one")
    group.join("y", protocol_type="connect")
    group.join("y", protocols=("sticky", "range"))
    group.describe()


@cluster_scenario
def other_protocol_type(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.enter("x", protocol_type="connect")
    group.sync("x", protocol_type="connect")
    group.subscribe("p")
    group.heartbeat("x")
    group.delete_offsets()
    group.describe()


@cluster_scenario
def static_member_changes_protocol(cluster: ThreeBrokers) -> None:
    """One instance restarts with the consumer protocol, and later with the classic one again."""
    group = cluster.group(cluster.group_topics())
    group.join("x", instance="one")
    group.sync("x")
    group.subscribe("p", instance="one")
    group.acknowledge("p")
    group.heartbeat("x")
    group.describe()
    group.beat("p", epoch=-2)
    group.join("y", instance="one")
    group.sync("y")
    group.heartbeat("y")
    group.describe()


@cluster_scenario
def empty_group_changes_protocol(cluster: ThreeBrokers) -> None:
    """An empty group takes the protocol of its next member, and keeps its offsets."""
    group = classic_group(cluster)
    group.commit("x")
    group.leave("x")
    group.subscribe("p")
    group.commit("p", partition=1)
    group.beat("p", epoch=-1)
    group.describe()
    group.enter("y")
    group.sync("y")
    group.describe()
    group.offsets()


@cluster_scenario
def downgrade_with_member_behind(cluster: ThreeBrokers) -> None:
    """A classic member is told to join once there is a new target assignment. A downgrade makes the group epoch the generation."""
    group = classic_group(cluster)
    group.subscribe("p", **RANGE)
    group.subscribe("q", **RANGE)
    group.join("x")
    group.join("x", protocols=("sticky",))
    group.beat("q", epoch=-1)
    group.heartbeat("x")
    group.acknowledge("p")
    group.heartbeat("x")
    group.beat("p", epoch=-1)
    group.heartbeat("x")
    group.describe()
    group.acknowledge("p")


@cluster_scenario
def upgrade_during_rebalance(cluster: ThreeBrokers) -> None:
    """A JoinGroup that waits is interrupted, also by an upgrade that fails. Its sender stays a member."""
    group = classic_group(cluster)
    group.enter("y", wait=False)
    group.await_state("PreparingRebalance")
    group.subscribe("p", subscribed_topic_regex="(")
    group.receive("y")
    group.subscribe("p", "b")
    group.heartbeat("y", epoch="future")
