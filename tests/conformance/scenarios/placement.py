"""Where new partitions go: added partitions, cordoned brokers (KIP-1066), and topic names that are reserved."""

import records
from three_brokers import ADMIN_TIMEOUT_MS, BROKER, ThreeBrokers, cluster_scenario


def create(cluster: ThreeBrokers, case: str, topic: str, replicas: int | list[int], partitions: int = 1, **fields: bool) -> int:
    """CreateTopics with a replication factor, or with the replicas of one partition. Records and returns the error code."""
    wanted = {"name": topic, "num_partitions": partitions, "replication_factor": replicas}
    if isinstance(replicas, list):
        wanted.update(num_partitions=-1, replication_factor=-1, assignments=[{"partition_index": 0, "broker_ids": replicas}])
    result = cluster.do("CreateTopics", topics=[wanted], timeout_ms=ADMIN_TIMEOUT_MS, **fields)["topics"][0]
    cluster.note(f"CreateTopics: {case}", {key: result[key] for key in ("error_code", "num_partitions", "replication_factor")})
    return result["error_code"]


def add(cluster: ThreeBrokers, case: str, topic: str, count: int, *replicas: list[int]) -> int:
    wanted = {"name": topic, "count": count, "assignments": [{"broker_ids": brokers} for brokers in replicas] or None}
    code = cluster.do("CreatePartitions", topics=[wanted], timeout_ms=ADMIN_TIMEOUT_MS)["results"][0]["error_code"]
    cluster.note(f"CreatePartitions: {case}", {"error_code": code})
    return code


def note_placement(cluster: ThreeBrokers, case: str, topic: str, count: int, first: int = 0) -> None:
    """Records what does not depend on chance about the partitions from `first` on."""
    partitions = cluster.await_partitions(topic, count)[first:]
    placement = {
        "replication_factors": sorted({len(partition["replica_nodes"]) for partition in partitions}),
        "brokers": sorted({broker for partition in partitions for broker in partition["replica_nodes"]}),
        "in_sync": sorted({broker for partition in partitions for broker in partition["isr_nodes"]}),
        "leaders": sorted({partition["leader_id"] for partition in partitions}),
    }
    cluster.note(f"placement: {case}", placement)


@cluster_scenario
def new_topics(cluster: ThreeBrokers) -> None:
    for factor in (-1, 1, 2, 4):
        topic = cluster.fresh(f"factor{factor}")
        if create(cluster, f"replication factor {factor}", topic, factor, partitions=6) == 0:
            note_placement(cluster, f"replication factor {factor}", topic, 6)


@cluster_scenario
def added_partitions(cluster: ThreeBrokers) -> None:
    """Added partitions have the topic's replication factor."""
    topic = cluster.create("t", [1, 2])
    add(cluster, "too few replicas", topic, 2, [3])
    add(cluster, "too many replicas", topic, 2, [1, 2, 3])
    add(cluster, "one right and one wrong", topic, 3, [2, 3], [1])
    add(cluster, "assigned", topic, 2, [3, 1])
    note_placement(cluster, "assigned", topic, 2, first=1)
    add(cluster, "placed by the cluster", topic, 8)
    note_placement(cluster, "placed by the cluster", topic, 8, first=2)


@cluster_scenario
def cordoned_broker(cluster: ThreeBrokers) -> None:
    existing, small = cluster.create("existing", [3, 1]), cluster.create("small", [1, 2])

    def await_three_replicas(possible: bool) -> None:
        wanted = [{"name": "cordon-probe", "num_partitions": 1, "replication_factor": 3}]

        def is_possible() -> bool:
            return cluster.do("CreateTopics", topics=wanted, validate_only=True)["topics"][0]["error_code"] == 0

        cluster.until("the controller to know", lambda: is_possible() == possible)
        cluster.until("broker 3 to know", lambda: cluster.at(3).do("DescribeLogDirs", topics=[])["results"][0]["is_cordoned"] != possible)

    cluster.configure("an unknown directory", BROKER, "3", {"cordoned.log.dirs": "/no/such/directory"})
    cluster.configure("cordon", BROKER, "3", {"cordoned.log.dirs": "*"})
    await_three_replicas(False)
    topic = cluster.fresh("new")
    create(cluster, "three replicas", topic, 3)
    create(cluster, "assigned to the cordoned broker", topic, [3, 1], validate_only=True)
    create(cluster, "two replicas", topic, 2, partitions=6)
    note_placement(cluster, "two replicas", topic, 6)
    add(cluster, "placed by the cluster", existing, 7)
    note_placement(cluster, "added partitions", existing, 7, first=1)
    add(cluster, "assigned to the cordoned broker", small, 2, [3, 1])
    cluster.reassign("to the cordoned broker", small, [1, 3])
    cluster.state("an existing partition stays", existing)
    cluster.reassign("away from the cordoned broker", existing, [2, 1])
    cluster.state("drained", existing, replica_nodes=[2, 1])
    cluster.configure("uncordon", BROKER, "3", {"cordoned.log.dirs": None})
    await_three_replicas(True)


@cluster_scenario
def reserved_names(cluster: ThreeBrokers) -> None:
    """Asking for one of Kafka's internal topics does not create a topic that clients can write to."""
    for topic in ("__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"):
        cluster.do("Metadata", topics=[{"name": topic}], allow_auto_topic_creation=True)
        cluster.settle(0.5)
        listed = cluster.do("Metadata", topics=[{"name": topic}], allow_auto_topic_creation=False)["topics"][0]
        cluster.note(f"{topic} is an ordinary topic", listed["error_code"] == 0 and not listed["is_internal"])
        data = [{"name": topic, "partition_data": [{"index": 0, "records": records.batch(b"value")}]}]
        results = [cluster.at(number).do("Produce", acks=1, timeout_ms=5000, topic_data=data) for number in cluster.running()]
        cluster.note(f"{topic} accepts a record", any(one["responses"][0]["partition_responses"][0]["error_code"] == 0 for one in results))
    create(cluster, "__cluster_metadata", "__cluster_metadata", 1)
    create(cluster, "another name with two underscores", "__ordinary", 1, validate_only=True)
