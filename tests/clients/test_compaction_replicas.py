"""Compaction on three real brokers, while one of them is stopped or has lost its disk."""

import random
import shutil
import sys
import time
from pathlib import Path

import pytest
from cluster import forget_memory, running_cluster, wait_until
from test_moves import metric

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from keyed_log import CODECS, WAIT_SECONDS, KeyedLog, Record, configure_brokers, latest, request  # noqa: E402
from records import now_ms  # noqa: E402
from three_brokers import Millrace  # noqa: E402

# Broker 3 is the preferred leader, and the one that fails.
REPLICAS = (3, 1, 2)
DELETE_RETENTION_MS = 100


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(controllers=1, brokers=3) as started:
        # With a selector, followers respond to fetches, so the tests can read each replica.
        selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
        configure_brokers(started.port, log_cleaner_backoff_ms=20, log_cleaner_dedupe_buffer_size=1 << 20, replica_selector_class=selector)
        yield started


def waiting_partitions(cluster, brokers):
    return sum(metric(cluster, broker, "millrace_cleaner_waiting_partitions") for broker in brokers)


def make_broker_3_lead(log):
    def leads():
        request(log.port, "ElectLeaders", 2, topic_partitions=[{"topic": log.topic, "partitions": [0]}], timeout_ms=10_000)
        (partition,) = request(log.port + 2, "Metadata", 12, topics=[{"name": log.topic}])["topics"][0]["partitions"]
        return partition["leader_id"] == 3

    wait_until(leads, "broker 3 to lead", WAIT_SECONDS)


def test_a_tombstone_stays_until_a_stopped_replica_has_cleaned_past_it(cluster, topic):
    log = KeyedLog(cluster.port, topic, REPLICAS, delete_retention_ms=DELETE_RETENTION_MS)
    value = log.append([Record(b"deleted", b"must not come back", now_ms()), Record(b"kept", b"stays", now_ms())])
    log.clean()
    assert log.has(value, broker=3)
    Millrace(cluster).stop_broker(3)

    tombstone = log.append([Record(b"deleted", None, now_ms())])
    # The second round has another leader, which must not forget the stopped replica either.
    for restarted in (1, 2):
        log.clean([1, 2])
        time.sleep(2 * DELETE_RETENTION_MS / 1000)
        log.clean([1, 2])
        assert [log.read(broker) for broker in (1, 2)] == [latest(log.sent)] * 2
        wait_until(lambda: waiting_partitions(cluster, (1, 2)) == 1, "the leader to report the wait")
        cluster.restart("broker", restarted)

    cluster.start("broker", 3)
    wait_until(lambda: not any(log.has(tombstone, broker) for broker in REPLICAS), "all replicas to remove the tombstone", WAIT_SECONDS)
    make_broker_3_lead(log)
    assert [log.read(broker) for broker in REPLICAS] == [latest(log.sent, tombstones=False)] * 3
    wait_until(lambda: waiting_partitions(cluster, REPLICAS) == 0, "the report of the wait to end")


def test_a_wiped_replica_catches_up_across_gaps_while_the_others_clean(cluster, topic):
    draw = random.Random(1)
    log = KeyedLog(cluster.port, topic, REPLICAS, delete_retention_ms=DELETE_RETENTION_MS)
    producer, superseded = log.new_producer(), [Record(b"0", b"superseded", now_ms())]
    emptied = log.append(superseded, "lz4", producer)
    log.append([Record(b"0", b"newer", now_ms())])

    def write():
        for _ in range(20):
            content = [Record(b"%d" % draw.randrange(200), draw.choice((None, draw.randbytes(2000))), now_ms()) for _ in range(10)]
            log.append(content, draw.choice(CODECS))

    write()
    log.clean()
    cluster.kill("broker", 3)
    forget_memory(cluster.data / "broker-3")
    shutil.rmtree(cluster.data / "broker-3")
    write()
    log.clean([1, 2])
    cluster.start("broker", 3)
    for _ in range(3):
        write()
        log.roll()

    make_broker_3_lead(log)
    expected = latest(log.sent, tombstones=False)
    for broker in REPLICAS:
        wait_until(lambda broker=broker: log.read(broker) == expected, f"broker {broker} to have only the latest values", WAIT_SECONDS)
    producer.next_sequence = 0
    assert log.append(superseded, "lz4", producer) == emptied, "the new leader recognizes a retry of the emptied batch"
