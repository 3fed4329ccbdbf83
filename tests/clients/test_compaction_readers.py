"""Client libraries read across the gaps of a cleaned log. `scripts/conformance --clients` does the same for Go and JavaScript."""

import asyncio
import contextlib
import sys
from pathlib import Path

import aiokafka
import confluent_kafka
import java_clients
import kafka
import pytest

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import gap_reading  # noqa: E402
from gap_reading import END, line_of  # noqa: E402

WAIT_MS = 20


def librdkafka(bootstrap, topic, reads):
    for read in reads:
        settings = {"max.partition.fetch.bytes": read.fetch_bytes, "fetch.wait.max.ms": WAIT_MS, "enable.partition.eof": True}
        settings |= {"group.id": topic, "enable.auto.commit": False, "auto.offset.reset": "error", "check.crcs": True}
        with contextlib.closing(confluent_kafka.Consumer({"bootstrap.servers": bootstrap, **settings})) as consumer:
            consumer.list_topics(topic, timeout=60)
            consumer.assign([confluent_kafka.TopicPartition(topic, 0, read.start)])
            while True:
                message = consumer.poll(120)
                assert message is not None, f"{read} is stuck"
                if not message.error():
                    yield line_of(message.offset(), message.key(), message.value())
                    continue
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                if message.offset() >= read.end:
                    break
        yield END


def python_settings(bootstrap, read):
    limits = {"max_partition_fetch_bytes": read.fetch_bytes, "fetch_max_wait_ms": WAIT_MS}
    return {"bootstrap_servers": bootstrap, "auto_offset_reset": "none", **limits}


def kafka_python(bootstrap, topic, reads):
    partition = kafka.TopicPartition(topic, 0)
    for read in reads:
        with contextlib.closing(kafka.KafkaConsumer(**python_settings(bootstrap, read))) as consumer:
            consumer.assign([partition])
            consumer.seek(partition, read.start)
            while consumer.position(partition) < read.end:
                yield from (line_of(it.offset, it.key, it.value) for it in consumer.poll(WAIT_MS).get(partition, []))
        yield END


def aio_kafka(bootstrap, topic, reads):
    partition = aiokafka.TopicPartition(topic, 0)

    async def start(read):
        consumer = aiokafka.AIOKafkaConsumer(**python_settings(bootstrap, read))
        await consumer.start()
        consumer.assign([partition])
        consumer.seek(partition, read.start)
        return consumer

    with asyncio.Runner() as runner:
        for read in reads:
            consumer = runner.run(start(read))
            while runner.run(consumer.position(partition)) < read.end:
                fetched = runner.run(consumer.getmany(timeout_ms=WAIT_MS))
                yield from (line_of(it.offset, it.key, it.value) for it in fetched.get(partition, []))
            runner.run(consumer.stop())
            yield END


@pytest.mark.parametrize("reader", [librdkafka, kafka_python, aio_kafka])
def test_a_python_client_reads_across_gaps(cluster, topic, reader):
    gap_reading.check(cluster.port, topic, reader, knows_position=True)


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
def test_the_java_client_reads_across_gaps(cluster, topic):
    gap_reading.check(cluster.port, topic, gap_reading.program_reader(java_clients.command("GapReader")), knows_position=True)
