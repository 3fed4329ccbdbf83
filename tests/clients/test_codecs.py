"""Every codec from every common client: the records come back, and a batch allocates little."""

import contextlib
import random
import subprocess
import sys

import pytest

import java_clients
import millrace_command
from cluster import ROOT, running_cluster, wait_until
from libraries import LIBRARIES, Record
from skips import needs

sys.path.append(str(ROOT / "tests" / "conformance"))

import clients  # noqa: E402
import records  # noqa: E402
from broker import Broker  # noqa: E402

pytestmark = needs("javac", "mvn", "go")

CODECS = ["gzip", "snappy", "lz4", "zstd"]
CLIENTS = ["java", "confluent-kafka", "franz-go", "sarama", "kafka-python"]
# Less than a step's buffer, the smallest LZ4 block or a gzip context.
BYTES_PER_BATCH_MAX = 24 << 10
MEASURED_BATCHES = 300


def events(count):
    return b"".join(b'{"user":"u%06d","action":"view"}' % random.randrange(10**6) for _ in range(count))


# About 1 KB, and more than the broker validates without yielding.
VALUES = [events(30), events(12_000)]


@pytest.fixture(scope="module")
def cluster():
    with running_cluster("--shards", 1, controllers=1) as started:
        yield started


@pytest.fixture
def broker(cluster, topic):
    with contextlib.closing(Broker(cluster.bootstrap, topic)) as connected:
        yield connected


def round_trip(client, bootstrap, topic, codec):
    """Sends each value as one batch, and returns the values that the same client reads."""
    if library := LIBRARIES.get(client):
        for value in VALUES:
            library.produce(bootstrap, topic, [Record(value)], compression_type=codec)
        return [record.value for record in library.fetch(bootstrap, topic, len(VALUES))]
    program = java_clients.command("CodecClient") if client == "java" else [*clients.go_program("codecs"), client]
    done = subprocess.run([*program, bootstrap, topic, codec], input=b"\n".join(VALUES), capture_output=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def stored(broker, topic):
    topics = [{"topic": topic, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
    return broker.do("Fetch", topics=topics)["responses"][0]["partitions"][0]["records"]


def allocated_bytes(cluster, broker):
    """Waits for the shard to publish the counter, which it does once a second."""
    name = "millrace_shard_allocated_bytes_total"
    published = cluster.metric(name)
    broker.do("Metadata", topics=[])
    wait_until(lambda: cluster.metric(name) > published, "a new count", every=0.2)
    return cluster.metric(name)


def bytes_per_batch(cluster, broker, topic, batch):
    broker.produce(topic, batch)
    before = allocated_bytes(cluster, broker)
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    for _ in range(MEASURED_BATCHES):
        response = broker.do("Produce", acks=1, timeout_ms=10_000, topic_data=data)
        assert response["responses"][0]["partition_responses"][0]["error_code"] == 0
    return (allocated_bytes(cluster, broker) - before) / MEASURED_BATCHES


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("client", CLIENTS)
def test_a_clients_batches_come_back_and_allocate_little(cluster, broker, client, codec):
    topic = broker.topic()
    assert round_trip(client, cluster.bootstrap, topic, codec) == VALUES
    assert millrace_command.output("topic", "consume", topic, "--until-end", "--bootstrap", cluster.bootstrap).split() == VALUES

    # Repeating the client's small batch leaves its other requests out of the measurement.
    content = stored(broker, topic)
    header = dict(zip(records.FIELDS, records.HEADER.unpack_from(content), strict=True))
    assert header["attributes"] == records.CODECS[codec][0]
    batch = records.batch(b"", records=content[records.HEADER.size : 12 + header["length"]], compression=codec)
    assert 0 < bytes_per_batch(cluster, broker, topic, batch) < BYTES_PER_BATCH_MAX


@pytest.mark.parametrize("codec", CODECS)
def test_every_client_reads_what_the_broker_has_compressed(cluster, broker, codec):
    for client in CLIENTS:
        topic = broker.topic(client, compression_type=codec)
        assert round_trip(client, cluster.bootstrap, topic, "lz4" if codec == "gzip" else "gzip") == VALUES, client
    assert 0 < bytes_per_batch(cluster, broker, topic, records.batch(VALUES[0])) < BYTES_PER_BATCH_MAX
