"""A flipped bit in the only replica: the scrub finds it, and a stock consumer gets an error instead of wrong records."""

from pathlib import Path

from cluster import running_cluster, wait_until
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

RECORDS = 30
CORRUPT = 15


def value(offset):
    return f"record-{offset}-".encode().ljust(100_000, b".")


def metric(cluster, name):
    lines = cluster.http("broker", 1, "/metrics").splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{"))


def consume(cluster, start):
    """The values from `start` up to the end of the log or the first error, and that error's code."""
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "g", "enable.partition.eof": True})
    consumer.assign([TopicPartition("t", 0, start)])
    values = []
    while not (message := consumer.poll(60)).error():
        values.append(message.value())
    consumer.close()
    return values, message.error().code()


def test_a_flipped_bit_is_reported_and_never_served():
    with running_cluster(controllers=1) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("t", 1, 1, config={"segment.bytes": str(1 << 20)})])["t"].result(60)
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
        for offset in range(RECORDS):
            producer.produce("t", value(offset))
            assert producer.flush(60) == 0
        cluster.stop()
        segment = sorted(Path(cluster.data, "broker-1").rglob("0*.log"))[1]
        intact = segment.read_bytes()
        segment.write_bytes(intact.replace(f"record-{CORRUPT}-".encode(), f"decord-{CORRUPT}-".encode()))
        cluster.run()

        assert consume(cluster, CORRUPT + 1) == ([value(offset) for offset in range(CORRUPT + 1, RECORDS)], KafkaError._PARTITION_EOF)
        rate = ConfigEntry("log.scrub.bytes.per.second", "100000000", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("broker", "1", incremental_configs=[rate])
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.incremental_alter_configs([resource])[resource].result(60)
        wait_until(lambda: metric(cluster, "millrace_corrupt_ranges") == 1, "the scrub to find the flipped bit")

        assert consume(cluster, 0) == ([value(offset) for offset in range(CORRUPT)], KafkaError.INVALID_MSG)
        logs = "".join(path.read_text() for path in Path(cluster.data, "logs").glob("broker-1*"))
        (line,) = [line for line in logs.splitlines() if "corrupt" in line and segment.name in line]
        assert all(part in line for part in ("ERROR", "t-0", segment.name, f"offsets {CORRUPT} to {CORRUPT}"))

        restored = segment.with_name("restored")
        restored.write_bytes(intact)
        restored.rename(segment)
        wait_until(lambda: metric(cluster, "millrace_corrupt_ranges") == 0, "the restored file to be noticed")
        assert consume(cluster, 0) == ([value(offset) for offset in range(RECORDS)], KafkaError._PARTITION_EOF)
