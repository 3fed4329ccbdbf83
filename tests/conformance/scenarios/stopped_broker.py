"""Brokers stop with SIGTERM and start again."""

from scenarios.placement import add, create, note_placement
from scenarios.reassignment import produce
from three_brokers import ThreeBrokers, cluster_scenario


@cluster_scenario
def coordinator_stops(cluster: ThreeBrokers) -> None:
    """The members of both protocols go on at the next coordinator, with their epochs, assignments and offsets."""
    topics = cluster.group_topics()
    classic = next(group for group in (cluster.group(topics) for _ in range(100)) if group.coordinator != 1)
    consumer = next(group for group in (cluster.group(topics) for _ in range(100)) if group.coordinator == classic.coordinator)
    classic.enter("x")
    classic.sync("x")
    classic.commit("x")
    consumer.subscribe("p")
    consumer.commit("p")
    cluster.stop(classic.coordinator)
    classic.find_coordinator()
    classic.heartbeat("x")
    classic.offsets()
    classic.commit("x")
    classic.describe()
    consumer.find_coordinator()
    consumer.offsets("p")
    consumer.acknowledge("p")
    consumer.commit("p")
    consumer.describe()


@cluster_scenario
def leader_stops(cluster: ThreeBrokers) -> None:
    """Leadership moves to the next replica in the ISR, and returns by a preferred election."""
    topic, pair, sole = cluster.create("t", [3, 1, 2]), cluster.create("pair", [1, 3]), cluster.create("sole", [3])
    cluster.at(3).fill(topic, 3)
    cluster.stop(3)
    cluster.state("three replicas", topic, leader_id=1, isr_nodes=[1, 2])
    cluster.state("below min.insync.replicas", pair, isr_nodes=[1])
    cluster.state("one replica", sole, leader_id=-1)
    for version in (0, 5, 12):
        response = cluster.plain("Metadata", version, {"topics": [{"name": sole}]})
        # Kafka names a random broker as the controller.
        cluster.note(f"Metadata {version}: no leader", cluster.normal.answer({**response, "controller_id": None}))
    response = cluster.do("DescribeCluster", include_fenced_brokers=True)
    cluster.note("DescribeCluster: with fenced brokers", cluster.normal.answer(response["brokers"]))
    cluster.await_leader(topic, 1)
    produce(cluster, 1, "to the new leader", topic)
    produce(cluster, 1, "acks=all below min.insync.replicas", pair)
    produce(cluster, 1, "acks=1 below min.insync.replicas", pair, acks=1)
    cluster.note("the high watermark below min.insync.replicas", cluster.end(pair))
    produce(cluster, 1, "without a leader", sole)
    cluster.elect("the preferred replica is stopped", topic)
    cluster.elect("preferred, no replica runs", sole)
    cluster.elect("unclean, no replica runs", sole, unclean=True)
    cluster.start(3)
    cluster.state("back in the ISR", topic, isr_nodes=[1, 2, 3])
    cluster.state("the only replica is back", sole, leader_id=3)
    cluster.elect("the preferred replica is back", topic)
    cluster.state("elected", topic, leader_id=3)
    cluster.await_leader(topic, 3)
    produce(cluster, 3, "to the preferred leader", topic)


@cluster_scenario
def create_while_stopped(cluster: ThreeBrokers) -> None:
    """A stopped broker still gets replicas, but neither leads them nor is in their ISR."""
    existing = cluster.create("existing", [1, 2, 3])
    cluster.stop(3)
    topic, assigned = cluster.fresh("three"), cluster.fresh("assigned")
    create(cluster, "four replicas", topic, 4)
    create(cluster, "only on the stopped broker", assigned, [3])
    if create(cluster, "three replicas", topic, 3, partitions=6) == 0:
        note_placement(cluster, "three replicas", topic, 6)
    if create(cluster, "the stopped broker first", assigned, [3, 2]) == 0:
        note_placement(cluster, "the stopped broker first", assigned, 1)
    if add(cluster, "three replicas", existing, 7) == 0:
        note_placement(cluster, "added partitions", existing, 7, first=1)
    cluster.start(3)
    cluster.state("the new replica joins the ISR", assigned, isr_nodes=[2, 3])


@cluster_scenario
def reassign_while_stopped(cluster: ThreeBrokers) -> None:
    """A reassignment waits for a stopped broker that it adds, but not for one that it removes."""
    adding, removing = cluster.create("adding", [1, 2]), cluster.create("removing", [1, 3])
    cluster.fill(adding, 3)
    cluster.stop(3)
    cluster.reassign("to the stopped broker", adding, [1, 3])
    cluster.state("waiting", adding, replica_nodes=[1, 3, 2])
    cluster.reassignments("waiting", adding)
    cluster.reassign("away from the stopped broker", removing, [1, 2])
    cluster.state("moved away", removing, replica_nodes=[1, 2])
    cluster.start(3)
    cluster.state("moved", adding, replica_nodes=[1, 3])
    cluster.reassignments("moved", adding)


@cluster_scenario
def unclean_election(cluster: ThreeBrokers) -> None:
    """A replica that lacks committed records leads only after an unclean election, and the other one then drops those records."""
    topic = cluster.create("t", [2, 3], min_insync_replicas=1)
    cluster.at(2).fill(topic, 2)
    cluster.stop(3)
    cluster.state("the follower is stopped", topic, isr_nodes=[2])
    cluster.at(2).fill(topic, 3)
    cluster.stop(2)
    cluster.start(3)
    cluster.state("only the stale replica runs", topic, leader_id=-1)
    cluster.elect("preferred", topic)
    cluster.elect("unclean", topic, unclean=True)
    cluster.state("elected", topic, leader_id=3)
    cluster.await_leader(topic, 3)
    produce(cluster, 3, "to the stale replica", topic)
    cluster.start(2)
    cluster.state("the old leader follows", topic, isr_nodes=[2, 3])
    cluster.elect("preferred, after the truncation", topic)
    cluster.await_leader(topic, 2)
    produce(cluster, 2, "to the old leader", topic)
