"""Three brokers whose replicas are stopped, restored or deleted: what clients and `status` see."""

import json
import os
import shutil
import signal
import subprocess

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from kafka import KafkaAdminClient
from kafka import TopicPartition as Partition

import wire
from cluster import wait_until
from test_cluster_operations import ask, run_operator
from test_moves import create, metric, partitions
from test_replicas import cluster  # noqa: F401 (the fixture)
from test_restore import assert_stored, first_partition, init_producer, on_some_broker, stop, write
from wire import NONE, Connection, batch

NOT_LEADER_OR_FOLLOWER = 6
BROKERS = [1, 2, 3]


@pytest.fixture
def brokers(cluster, topic):  # noqa: F811
    """The cluster, with a topic of one partition that broker 1 leads. Brokers that a test stops are started again."""
    create(cluster, topic, [BROKERS])
    write(cluster, topic, b"first")
    yield cluster
    start(cluster, BROKERS)


def start(brokers, numbers):
    for number in numbers:
        was_killed = not (brokers.data / "pids" / f"broker-{number}").exists()
        if was_killed or not brokers.is_running("broker", number):
            brokers.start("broker", number)


def stop_in_order(brokers, numbers):
    for number in numbers:
        stop(brokers, "broker", [number])


def wait_for_isr(brokers, topic, isr):
    wait_until(lambda: sorted(partitions(brokers, topic)[0].isrs) == isr, f"the ISR {isr}")


def status(brokers):
    connect = ["--controllers", f"127.0.0.1:{brokers.port + 3000}", "--secret-file", brokers.data / "secret"]
    command = [brokers.binary("millrace-controller"), "status", "--json", *connect]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, json.loads(done.stdout)


def test_a_broker_restored_from_an_older_copy_does_not_truncate_the_others(brokers, topic, tmp_path):
    data = brokers.data / "broker-1"
    stop_in_order(brokers, [1])
    shutil.copytree(data, tmp_path / "copy")
    start(brokers, [1])
    wait_for_isr(brokers, topic, BROKERS)
    write(brokers, topic, b"after the copy")
    stop_in_order(brokers, [3, 2, 1])
    shutil.rmtree(data)
    shutil.copytree(tmp_path / "copy", data)
    start(brokers, BROKERS)
    wait_for_isr(brokers, topic, BROKERS)
    _, records = on_some_broker(brokers, lambda connection: connection.fetch(topic), "a read")
    assert b"after the copy" in records
    brokers.wait_for_log("older copy")


def restart_alone_on_a_recent_copy(brokers, topic, copy, value):
    """The copy of broker 1 lacks only `value`. Returns the error and the offset of the next record."""
    data = brokers.data / "broker-1"
    with Connection(brokers) as connection:
        assert connection.set_config(topic, "min.insync.replicas", "1") == NONE
    os.kill(brokers.pid("broker", 1), signal.SIGSTOP)
    subprocess.run(["cp", "-a", data, copy], check=True)
    os.kill(brokers.pid("broker", 1), signal.SIGCONT)
    write(brokers, topic, value)
    for number in (3, 2, 1):
        brokers.kill("broker", number)
    shutil.rmtree(data)
    subprocess.run(["cp", "-a", copy, data], check=True)
    start(brokers, [1])
    with Connection(brokers) as connection:
        return connection.produce(topic, batch([b"early"]))


def test_a_copy_taken_just_before_a_kill_does_not_lead_alone(brokers, topic, tmp_path):
    # Too large for the journal, which would complete the copy.
    value = b"after the copy" * 10_000
    error, _ = restart_alone_on_a_recent_copy(brokers, topic, tmp_path / "copy", value)
    assert error != NONE
    start(brokers, BROKERS)
    assert_stored(brokers, topic, [b"first", value])


def test_a_copy_leads_alone_only_if_the_journal_in_shared_memory_has_completed_it(brokers, topic, tmp_path):
    error, offset = restart_alone_on_a_recent_copy(brokers, topic, tmp_path / "copy", b"after the copy")
    assert error != NONE or offset == 2
    start(brokers, BROKERS)
    assert_stored(brokers, topic, [b"first", b"after the copy"])


def test_the_last_live_replica_waits_for_an_unclean_election_and_then_shows_committed_records(brokers, topic):
    # A clean stop stores the high watermark, and the broker leads again at once. After a crash it does not.
    stop_in_order(brokers, [3, 2, 1])
    start(brokers, [1])
    wait_until(lambda: not any(line.startswith("offline") for line in status(brokers)[1]["problems"]), "a leader")
    os.kill(brokers.pid("broker", 1), signal.SIGKILL)
    wait_until(lambda: not brokers.is_running("broker", 1), "the broker to exit")
    start(brokers, [1])

    def problem(start, part):
        return any(line.startswith(start) and part in line for line in status(brokers)[1]["problems"])

    wait_until(lambda: problem("waiting:", "wait for broker 2,"), "status to name the other holder")
    ask(brokers, "ElectLeaders", 2, election_type=1, topic_partitions=[{"topic": topic, "partitions": [0]}], timeout_ms=10_000)
    high_watermark, records = on_broker(brokers, 1, lambda connection: connection.fetch(topic))
    assert high_watermark == 1
    assert b"first" in records
    assert problem("data loss:", f"{topic}-0 (broker 1, from offset 1 on)")
    assert run_operator(brokers, "losses", "--acknowledge").returncode == 0


def on_broker(brokers, number, request):
    def attempt():
        with Connection(brokers, broker=number) as connection:
            error, *rest = request(connection)
        return error == NONE and rest

    return wait_until(attempt, f"a response from broker {number}")


def test_a_retry_of_a_deleted_batch_is_acknowledged(brokers, topic):
    stop_in_order(brokers, [1])
    (producer_id,) = on_broker(brokers, 2, init_producer)
    retried = batch([b"retried"], producer_id=producer_id, producer_epoch=0, base_sequence=0)
    (offset,) = on_broker(brokers, 2, lambda connection: connection.produce(topic, retried))
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    for deleted in admin.delete_records([TopicPartition(topic, 0, offset + 1)]).values():
        deleted.result(30)
    with Connection(brokers, broker=2) as connection:
        assert connection.produce(topic, retried) == (NONE, offset)


def test_a_produce_request_ends_when_its_topic_is_deleted(brokers, topic):
    with Connection(brokers) as producer, Connection(brokers) as operator:
        os.kill(brokers.pid("broker", 3), signal.SIGSTOP)
        try:
            producer.send(wire.frame(wire.produce_request(topic, batch([b"waits"]))))
            assert operator.delete_topic(topic) == NONE
            error = first_partition(producer.answer()).take("h")
        finally:
            os.kill(brokers.pid("broker", 3), signal.SIGCONT)
    # It is acknowledged if the follower was fenced before the deletion. It must not run into its timeout.
    assert error in (NOT_LEADER_OR_FOLLOWER, NONE)


def test_fewer_replicas_wait_for_the_one_that_is_down(brokers, topic):
    stop_in_order(brokers, [3])
    admin = KafkaAdminClient(bootstrap_servers=brokers.bootstrap)
    admin.alter_partition_reassignments({Partition(topic, 0): [1, 3]})
    assert admin.list_partition_reassignments()
    admin.close()
    start(brokers, [3])
    wait_for_isr(brokers, topic, [1, 3])
    assert_stored(brokers, topic, [b"first"])


def test_status_and_the_log_show_an_isr_that_shrinks(brokers, topic):
    stop_in_order(brokers, [3])
    _, report = status(brokers)
    assert any(line.startswith("under-replicated") for line in report["warnings"])
    stop_in_order(brokers, [2])
    code, report = status(brokers)
    assert code == 1
    assert any(line.startswith("under min ISR") for line in report["problems"])
    assert metric(brokers, 1, "millrace_isr_removals_total") >= 2
    brokers.wait_for_log("cause=shutdown")


def test_stored_metadata_lists_no_replica_whose_directory_is_still_to_be_made(cluster, topic):  # noqa: F811
    """After a stop or a kill, such a replica would count as lost."""
    data, count = cluster.data / "broker-1", 900
    with Connection(cluster) as connection:
        connection.send(wire.frame(wire.create_topic_request(topic, count)))
        wait_until(lambda: topic.encode() in (data / "metadata.image").read_bytes(), "the stored metadata", every=0.005)
        assert len(list(data.glob(f"topics/{topic}-*/*"))) == count // len(BROKERS)
        connection.answer()
        assert connection.delete_topic(topic) == NONE
