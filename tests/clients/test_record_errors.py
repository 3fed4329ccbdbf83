"""A refused batch names its bad records (KIP-467) and the log start offset, on any shard."""

import contextlib
import sys

import pytest
from confluent_kafka import Producer

from cluster import ROOT, running_cluster

sys.path.append(str(ROOT / "tests" / "conformance"))

import records  # noqa: E402
from broker import Broker  # noqa: E402

INVALID_TIMESTAMP = 32
INVALID_RECORD = 87
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def cluster():
    with running_cluster("--shards", 2, controllers=1) as started:
        yield started


@pytest.fixture
def broker(cluster, topic):
    with contextlib.closing(Broker(cluster.bootstrap, topic)) as connected:
        yield connected


def batch(kinds, codec="none", **fields):
    """One record for each letter: `k` has a key, `n` has none, and `t` has tomorrow's timestamp."""
    plain = b"".join(
        records.record(b"v" * 50, index, None if kind == "n" else b"k", timestamp_delta=DAY_MS * (kind == "t"))
        for index, kind in enumerate(kinds)
    )
    return records.batch(*kinds, records=records.CODECS[codec][1](plain), compression=codec, **fields)


def produce(broker, topic, *batches):
    """Sends batch n to partition n. Returns the error and the named records of each."""
    data = [{"name": topic, "partition_data": [{"index": index, "records": content} for index, content in enumerate(batches)]}]
    results = broker.plain("Produce", 9, {"acks": -1, "timeout_ms": 30_000, "topic_data": data})["responses"][0]["partition_responses"]
    assert [it["log_start_offset"] for it in results] == [0] * len(batches)
    return [(it["error_code"], [error["batch_index"] for error in it["record_errors"]]) for it in results]


@pytest.mark.parametrize("codec", records.CODECS)
@pytest.mark.parametrize("producer", [{}, {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}], ids=["plain", "idempotent"])
def test_each_partition_names_its_own_records(broker, codec, producer):
    topic = broker.topic(partitions=4, cleanup_policy="compact")
    batches = [batch(kinds, codec, **producer) for kinds in ["knkn", "kk", "nkt", "k" * 6000 + "n"]]
    assert produce(broker, topic, *batches) == [(INVALID_RECORD, [1, 3]), (0, []), (INVALID_TIMESTAMP, [0, 2]), (INVALID_RECORD, [6000])]


def test_beyond_the_limit_a_batch_names_no_record_instead_of_some(broker):
    topic = broker.topic(partitions=4, cleanup_policy="compact")
    results = produce(broker, topic, *(batch("n" * count, "zstd") for count in [10_001, 9_999, 2, 1]))
    assert results == [(INVALID_RECORD, list(range(count))) for count in [0, 9_999, 0, 1]]


def test_librdkafka_blames_only_the_records_without_keys(cluster, broker):
    """It needs two. With a single bad record it gives all the same code, also with Kafka."""
    topic = broker.topic(cleanup_policy="compact")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 60_000, "batch.num.messages": 3})
    producer.produce(topic, b"v", b"k")
    assert producer.flush(60) == 0
    errors = []
    for key in [None, b"k", None]:
        producer.produce(topic, b"v", key, on_delivery=lambda error, _: errors.append(error.code()))
    assert producer.flush(60) == 0
    assert [error == INVALID_RECORD for error in errors] == [True, False, True]
