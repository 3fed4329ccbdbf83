"""Replicas move between three running brokers, with and without a throttle."""

import json

import records
from scenarios.tools import typist
from three_brokers import BROKER, BROKER_IDS, TOPIC, ThreeBrokers, cluster_scenario

RATES = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
REPLICA_LISTS = ("leader.replication.throttled.replicas", "follower.replication.throttled.replicas")


def produce(cluster: ThreeBrokers, number: int, case: str, topic: str, acks: int = -1) -> None:
    data = [{"name": topic, "partition_data": [{"index": 0, "records": records.batch(b"value")}]}]
    cluster.at(number).ask("Produce", 12, case, acks=acks, timeout_ms=5000, topic_data=data)


@cluster_scenario
def replace_the_leader(cluster: ThreeBrokers) -> None:
    topic = cluster.create("t", [1, 2])
    cluster.fill(topic, 3)
    produce(cluster, 2, "to a follower", topic)
    produce(cluster, 3, "to a broker without a replica", topic)
    cluster.reassign("from 1, 2 to 3, 2", topic, [3, 2])
    cluster.state("moved", topic, replica_nodes=[3, 2], leader_id=3)
    cluster.reassignments("moved", topic)
    cluster.await_leader(topic, 3)
    produce(cluster, 1, "to the old leader", topic)
    produce(cluster, 3, "to the new leader", topic)


@cluster_scenario
def reorder_and_elect(cluster: ThreeBrokers) -> None:
    """A new order of the same replicas changes the preferred leader, but only an election changes the leader."""
    topic = cluster.create("t", [1, 2, 3])
    cluster.elect("the preferred replica leads", topic)
    cluster.reassign("another order", topic, [2, 3, 1])
    cluster.state("reordered", topic, replica_nodes=[2, 3, 1])
    cluster.elect("unclean, with a leader", topic, unclean=True)
    cluster.elect("preferred", topic)
    cluster.state("elected", topic, leader_id=2)
    cluster.await_leader(topic, 2)
    for epoch in (0, 1, 2):
        wanted = [{"topic": topic, "partitions": [{"partition": 0, "current_leader_epoch": epoch, "leader_epoch": 0}]}]
        cluster.at(2).ask("OffsetForLeaderEpoch", 4, f"current epoch {epoch}", replica_id=-1, topics=wanted)


@cluster_scenario
def replication_factor(cluster: ThreeBrokers) -> None:
    topic = cluster.create("t", [1], min_insync_replicas=1)
    cluster.fill(topic, 3)
    cluster.reassign("more replicas, not allowed", topic, [1, 2, 3], allow_replication_factor_change=False)
    cluster.reassign("more replicas", topic, [1, 2, 3])
    cluster.state("three replicas", topic, isr_nodes=[1, 2, 3])
    cluster.reassign("fewer replicas, not allowed", topic, [2], allow_replication_factor_change=False)
    cluster.reassign("fewer replicas", topic, [2])
    cluster.state("one replica", topic, replica_nodes=[2], leader_id=2)
    cluster.reassign("cancel after the end", topic, None)


@cluster_scenario
def throttled(cluster: ThreeBrokers) -> None:
    """At 10 bytes a second a reassignment stays in progress. It can be cancelled and replaced, and it ends when the throttle is removed."""
    topic = cluster.create("t", [1, 2])
    # A throttled follower still gets its first fetches.
    cluster.produce(topic, *[records.batch(bytes(900_000))] * 6)
    for number in BROKER_IDS:
        cluster.configure(f"the rates of broker {number}", BROKER, str(number), dict.fromkeys(RATES, "10"))
    cluster.configure("the replicas", TOPIC, topic, dict(zip(REPLICA_LISTS, ("0:1,0:2", "0:3"), strict=True)))
    cluster.settle(1)
    cluster.reassign("from 1, 2 to 1, 3", topic, [1, 3])
    cluster.state("in progress", topic, replica_nodes=[1, 3, 2])
    cluster.settle(1)
    cluster.reassignments("in progress", topic)
    produce(cluster, 1, "the ISR is not throttled", topic)
    cluster.reassign("another target", topic, [3, 2])
    cluster.reassignments("another target", topic)
    cluster.reassign("cancel", topic, None)
    cluster.reassignments("cancelled", topic)
    cluster.reassign("again", topic, [1, 3])
    cluster.reassignments("again", topic)
    cluster.configure("no replicas", TOPIC, topic, dict.fromkeys(REPLICA_LISTS))
    cluster.state("without the throttle", topic, replica_nodes=[1, 3])


@cluster_scenario
def throttle_tool(cluster: ThreeBrokers) -> None:
    """`kafka-reassign-partitions --throttle` lists every moving replica in two topic configs, and `--verify` removes them."""
    count = 12
    topic, run = cluster.create("t", *[[1, 2]] * count), typist(cluster)
    plan = {"version": 1, "partitions": [{"topic": topic, "partition": index, "replicas": [1, 3]} for index in range(count)]}
    file = cluster.file("reassignment.json", json.dumps(plan))
    command = f"kafka-reassign-partitions --bootstrap-server BOOTSTRAP --reassignment-json-file {file}"

    def describe(case: str) -> None:
        cluster.settle()
        resources = [{"resource_type": TOPIC, "resource_name": topic, "configuration_keys": REPLICA_LISTS}]
        cluster.ask("DescribeConfigs", 4, case, resources=resources)

    run(f"{command} --execute --throttle 50000000", tail=2)
    describe("throttled")
    cluster.until("the reassignment", lambda: all(partition["replica_nodes"] == [1, 3] for partition in cluster.partitions(topic)))
    run(f"{command} --verify")
    describe("verified")
