"""The producer state of partitions: its memory budget, and what compaction leaves of it for consumers and new replicas."""

import os
import signal
import sys
from pathlib import Path

import confluent_kafka
import pytest
import wire
from cluster import running_cluster, wait_until
from test_moves import metric

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from keyed_log import WAIT_SECONDS, KeyedLog, Producer, Record, configure_brokers, encode, request  # noqa: E402
from records import now_ms  # noqa: E402

PARTITION_PRODUCERS_MAX = 10_000
# Above the ids that the cluster hands out.
FLOOD_IDS_START = 1 << 40
PIPELINED = 100


@pytest.fixture(scope="module")
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        # Each broker gets 128 MiB.
        patch.setenv("MILLRACE_MEMORY", "296MiB")
        with running_cluster(controllers=1, brokers=2) as started:
            selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
            configure_brokers(started.port, log_cleaner_backoff_ms=20, replica_selector_class=selector)
            yield started


def record(key):
    return [Record(key, b"value", now_ms())]


def flood(cluster, log, producers=PARTITION_PRODUCERS_MAX, key_of=lambda _: b"flood", first_sequence=0):
    """Each producer appends one batch. Above sequence 0, it counts as established."""
    log.append(record(b"ready"))
    with wire.Connection(cluster) as connection:
        for first in range(0, producers, PIPELINED):
            numbers = range(first, first + PIPELINED)
            batches = [encode(record(key_of(n)), producer=Producer(FLOOD_IDS_START + n, first_sequence)) for n in numbers]
            connection.send(b"".join(wire.frame(wire.produce_request(log.topic, batch)) for batch in batches))
            for _ in batches:
                response = connection.answer()
                response.take("i"), response.string(), response.take("i"), response.take("i")
                assert response.take("h") == wire.NONE


def reassign(log, replicas):
    topics = [{"name": log.topic, "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    assert log.ask("AlterPartitionReassignments", 0, ["responses", "partitions"], topics=topics)["error_code"] == 0


def await_isr(log, replicas):
    def isr():
        return request(log.port, "Metadata", 12, topics=[{"name": log.topic}])["topics"][0]["partitions"][0]["isr_nodes"]

    wait_until(lambda: sorted(isr()) == replicas, f"the ISR to be {replicas}", WAIT_SECONDS)
    log.replicas = replicas


def stock_producer(cluster, **settings):
    return confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, **settings})


def deliver(producer, topic, key, value=b"value"):
    errors = []
    producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
    producer.flush(WAIT_SECONDS)
    assert errors == [None]


def test_one_fetch_passes_the_empty_batches_of_many_producers(cluster, topic):
    log = KeyedLog(cluster.port, topic, min_insync_replicas=1)
    flood(cluster, log, 300, key_of=lambda n: b"%d" % n if n % 3 == 2 else b"superseded")
    log.clean()
    batches = log.fetch(0)
    assert {it.key for batch in batches for it in batch.records.values()} >= {b"%d" % n for n in range(2, 300, 3)}
    assert all(one.records or other.records for one, other in zip(batches, batches[1:], strict=False))


def test_a_forgotten_producer_continues_on_a_replica_that_copied_only_its_first_batch(cluster, topic):
    log = KeyedLog(cluster.port, topic, min_insync_replicas=1)
    producer = stock_producer(cluster)
    for key in (b"stays", b"superseded", b"superseded"):
        deliver(producer, topic, key)
    log.append(record(b"superseded"))
    configure_brokers(cluster.port, producer_id_expiration_ms=1)
    topics = [{"name": topic, "partition_indexes": [0]}]
    wait_until(lambda: not log.ask("DescribeProducers", 0, ["topics", "partitions"], topics=topics)["active_producers"], "the expiry")
    configure_brokers(cluster.port, producer_id_expiration_ms=86_400_000)
    log.clean()
    reassign(log, [2])
    await_isr(log, [2])
    end = log.end()
    deliver(producer, topic, b"later")
    assert [batch.base_sequence for batch in log.fetch(end)] == [3]


def test_commit_markers_wait_for_a_replica_that_is_being_added(cluster, topic):
    log = KeyedLog(cluster.port, topic, min_insync_replicas=1)
    producer = stock_producer(cluster, **{"transactional.id": topic})
    producer.init_transactions(WAIT_SECONDS)
    for key, value in ((b"deleted", None), (b"stays", b"value")):
        producer.begin_transaction()
        deliver(producer, topic, key, value)
        producer.commit_transaction(WAIT_SECONDS)
    tombstone, marker = 0, 1
    log.clean()
    cluster.kill("broker", 2)
    try:
        reassign(log, [1, 2])
        log.configure(delete_retention_ms=1)
        wait_until(lambda: not log.has(tombstone), "the tombstone to be removed")
        log.clean()
        assert log.has(marker)
        wait_until(lambda: metric(cluster, 1, "millrace_cleaner_waiting_partitions") == 1, "the leader to report the wait")
    finally:
        cluster.start("broker", 2)
    await_isr(log, [1, 2])
    wait_until(lambda: metric(cluster, 1, "millrace_cleaner_waiting_partitions") == 0, "the report of the wait to end")
    log.clean()
    assert not log.has(marker, broker=1)


def test_a_flood_stays_within_the_budget_and_spares_established_producers(cluster, topic):
    logs = [KeyedLog(cluster.port, f"{topic}-{n}", cleanup_policy="delete", min_insync_replicas=1) for n in range(4)]
    log, batch = logs[0], record(b"key")
    established, evicted = log.new_producer(), stock_producer(cluster)
    offsets = [log.append(batch, producer=established) for _ in range(2)]
    deliver(evicted, log.topic, b"first")
    for one in logs:
        flood(cluster, one)
    deliver(evicted, log.topic, b"second")

    for is_restarted in (False, True):
        if is_restarted:
            cluster.restart("broker", 1)
        assert log.append(batch, producer=Producer(established.id, 1)) == offsets[1]
        wait_until(lambda: metric(cluster, 1, "millrace_producer_state_evictions_total") > 0, "evictions to be counted")
        states, states_max = (metric(cluster, 1, name) for name in ("millrace_producer_states", "millrace_producer_states_max"))
        assert 0 < states <= states_max < len(logs) * PARTITION_PRODUCERS_MAX


def test_the_retries_of_an_evicted_producer_are_recognized(cluster, topic):
    log = KeyedLog(cluster.port, topic, replicas=(1, 2), min_insync_replicas=1)
    producer = log.new_producer()
    content = record(b"flood")
    offsets = [log.append(content, producer=producer) for _ in range(3)]

    def is_known():
        topics = [{"name": topic, "partition_indexes": [0]}]
        active = log.ask("DescribeProducers", 0, ["topics", "partitions"], topics=topics)["active_producers"]
        return producer.id in {it["producer_id"] for it in active}

    def check_retries():
        assert not is_known()
        end = log.end()
        assert [log.append(content, producer=Producer(producer.id, sequence)) for sequence in range(3)] == offsets
        assert log.end() == end

    flood(cluster, log, first_sequence=1)
    check_retries()
    # Compaction must keep the headers of its batches, and the next leader must find them from its checkpoint.
    log.clean([1, 2])
    os.kill(cluster.pid("broker", 2), signal.SIGTERM)
    wait_until(lambda: not cluster.is_running("broker", 2), "the follower to stop")
    cluster.start("broker", 2)
    await_isr(log, [1, 2])
    reassign(log, [2])
    await_isr(log, [2])
    check_retries()
    end = log.end()
    assert log.append(content, producer=producer) == end
