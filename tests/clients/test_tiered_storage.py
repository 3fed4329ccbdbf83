"""Tiered topics as clients see them, with the directory of `millrace dev --tiered` as the store."""

import contextlib

import confluent_kafka
import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from cluster import RUN_SECONDS_MAX, Cluster, running_cluster, script, wait_until
from libraries import alter_topic, create_topic
from millrace_command import error
from secure_client import Client

TIERED = {"remote_storage_enable": "true", "segment_bytes": 1 << 20, "local_retention_bytes": 1}
EARLIEST_LOCAL = -4
FIRST_MS = 1_700_000_000_000
PADDING = b"." * 20_000


@contextlib.contextmanager
def tiered_cluster(shards):
    cluster = Cluster(controllers=1)
    options = ["--data", cluster.data, "--port", cluster.port, "--controllers", 1, "--shards", shards]
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        script("run", "--detach", "--tiered", *options, seconds=RUN_SECONDS_MAX)
        stack.callback(cluster.stop)
        yield cluster


@pytest.fixture(scope="module")
def cluster():
    with tiered_cluster(shards=2) as started:
        yield started


def offset_at(cluster, topic, question, partition=0):
    topics = [{"name": topic, "partitions": [{"partition_index": partition, "current_leader_epoch": -1, "timestamp": question}]}]

    def ask():
        with Client(cluster.port) as client:
            found = client.call("ListOffsets", 9, replica_id=-1, topics=topics)["topics"][0]["partitions"][0]
        return found["error_code"] == 0 and found

    return wait_until(ask, "an offset")["offset"]


def wait_for_local_start(cluster, topic, offset, partition=0):
    wait_until(lambda: offset_at(cluster, topic, EARLIEST_LOCAL, partition) >= offset, "local retention", 120, 0.5)


def keys(cluster, topic, partitions=1, **settings):
    """The keys of each partition, from its start to its end."""
    settings |= {"group.id": topic, "enable.partition.eof": True, "auto.offset.reset": "error", "check.crcs": True}
    found, ended = [[] for _ in range(partitions)], set()
    with contextlib.closing(confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap, **settings})) as consumer:
        consumer.assign([TopicPartition(topic, number, confluent_kafka.OFFSET_BEGINNING) for number in range(partitions)])
        while len(ended) < partitions:
            message = consumer.poll(120)
            assert message is not None, "the consumer is stuck"
            if message.error() is None:
                found[message.partition()].append(int(message.key()))
            else:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                ended.add(message.partition())
    return found


def test_reads_searches_and_deletions_cover_both_tiers_after_a_restart(cluster, topic):
    create_topic(cluster.bootstrap, topic, 4, retention_ms=-1, **TIERED)
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "batch.size": 100_000})
    for number in range(300):
        for partition in range(4):
            producer.produce(topic, PADDING, b"%d" % number, partition, timestamp=FIRST_MS + number)
    assert producer.flush(120) == 0
    for partition in range(4):
        wait_for_local_start(cluster, topic, 200, partition)
    cluster.restart("controller")
    cluster.restart("broker")

    assert keys(cluster, topic, 4) == [list(range(300))] * 4
    assert [offset_at(cluster, topic, FIRST_MS + number) for number in (0, 77, 299, 300)] == [0, 77, 299, -1]
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    (deleted,) = admin.delete_records([TopicPartition(topic, 0, 101)]).values()
    assert deleted.result(60).low_watermark == 101
    assert keys(cluster, topic) == [list(range(101, 300))]
    assert offset_at(cluster, topic, FIRST_MS) == 101


def test_read_committed_skips_transactions_that_were_aborted_in_a_later_object(cluster, topic):
    create_topic(cluster.bootstrap, topic, **TIERED)
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic, "batch.size": 100_000})
    producer.init_transactions(60)
    for transaction in range(6):
        producer.begin_transaction()
        for number in range(120):
            producer.produce(topic, PADDING, b"%d" % (120 * transaction + number))
        assert producer.flush(120) == 0
        (producer.commit_transaction if transaction % 2 else producer.abort_transaction)(60)
    wait_for_local_start(cluster, topic, 600)
    committed = [number for number in range(720) if number // 120 % 2]
    assert keys(cluster, topic, **{"isolation.level": "read_committed"}) == [committed]
    assert keys(cluster, topic, **{"isolation.level": "read_uncommitted"}) == [list(range(720))]


def test_configs_that_would_lose_records_are_rejected(cluster, topic):
    create_topic(cluster.bootstrap, topic, **TIERED)
    for configs, reason in [
        ({"cleanup_policy": "compact"}, "both tiered and compacted"),
        ({"local_retention_ms": 2000, "retention_ms": 1000}, "must not exceed retention.ms"),
        ({"remote_storage_enable": "false"}, "remote.log.delete.on.disable=true"),
    ]:
        with pytest.raises(confluent_kafka.KafkaException, match=f"INVALID_CONFIG.*{reason}"):
            alter_topic(cluster.bootstrap, topic, **configs)
    alter_topic(cluster.bootstrap, topic, remote_storage_enable="false", remote_log_delete_on_disable="true")


def test_a_broker_without_a_store_rejects_a_tiered_topic():
    with running_cluster(controllers=1) as plain:
        assert "without --tiered-store" in error("topic", "create", "t", "-b", plain.bootstrap, "--config", "remote.storage.enable=true")


def test_small_fetches_of_many_partitions_download_each_block_about_once(topic, monkeypatch):
    monkeypatch.setenv("MILLRACE_MEMORY", "200")
    with tiered_cluster(shards=1) as small:
        create_topic(small.bootstrap, topic, 40, local_retention_ms=1, **TIERED)
        producer = confluent_kafka.Producer({"bootstrap.servers": small.bootstrap, "batch.size": 30_000})
        for partition in range(40):
            for number in range(25):
                producer.produce(topic, PADDING, b"%d" % number, partition)
        assert producer.flush(120) == 0
        for partition in range(40):
            wait_for_local_start(small, topic, 25, partition)
        assert keys(small, topic, 40, **{"max.partition.fetch.bytes": 30_000}) == [list(range(25))] * 40
        assert small.metric("millrace_tiered_downloaded_bytes_total") < 4 * 40 * 25 * len(PADDING)
