"""Groups that do not exist, have no members, or have only a member id that has not joined yet. `x` is a classic member, and `p` is not."""

from typing import Any

from group_client import Group
from three_brokers import ThreeBrokers, cluster_scenario


def ask_for_id(group: Group, **options: Any) -> None:
    """A JoinGroup without a member id. Kafka responds before it has stored the group that this creates."""
    group.join("x", anonymous=True, **options)
    group.broker.until("a classic group", lambda: [listed["group_type"] for listed in group.listed()] == ["classic"])


def act_as_members(group: Group) -> None:
    """Requests of members that the group does not have."""
    group.beat("p", epoch=5)
    group.beat("p", epoch=-1)
    group.commit("p", epoch=5)
    group.commit("p", epoch=5, version=8)
    group.offsets("p", epoch=5)
    group.offsets("p", epoch=-1)
    group.heartbeat("p", epoch=5)
    group.subscribe("p", subscribed_topic_regex="(")
    group.describe()


@cluster_scenario
def no_group(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    act_as_members(group)
    group.join("p", protocols=())
    group.delete_offsets()
    group.delete()


@cluster_scenario
def emptied_classic_group(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.enter("x")
    group.leave("x")
    act_as_members(group)
    group.join("x", protocols=())
    group.join("x", anonymous=True)
    group.describe()
    group.delete()
    group.describe()


@cluster_scenario
def emptied_consumer_group(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.subscribe("p")
    group.beat("p", epoch=-1)
    act_as_members(group)
    ask_for_id(group)
    group.describe()


@cluster_scenario
def pending_member_id(cluster: ThreeBrokers) -> None:
    """Rejected requests leave the id valid, and DeleteGroups does not."""
    group = cluster.group(cluster.group_topics())
    ask_for_id(group)
    group.describe()
    group.delete_offsets()
    group.delete()
    group.join("x")
    ask_for_id(group)
    act_as_members(group)
    group.join("x")


@cluster_scenario
def rejected_first_join(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    ask_for_id(group, protocols=())
    group.describe()
    group.delete()
    group.describe()
