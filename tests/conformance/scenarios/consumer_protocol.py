"""Groups of the consumer protocol (KIP-848) over many steps. Topic `a` has three partitions and topic `b` has one."""

import contextlib

from group_client import TIMEOUT_MS, Group
from three_brokers import ADMIN_TIMEOUT_MS, ThreeBrokers, cluster_scenario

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
def reconciliation(cluster: ThreeBrokers) -> None:
    """A partition moves only after its owner has revoked it."""
    group = cluster.group(cluster.group_topics())
    group.subscribe("p", **RANGE)
    group.subscribe("q", "ab", **RANGE)
    group.describe()
    group.acknowledge("p")
    group.beat("p", owned="before")
    group.acknowledge("q")
    group.describe()
    group.acknowledge("p", "q", "q")
    group.describe()
    group.beat("p", epoch=-1)
    group.acknowledge("q")
    group.describe()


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
def rejoin(cluster: ThreeBrokers) -> None:
    """A known member joins again with epoch 0: when it is stable, when it is revoking, and with another subscription."""
    group = stable_pair(cluster)
    group.subscribe("p", **RANGE)
    group.acknowledge("p", "q")
    group.subscribe("r", **RANGE)
    group.acknowledge("p")
    group.subscribe("p", **RANGE)
    group.acknowledge("q", "q", "r")
    group.subscribe("p", "b", **RANGE)
    group.acknowledge("p", "q", "q", "r")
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


@cluster_scenario
def static_rejoin(cluster: ThreeBrokers) -> None:
    """A static member joins again with its own member id, without and after leaving."""
    group = stable_pair(cluster, instance="one")
    group.subscribe("p", instance="one", **RANGE)
    group.acknowledge("p", "q")
    group.beat("p", epoch=-2)
    group.subscribe("p", instance="one", **RANGE)
    group.acknowledge("p", "q")
    group.describe()


@cluster_scenario
def commit_across_epochs(cluster: ThreeBrokers) -> None:
    """KIP-1251: an older epoch may commit the partitions that the member has owned since that epoch."""
    group = stable_pair(cluster)
    for partition in (0, 2):
        for epoch in ("previous", "current", "future", -1):
            group.commit("p", epoch, partition=partition)
    group.commit("p", version=8)
    group.commit(None)
    group.beat("q", epoch=-1)
    group.acknowledge("p")
    for partition in (0, 2):
        for epoch in ("first", "previous", "current"):
            group.commit("p", epoch, partition=partition)
    group.commit("p", "previous", topic="b")
    group.commit("q")
    for epoch in ("previous", "current", "future"):
        group.offsets("p", epoch)


@cluster_scenario
def assignor_change(cluster: ThreeBrokers) -> None:
    group = cluster.group(cluster.group_topics())
    group.subscribe("p", "ab")
    group.acknowledge("p")
    for assignor in ("range", "range", "uniform", "unknown"):
        group.beat("p", server_assignor=assignor)
        group.describe()


@cluster_scenario
def subscription_change_while_revoking(cluster: ThreeBrokers) -> None:
    """A member that drops a topic while it revokes partitions is not assigned that topic again."""
    group = cluster.group(cluster.group_topics())
    group.subscribe("p", "ab", **RANGE)
    group.acknowledge("p")
    group.subscribe("q", **RANGE)
    group.acknowledge("p")
    group.beat("p", topics="a", owned={"a": [0, 1, 2], "b": [0]})
    group.describe()
    group.acknowledge("p", "p", "q")
    group.describe()


@cluster_scenario
def topic_changes(cluster: ThreeBrokers) -> None:
    """The assignment follows added partitions and a deleted topic. The offsets of a subscribed topic cannot be deleted."""
    group = cluster.group(cluster.group_topics())
    group.subscribe("p", "ab")
    group.commit("p")
    group.delete_offsets("a")
    group.delete()
    cluster.do("CreatePartitions", topics=[{"name": group.topics["b"], "count": 2, "assignments": None}], timeout_ms=ADMIN_TIMEOUT_MS)
    await_assignment(cluster, group, {"a": [0, 1, 2], "b": [0, 1]})
    cluster.remove(group.topics["b"])
    await_assignment(cluster, group, {"a": [0, 1, 2]})
    group.beat("p", topics="")
    group.acknowledge("p")
    group.delete_offsets("a")
    group.offsets()


@cluster_scenario
def pattern_subscription(cluster: ThreeBrokers) -> None:
    """A pattern in the syntax of RE2/J matches whole topic names."""
    topics = {"a": cluster.create("x.orders_2024", [1]), "b": cluster.create("x-other", [1])}
    both, first = {"a": [0], "b": [0]}, {"a": [0]}
    for suffix, expected in {
        ".*": both,
        r"\.orders": {},
        r"\.\w{11}": first,
        r"[.-][\w-]{1,20}": both,
        r"[\w-.]+": both,
        r"\Q.orders_\E\d+": first,
        r"\.(orders.*|{env})": first,
        r"(?i)\.ORDERS_[[:digit:]]{4}": first,
        r"\.(?P<name>\pL+)_.{1,249}": first,
    }.items():
        group = cluster.group(topics)
        group.subscribe("p", None, subscribed_topic_regex=f"{cluster.prefix}-x{suffix}")
        # Kafka resolves a pattern in the background, so only the error code of the first response is comparable.
        title, response = cluster.transcript.popitem()
        cluster.note(title, {"error_code": response["error_code"]})
        if response["error_code"] == 0:
            await_assignment(cluster, group, expected)


@cluster_scenario
def pattern_syntax(cluster: ThreeBrokers) -> None:
    group = cluster.group({})
    valid = ["a{", "a{,3}", "a{1000}", r"\Qa(", r"[a\]]", "[]a]", r"\x{41}", r"\101", "(?s:.)", "(?<n>a)", r"\Aa\z", "[a&&b]", r"\p{Greek}"]
    invalid = ["(", "a)|(b", "[a", "a{1001}", "a{2,1}", "a**", "a++", "*a", "(?=a)", "(?<!a)", r"(a)\1", "(?x)a", r"\Z", "[z-a]", "a\\"]
    for number, pattern in enumerate(valid + invalid + [r"\u0041", r"\p{Unknown}", "(?P<n>a)(?P<n>b)", r"\h", r"[\d-a]"]):
        request = {"group_id": group.name, "member_id": f"m{number}", "rebalance_timeout_ms": TIMEOUT_MS, "topic_partitions": []}
        response = group.exchange("ConsumerGroupHeartbeat", 1, **request, member_epoch=0, subscribed_topic_regex=pattern)
        cluster.note(f"ConsumerGroupHeartbeat: {pattern}", {"error_code": response["error_code"]})


def await_assignment(cluster: ThreeBrokers, group: Group, expected: dict[str, list[int]]) -> None:
    """Sends heartbeats of `p`, which are not recorded, until it has the expected assignment. Records the assignment that it has then."""

    def reached() -> bool:
        group.acknowledge("p")
        cluster.transcript.popitem()
        return group.members["p"].assigned == expected

    with contextlib.suppress(AssertionError):
        cluster.until("the assignment", reached)
    cluster.note("the assignment of p", group.members["p"].assigned)


@cluster_scenario
def order_of_errors(cluster: ThreeBrokers) -> None:
    """An invalid pattern is reported last. OffsetFetch checks the epoch whenever it names a member."""
    group = cluster.group(cluster.group_topics())
    group.subscribe("s", instance="one")
    group.subscribe("t", instance="one", subscribed_topic_regex="(")
    group.beat("s", epoch="future", subscribed_topic_regex="(")
    group.beat("s", subscribed_topic_regex="(")
    group.offsets("s", epoch=-1)


@cluster_scenario
def epochs_that_stay(cluster: ThreeBrokers) -> None:
    """A member without topics does not raise the epoch. A member that waits for partitions confirms its epoch with each heartbeat."""
    group = cluster.group(cluster.group_topics())
    group.subscribe("p", **RANGE)
    group.subscribe("r", "", **RANGE)
    group.acknowledge("p")
    group.subscribe("q", **RANGE)
    group.beat("r", topics="b")
    group.acknowledge("q", "q")
    group.beat("q", epoch="previous", owned="assigned")
