"""Three brokers as operators know them: topics with three replicas by default, replicas that are moved while clients produce, brokers that
are emptied, and consumers that read in their own rack."""

import json
import subprocess
import time

import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from cluster import running_cluster, wait_until
from test_crash import PARTITIONS, Load, check_acknowledged_are_there, check_each_once_and_in_order, read_all
from test_replicas import BROKERS, cluster  # noqa: F401 (the fixture)

PREFERRED, UNCLEAN = 0, 1
PREFERRED_LEADER_NOT_AVAILABLE, ELECTION_NOT_NEEDED = 80, 84
RACKS = {1: "a", 2: "b", 3: "c"}


@pytest.fixture
def admin(cluster):
    client = kafka.KafkaAdminClient(bootstrap_servers=cluster.bootstrap)
    yield client
    client.close()


def operate(cluster, *arguments, succeeds=True):
    """What the operator's command prints."""
    connect = ["--controllers", f"127.0.0.1:{cluster.port + 3000}", "--secret-file", cluster.data / "secret"]
    command = cluster.operator_command(*arguments, *connect)
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=120)
    assert (done.returncode == 0) == succeeds, done
    return done.stdout if succeeds else done.stderr


def create(cluster, topic, assignment):
    new = confluent_kafka.admin.NewTopic(topic, num_partitions=len(assignment), replica_assignment=assignment)
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([new])[topic].result(30)


def partitions(cluster, topic):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    return admin.list_topics(topic, timeout=20).topics[topic].partitions


def metric(cluster, broker, name):
    """The sum over a broker's samples of a metric."""
    lines = (cluster.http("broker", broker, "/metrics") or "").splitlines()
    values = [line.rsplit(" ", 1) for line in lines if line.startswith((f"{name} ", f"{name}{{"))]
    assert values, f"{name} is shown"
    return sum(float(value) for _, value in values)


def test_topics_are_on_three_brokers_unless_told_otherwise(cluster, topic):
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    producer.produce(topic, b"creates it")
    assert producer.flush(30) == 0
    assert all(len(partition.replicas) == BROKERS for partition in partitions(cluster, topic).values())
    resource = ConfigResource(ResourceType.TOPIC, topic)
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    described = admin.describe_configs([resource])[resource].result(30)
    assert described["min.insync.replicas"].value == "2"


def test_replicas_move_while_a_client_produces(cluster, topic, admin):
    create(cluster, topic, [[1, 2]] * PARTITIONS)
    load = Load(cluster, topic, idempotent=True)
    load.wait_for_more()
    for replicas in ([1, 3], [3, 2], [2, 1]):
        wanted = {kafka.TopicPartition(topic, partition): replicas for partition in range(PARTITIONS)}
        admin.alter_partition_reassignments(wanted)
        wait_until(lambda: not admin.list_partition_reassignments(), "the replicas to be there")
        for partition in partitions(cluster, topic).values():
            assert (partition.replicas, sorted(partition.isrs)) == (replicas, sorted(replicas))
        load.wait_for_more()
    load.stop()
    found = read_all(cluster, topic)
    check_acknowledged_are_there(load, found)
    check_each_once_and_in_order(load, found)


def fill(cluster, topic, megabytes):
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    for _ in range(megabytes * 10):
        producer.produce(topic, bytes(100_000), partition=0)
    assert producer.flush(30) == 0


def test_a_replica_that_catches_up_is_held_to_the_rate_that_an_operator_has_set(cluster, topic, admin):
    """As `kafka-reassign-partitions --throttle` sets it."""
    create(cluster, topic, [[1]])
    fill(cluster, topic, 3)
    client = AdminClient({"bootstrap.servers": cluster.bootstrap})

    def change(kind, name, key, value):
        operation = AlterConfigOpType.SET if value else AlterConfigOpType.DELETE
        entry = ConfigEntry(key, value, incremental_operation=operation)
        resource = ConfigResource(kind, name, incremental_configs=[entry])
        client.incremental_alter_configs([resource])[resource].result(30)

    change(ResourceType.TOPIC, topic, "leader.replication.throttled.replicas", "0:1")
    change(ResourceType.BROKER, "1", "leader.replication.throttled.rate", "1000")
    admin.alter_partition_reassignments({kafka.TopicPartition(topic, 0): [1, 2]})
    files = cluster.data / "broker-2" / "topics"
    wait_until(lambda: list(files.glob(f"{topic}-*/0/*")), "the replica to be begun")
    # What is left takes 45 minutes at that rate.
    time.sleep(3)
    assert partitions(cluster, topic)[0].isrs == [1]
    change(ResourceType.BROKER, "1", "leader.replication.throttled.rate", None)
    wait_until(lambda: sorted(partitions(cluster, topic)[0].isrs) == [1, 2], "the replica to be in sync")


def watermarks(consumer, place):
    """None if the new leader has not yet received its election. librdkafka does not retry this call."""
    try:
        return consumer.get_watermark_offsets(place, timeout=20)
    except confluent_kafka.KafkaException as error:
        assert error.args[0].code() == confluent_kafka.KafkaError.NOT_LEADER_FOR_PARTITION
        return None


def test_deleted_records_do_not_come_back_with_another_leader(cluster, topic):
    create(cluster, topic, [[3, 1, 2]])
    fill(cluster, topic, 1)
    place = confluent_kafka.TopicPartition(topic, 0, 7)
    client = AdminClient({"bootstrap.servers": cluster.bootstrap})
    assert client.delete_records([place])[place].result(30).low_watermark == 7
    cluster.kill("broker", 3)
    wait_until(lambda: partitions(cluster, topic)[0].leader not in (3, -1), "another leader")
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": topic})
    assert wait_until(lambda: watermarks(consumer, place), "the leader to answer") == (7, 10)
    consumer.close()
    cluster.start("broker", 3)


def elect(admin, topic, kind):
    """The error code of an election in a topic's first partition."""
    answer = admin.elect_leaders(kind, {topic: [0]}, raise_errors=False)
    assert answer.error_code == 0
    return answer.replica_election_results[0].partition_result[0].error_code


def test_what_cannot_be_moved_or_elected_is_said_in_kafkas_words(cluster, topic, admin):
    create(cluster, topic, [[1, 2]])
    place = kafka.TopicPartition(topic, 0)

    def refusal(replicas):
        return str(admin.alter_partition_reassignments({place: replicas})[place])

    assert "NoReassignmentInProgress" in refusal(None)
    for replicas in ([1, 9], [1, 1]):
        assert "InvalidReplicationAssignment" in refusal(replicas)

    assert elect(admin, topic, PREFERRED) == ELECTION_NOT_NEEDED
    assert elect(admin, topic, UNCLEAN) == ELECTION_NOT_NEEDED


def test_a_broker_that_returns_leads_again_unasked(monkeypatch, topic):
    monkeypatch.setenv("MILLRACE_CONTROLLER_LEADER_BALANCE_SECONDS", "1")
    with running_cluster(controllers=1, brokers=2) as own:
        create(own, topic, [[2, 1]])
        own.kill("broker", 2)
        wait_until(lambda: partitions(own, topic)[0].leader == 1, "another leader")
        own.start("broker", 2)
        wait_until(lambda: partitions(own, topic)[0].leader == 2, "its first replica to lead")


def test_a_dead_broker_is_seen_in_the_metrics_and_is_not_elected(cluster, topic):
    create(cluster, topic, [[2, 1]])
    shrinks = metric(cluster, 1, "kafka_server_replicamanager_isrshrinks_total")
    cluster.kill("broker", 2)
    wait_until(lambda: partitions(cluster, topic)[0].leader == 1, "another leader")
    admin = kafka.KafkaAdminClient(bootstrap_servers=f"127.0.0.1:{cluster.port}")
    assert elect(admin, topic, PREFERRED) == PREFERRED_LEADER_NOT_AVAILABLE
    admin.close()
    lacking = "kafka_server_replicamanager_underreplicatedpartitions"
    wait_until(lambda: metric(cluster, 1, lacking) > 0, "the metrics to say so")
    assert metric(cluster, 1, "kafka_server_replicamanager_isrshrinks_total") > shrinks
    wait_until(lambda: metric(cluster, 1, "millrace_replica_lag_seconds") > 1, "the dead broker to be behind")
    assert operate(cluster, "replicas", topic, succeeds=False) == ""
    cluster.start("broker", 2)
    wait_until(lambda: metric(cluster, 1, lacking) == 0, "all replicas to be in sync")
    assert metric(cluster, 1, "kafka_server_replicamanager_isrexpands_total") > 0


def test_a_broker_is_emptied_and_its_disk_too(cluster, topic, admin):
    cluster.ignore_disk_use()
    impossible = operate(cluster, "brokers", "drain", 1, succeeds=False)
    assert "too few other brokers" in impossible and len(impossible.splitlines()) == 2, "the cluster, and the error"
    for name in admin.list_topics():
        admin.delete_topics([name])
    create(cluster, topic, [[1, 2], [2, 1], [3, 1], [2, 3]])
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    for number in range(400):
        producer.produce(topic, b"%d" % number + bytes(1000), partition=number % PARTITIONS)
    assert producer.flush(30) == 0

    def bytes_on(broker):
        """By partition, what Kafka's tools are told that it takes."""
        client = kafka.KafkaAdminClient(bootstrap_servers=f"127.0.0.1:{cluster.port + broker - 1}")
        described = json.loads(json.dumps(client.describe_log_dirs(), default=str))
        client.close()
        return described

    assert topic in str(bytes_on(1))
    said = operate(cluster, "brokers", "drain", 1)
    assert "broker 1 has no replicas left; 3 partitions were moved" in said
    assert json.loads(operate(cluster, "brokers", "drain", 1, "--json")) == {"broker": 1, "moved": 0}
    for partition in partitions(cluster, topic).values():
        assert sorted(partition.replicas) == sorted(partition.isrs) == [2, 3]
    files = cluster.data / "broker-1" / "topics"
    wait_until(lambda: not list(files.glob(f"{topic}-*/*/*.log")), "the files to be deleted")
    moved = json.loads(operate(cluster, "reassign", topic, "--brokers", "1", "--replicas", 1, "--json"))
    assert [partition["replicas"] for partition in moved["partitions"]] == [[1]] * PARTITIONS
    found = read_all(cluster, topic)
    assert sorted(sum(found.values(), [])) == list(range(400))


def test_a_consumer_reads_from_the_replica_in_its_rack(cluster, topic, monkeypatch):
    for broker, rack in RACKS.items():
        monkeypatch.setenv("MILLRACE_RACK", rack)
        cluster.restart("broker", broker)
    selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
    operate(cluster, "configs", "set", f"replica.selector.class={selector}")
    create(cluster, topic, [[1, 2]])
    wait_until(lambda: sorted(partitions(cluster, topic)[0].isrs) == [1, 2], "both replicas to be in sync")
    consumer = confluent_kafka.Consumer({
        "bootstrap.servers": cluster.bootstrap, "group.id": topic, "client.rack": "b", "auto.offset.reset": "earliest",
    })
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    read = 0

    def read_some():
        nonlocal read
        producer.produce(topic, b"%d" % read, partition=0)
        producer.flush(30)
        message = consumer.poll(30)
        assert message.error() is None and message.value() == b"%d" % read
        read += 1
        name = f'kafka_server_brokertopicmetrics_bytesout_total{{topic="{topic}"}}'
        return f"{name} " in cluster.http("broker", 2, "/metrics") and metric(cluster, 2, name) > 0

    wait_until(read_some, "broker 2 to be read from")
    consumer.close()
