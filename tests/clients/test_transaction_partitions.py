"""What a partition's leader does with transactional batches when the coordinator is away, and what it stores and counts."""

import sys
from pathlib import Path

import pytest
from cluster import running_cluster, wait_until
from test_moves import metric

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import records  # noqa: E402
from broker import Connection  # noqa: E402
from keyed_log import CODEC_MASK, CODECS, KeyedLog  # noqa: E402

TRANSACTIONAL = 0x10
NOT_ENOUGH_REPLICAS, INVALID_TXN_STATE = 19, 48
# More than a transactional id may have with markers that are not flushed.
TRANSACTIONS = 20


@pytest.fixture
def cluster():
    """Each test has its own, because the metrics cover all topics."""
    with running_cluster(controllers=1) as started:
        yield started


class Producer:
    """A transactional producer that writes to partition 0 on broker 1."""

    def __init__(self, cluster, topic, name=None):
        name = name or topic
        self.topic, self.connection = topic, Connection("127.0.0.1", cluster.port)
        self.connection.socket.settimeout(120)
        response = self.call("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=600_000)
        self.identity = {"transactional_id": name, "producer_id": response["producer_id"], "producer_epoch": response["producer_epoch"]}

    def call(self, api, version, **fields):
        responses = []

        def succeeds():
            responses.append(self.connection.exchange(api, version, fields))
            return responses[-1]["error_code"] == 0

        wait_until(succeeds, api)
        return responses[-1]

    def add(self):
        fields = {**self.identity, "topics": [{"name": self.topic, "partitions": [0]}]}
        response = self.connection.exchange("AddPartitionsToTxn", 3, {f"v3_and_below_{name}": it for name, it in fields.items()})
        assert response["results_by_topic_v3_and_below"][0]["results_by_partition"][0]["partition_error_code"] == 0

    def produce(self, sequence, version=9):
        """The error code and the base offset."""
        producer = {name: self.identity[name] for name in ("producer_id", "producer_epoch")}
        batch = records.batch(b"value", attributes=TRANSACTIONAL, base_sequence=sequence, **producer)
        data = [{"name": self.topic, "partition_data": [{"index": 0, "records": batch}]}]
        request = {"transactional_id": self.identity["transactional_id"], "acks": -1, "timeout_ms": 30_000, "topic_data": data}
        result = self.connection.exchange("Produce", version, request)["responses"][0]["partition_responses"][0]
        return result["error_code"], result["base_offset"]

    def end(self, commit):
        self.call("EndTxn", 3, **self.identity, committed=commit)

    def fetch(self):
        topics = [{"topic": self.topic, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
        return self.connection.exchange("Fetch", 12, {"isolation_level": 1, "topics": topics})["responses"][0]["partitions"][0]

    def await_stable(self, offset):
        wait_until(lambda: self.fetch()["last_stable_offset"] == offset, f"the last stable offset to be {offset}")


def test_a_retried_batch_gets_its_offset_until_its_transaction_ends(cluster, topic):
    KeyedLog(cluster.port, topic, cleanup_policy="delete")
    producer = Producer(cluster, topic)
    producer.add()
    assert [producer.produce(0), producer.produce(1), producer.produce(1)] == [(0, 0), (0, 1), (0, 1)]
    producer.end(commit=True)
    producer.await_stable(3)
    # Kafka verifies the transaction before it looks for duplicates.
    assert [producer.produce(1), producer.produce(2)] == [(INVALID_TXN_STATE, -1), (INVALID_TXN_STATE, -1)]
    assert producer.fetch()["high_watermark"] == 3


def test_a_later_batch_does_not_overtake_one_that_could_not_be_verified(cluster, topic):
    KeyedLog(cluster.port, topic, cleanup_policy="delete")
    producer = Producer(cluster, topic)
    # The coordinator cannot add a partition without the controller.
    cluster.kill("controller")
    assert producer.produce(0, version=12) == (NOT_ENOUGH_REPLICAS, -1)
    cluster.start("controller")
    cluster.wait_ready("controller")
    producer.add()
    assert producer.produce(1, version=12) == (NOT_ENOUGH_REPLICAS, -1)
    assert [producer.produce(sequence, version=12) for sequence in (0, 1)] == [(0, 0), (0, 1)]


def test_markers_pass_every_limit_of_the_topic_and_need_no_flush_timer(cluster, topic):
    limits = {"max_message_bytes": 75, "message_timestamp_before_max_ms": 60_000}
    KeyedLog(cluster.port, topic, cleanup_policy="delete", write_caching="true", flush_ms=3_600_000, **limits)
    producer = Producer(cluster, topic)
    for number in range(TRANSACTIONS):
        producer.add()
        assert producer.produce(number) == (0, 2 * number)
        producer.end(commit=number % 2 == 0)
    producer.await_stable(2 * TRANSACTIONS)
    assert [it["first_offset"] for it in producer.fetch()["aborted_transactions"]] == list(range(2, 2 * TRANSACTIONS, 4))


def test_a_recompressed_batch_stays_in_its_transaction(cluster, topic):
    KeyedLog(cluster.port, topic, cleanup_policy="delete", compression_type="gzip")
    producer = Producer(cluster, topic)
    producer.add()
    assert producer.produce(0) == (0, 0)
    assert not producer.fetch()["records"]
    producer.end(commit=True)
    producer.await_stable(2)
    header = dict(zip(records.FIELDS, records.HEADER.unpack_from(producer.fetch()["records"]), strict=True))
    assert (CODECS[header["attributes"] & CODEC_MASK], header["attributes"] & TRANSACTIONAL) == ("gzip", TRANSACTIONAL)


def test_the_metrics_follow_a_transaction(cluster, topic):
    def wait_for(name, condition):
        wait_until(lambda: condition(metric(cluster, 1, f"millrace_{name}")), name)

    KeyedLog(cluster.port, topic, cleanup_policy="delete")
    producer = Producer(cluster, topic)
    assert producer.produce(0) == (INVALID_TXN_STATE, -1)
    assert 'millrace_transactional_batches_refused_total{cause="not_in_transaction"} 1\n' in cluster.http("broker", 1, "/metrics")
    producer.add()
    assert [producer.produce(0), producer.produce(1)] == [(0, 0), (0, 1)]
    wait_until(lambda: "millrace_partition_transactions_open{" in cluster.http("broker", 1, "/metrics"), "the gauges")
    wait_for("partition_transaction_age_seconds_max", lambda value: value >= 1)
    wait_for("partition_transactions_open", lambda value: value == 1)
    wait_for("last_stable_offset_lag_max", lambda value: value == 2)
    producer.end(commit=False)
    for name in "partition_transaction_age_seconds_max", "partition_transactions_open", "last_stable_offset_lag_max":
        wait_for(name, lambda value: value == 0)
