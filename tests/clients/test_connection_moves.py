"""A producer's connection moves to the shard of its partition, with requests in flight."""

import confluent_kafka
import pytest

from cluster import wait_until
from libraries import create_topic

MOVED = '\nmillrace_connection_moves_total{result="moved"} '


@pytest.fixture(scope="module", autouse=True)
def two_shards():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_SHARDS", "2")
        yield


def test_a_connection_moves_without_an_error_or_a_reordered_record(cluster, topic):
    create_topic(cluster.bootstrap, topic, partitions=2)
    errors, deliveries = [], []
    # Without retries and idempotence, nothing hides a lost or reordered request.
    producer = confluent_kafka.Producer(
        {
            "bootstrap.servers": cluster.bootstrap,
            "acks": "all",
            "retries": 0,
            "linger.ms": 0,
            "batch.num.messages": 1,
            "error_cb": errors.append,
        }
    )
    sent = [0, 0]

    def delivered(error, message):
        deliveries.append((error, message.offset(), int(message.value())))

    def has_moved():
        # The two partitions are on different shards, so the connection is on the wrong shard for one of them.
        partition = sum(sent) // 2500 % 2
        for _ in range(50):
            producer.produce(topic, b"%1000d" % sent[partition], partition=partition, on_delivery=delivered)
            sent[partition] += 1
        assert producer.flush(30) == 0
        metrics = cluster.http("broker", 1, "/metrics")
        assert MOVED in metrics
        return f"{MOVED}0\n" not in metrics

    wait_until(has_moved, "the connection to move")
    has_moved()
    assert not errors
    assert len(deliveries) == sum(sent)
    assert all(error is None and offset == number for error, offset, number in deliveries)
