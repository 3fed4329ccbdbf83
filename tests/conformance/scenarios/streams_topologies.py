"""The topologies of Streams groups (KIP-1071): validation, partition counts, and the creation of internal topics."""

from streams_client import StreamsGroup, internal, new_group, subtopology, topology
from three_brokers import ADMIN_TIMEOUT_MS, ThreeBrokers, cluster_scenario


def add_partitions(cluster: ThreeBrokers, topic: str, count: int) -> None:
    wanted = [{"name": topic, "count": count, "assignments": None}]
    result = cluster.do("CreatePartitions", topics=wanted, timeout_ms=ADMIN_TIMEOUT_MS)["results"][0]
    assert result["error_code"] == 0, result
    cluster.await_partitions(topic, count)


@cluster_scenario
def invalid(cluster: ThreeBrokers) -> None:
    group = new_group(cluster)
    a, x, y = group.topic("a"), cluster.fresh("x"), cluster.fresh("y")
    cases = {
        "a changelog with a partition count": [subtopology(a, changelogs=[internal(x, 4)])],
        "a regular expression": [subtopology(source_topic_regex=["a.*"])],
        "no source": [subtopology()],
        "a repartition topic that nothing writes": [subtopology(a), subtopology(repartitions=[internal(x)])],
        "a loop": [subtopology(sinks=[y], repartitions=[internal(x)]), subtopology(sinks=[x], repartitions=[internal(y)])],
        "an invalid source name": [subtopology("no spaces")],
        "an invalid changelog name": [subtopology(a, changelogs=[internal("no spaces")])],
        "an invalid repartition name": [subtopology(a, sinks=[".."]), subtopology(repartitions=[internal("..")])],
        "the offsets topic as a source": [subtopology("__consumer_offsets")],
        "the transaction topic as a changelog": [subtopology(a, changelogs=[internal("__transaction_state")])],
    }
    for case, subtopologies in cases.items():
        group.start("p", case, topology=topology(*subtopologies))
    group.inspect("no request created the group")
    group.note_topics(x, y)
    group.start("p", "no subtopologies", topology=topology())
    group.inspect("no subtopologies")


@cluster_scenario
def malformed(cluster: ThreeBrokers) -> None:
    """Kafka does not validate these, and fails while it uses them."""
    topics = new_group(cluster).topics
    a = topics["a"]
    cases = {
        "a subtopology id twice": [subtopology(a), subtopology(a, subtopology_id="0")],
        "a copartition index beyond the sources": [subtopology(a, copartition_groups=[{"source_topics": [1]}])],
        "a negative copartition index": [subtopology(a, copartition_groups=[{"repartition_source_topics": [-1]}])],
    }
    for case, subtopologies in cases.items():
        StreamsGroup(cluster, topics).start("p", case, topology=topology(*subtopologies))


@cluster_scenario
def epochs(cluster: ThreeBrokers) -> None:
    """A group keeps its first topology. A member with a lower topology epoch may join, and is told that it is stale."""
    group = new_group(cluster, a=4, b=1)
    first, other = subtopology(group.topic("a")), subtopology(group.topic("b"))
    group.start("p", topology=topology(first, epoch=5))
    group.start("q", "another topology with the same epoch", topology=topology(other, epoch=5))
    group.start("q", "another topology with the next epoch", topology=topology(other, epoch=6))
    group.start("q", "the same topology with the next epoch", topology=topology(first, epoch=6))
    group.start("q", "another topology with a lower epoch", topology=topology(other, epoch=4))
    group.confirm("p", "p", "q")
    group.inspect("q is stale")
    group.start("q", "the group's topology", topology=topology(first, epoch=5))
    group.report("p", -1)
    group.report("q", -1)
    group.start("p", "another topology in the empty group", topology=topology(other, epoch=6))
    group.delete()
    group.start("p", "another topology after the deletion", topology=topology(other))


@cluster_scenario
def source_topics(cluster: ThreeBrokers) -> None:
    """A group has no tasks while a source topic is missing. A subtopology has as many tasks as its largest source has partitions."""
    group = new_group(cluster, a=2)
    late = cluster.fresh("late")
    group.topology = topology(subtopology(group.topic("a")), subtopology(group.topic("a"), late))
    group.start("p")
    group.confirm("p")
    group.inspect("a source is missing")
    group.note("admin ListGroups", {"groups": group.listed()})
    group.note_topics(late)
    group.commit("p")
    group.delete_offsets("a")
    cluster.create("late", [1], [1], [1])
    group.converge("the source exists", tasks=5)
    add_partitions(cluster, late, 4)
    group.converge("the source has grown", tasks=6)
    cluster.remove(late)
    group.await_statuses("p", "the source was deleted", "MISSING_SOURCE_TOPICS")
    with group.unrecorded():
        group.confirm("p")
    group.inspect("the source was deleted")


@cluster_scenario
def internal_topics(cluster: ThreeBrokers) -> None:
    """A repartition topic is as large as the subtopology that writes it, and a changelog as large as its own."""
    group = new_group(cluster, a=3, b=1)
    derived, fixed, chained, counts, windows = map(cluster.fresh, ("derived", "fixed", "chained", "counts", "windows"))
    group.topology = topology(
        subtopology(group.topic("a"), group.topic("b"), sinks=[derived, fixed]),
        subtopology(
            repartitions=[internal(derived, cleanup_policy="delete", retention_ms="-1", segment_bytes="52428800")],
            changelogs=[internal(counts, cleanup_policy="compact", message_timestamp_type="CreateTime")],
        ),
        subtopology(
            repartitions=[internal(fixed, 2, replication_factor=1)],
            changelogs=[internal(windows, replication_factor=2, cleanup_policy="compact,delete", retention_ms="90000000")],
            sinks=[chained],
        ),
        subtopology(repartitions=[internal(chained, replication_factor=-1)]),
    )
    group.start("p")
    group.converge("the topics were created", tasks=10)
    group.note_topics(derived, fixed, chained, counts, windows)
    group.inspect()
    group.add_topic("r", derived)
    group.add_topic("c", counts)
    group.delete_offsets("r")
    group.delete_offsets("c")
    group.report("p", -1)
    group.delete()
    group.note_topics(counts)


@cluster_scenario
def changed_internal_topics(cluster: ThreeBrokers) -> None:
    """An existing topic keeps its configs, a deleted one is created again, and none is resized."""
    group = new_group(cluster, a=2)
    changelog = cluster.create("changelog", [1], [1], retention_ms=1_000_000)
    group.topology = topology(subtopology(group.topic("a"), changelogs=[internal(changelog, cleanup_policy="compact")]))
    group.start("p")
    group.note_topics(changelog)
    add_partitions(cluster, group.topic("a"), 3)
    group.await_statuses("p", "the source has grown", "INCORRECTLY_PARTITIONED_TOPICS")
    with group.unrecorded():
        group.confirm("p")
    group.inspect("the source has grown")
    group.note_topics(changelog)
    cluster.remove(changelog)
    group.converge("the changelog was deleted", tasks=3)
    group.note_topics(changelog)


@cluster_scenario
def topics_that_cannot_be_created(cluster: ThreeBrokers) -> None:
    topics = new_group(cluster).topics
    cases = {
        "too many replicas": internal(cluster.fresh("replicas"), replication_factor=4),
        "an unknown config": internal(cluster.fresh("config"), no_such_key="1"),
    }
    for case, changelog in cases.items():
        group = StreamsGroup(cluster, topics)
        group.start("p", case, topology=topology(subtopology(topics["a"], changelogs=[changelog])))
        cluster.settle()
        group.report("p", case=case)
        group.inspect(case)
        group.note_topics(changelog["name"])


@cluster_scenario
def copartitioning(cluster: ThreeBrokers) -> None:
    group = new_group(cluster, a=3, b=2)
    a, b = group.topic("a"), group.topic("b")
    fixed, follower, small, large = map(cluster.fresh, ("fixed", "follower", "small", "large"))

    mismatch = StreamsGroup(cluster, group.topics)
    joined = subtopology(a, repartitions=[internal(fixed, 2)], copartitioned=True)
    mismatch.start("p", "a fixed repartition topic differs from the source", topology=topology(subtopology(b, sinks=[fixed]), joined))
    mismatch.note_topics(fixed)

    following = StreamsGroup(cluster, group.topics)
    joined = subtopology(b, repartitions=[internal(follower)], copartitioned=True)
    following.start("p", "a repartition topic follows the source", topology=topology(subtopology(a, sinks=[follower]), joined))
    following.converge("a repartition topic follows the source", tasks=5)
    following.note_topics(follower)

    largest = StreamsGroup(cluster, group.topics)
    joined = subtopology(repartitions=[internal(small), internal(large)], copartitioned=True)
    largest.start("p", "two repartition topics", topology=topology(subtopology(b, sinks=[small]), subtopology(a, sinks=[large]), joined))
    largest.converge("two repartition topics", tasks=8)
    largest.note_topics(small, large)

    group.start("p", "the sources differ", topology=topology(subtopology(a, b, copartitioned=True)))
    group.inspect("the sources differ")
    add_partitions(cluster, b, 3)
    group.converge("the sources are equal", tasks=3)
