"""Where new partitions go: added partitions, cordoned brokers (KIP-1066), and topic names that are reserved."""

from three_brokers import ADMIN_TIMEOUT_MS, ThreeBrokers, cluster_scenario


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
