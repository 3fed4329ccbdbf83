"""A broker as installed that writes new segments over those that retention has freed, and is killed in the middle of them."""

import confluent_kafka
from cluster import running_cluster, wait_until
from libraries import create_topic
from test_crash import PARTITIONS, Load, number_of

KILLS = 2
SEGMENT_BYTES = 8 << 20
# More than a shard has in memory, which is not recycled.
RETENTION_BYTES = 9 * SEGMENT_BYTES


def recycled(cluster):
    lines = (cluster.http("broker", 1, "/metrics") or "").splitlines()
    return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith("millrace_segments_recycled_total{"))


def retained(cluster, topic):
    """Partition, offset and number of each record."""
    consumer = confluent_kafka.Consumer({
        "bootstrap.servers": cluster.bootstrap, "group.id": "unused", "enable.partition.eof": True, "auto.offset.reset": "earliest",
    })
    consumer.assign([confluent_kafka.TopicPartition(topic, partition, confluent_kafka.OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    ended = set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(60)
        if message.error():
            assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
            ended.add(message.partition())
        else:
            yield message.partition(), message.offset(), number_of(message.value()[:20])
    consumer.close()


def test_kills_neither_lose_a_record_nor_bring_a_deleted_one_back(topic):
    with running_cluster(controllers=1) as cluster:
        create_topic(cluster.bootstrap, topic, partitions=PARTITIONS, segment_bytes=SEGMENT_BYTES, retention_bytes=RETENTION_BYTES)
        load = Load(cluster, topic, idempotent=True, padding_bytes=200_000)
        for _ in range(KILLS):
            wait_until(lambda: recycled(cluster) >= PARTITIONS, "freed segments to be written again", seconds=180, every=0.5)
            cluster.kill("broker")
            cluster.start("broker")
        load.stop()
        last = {}
        for partition, offset, number in retained(cluster, topic):
            assert number == offset * PARTITIONS + partition
            last[partition] = number
        assert sorted(last.values()) == list(range(load.sent - PARTITIONS, load.sent))
