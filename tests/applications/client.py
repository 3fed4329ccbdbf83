"""Writes the applications' input and reads their output, on Millrace or on Kafka."""

import contextlib
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from applications import polling

PARTITIONS = 3
REQUEST_SECONDS_MAX = 60


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    # The producer reads 0 as the current time, and -1 as the partition of the key.
    timestamp: int = 0
    partition: int = -1
    headers: list[tuple[str, bytes]] | None = None


def latest(records: Iterable[Record]) -> dict[bytes | None, Record]:
    """The last record of each key, tombstones included."""
    return {record.key: record for record in records}


class Client:
    def __init__(self, bootstrap: str) -> None:
        self.config = {"bootstrap.servers": bootstrap, "log_level": 2}
        self.admin = AdminClient(self.config)

    def create(self, topic: str, config: dict[str, str] | None = None) -> None:
        """Creates a topic with the cluster's default replication factor."""

        def request() -> None:
            try:
                self.admin.create_topics([NewTopic(topic, PARTITIONS, config=config or {})])[topic].result()
            except KafkaException as error:
                if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                    raise

        polling.retry(request)
        polling.wait_for(f"topic {topic}", lambda: len(self.end_offsets(topic)), PARTITIONS)

    def topic_config(self, topic: str, key: str) -> str:
        resource = ConfigResource("topic", topic)
        return polling.retry(lambda: self.admin.describe_configs([resource])[resource].result()[key].value)

    def set_config(self, resource_type: str, name: str, key: str, value: str) -> None:
        entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(resource_type, name, incremental_configs=[entry])
        polling.retry(lambda: self.admin.incremental_alter_configs([resource])[resource].result())

    def produce(self, topic: str, records: Iterable[Record]) -> None:
        errors: list[KafkaError | None] = []
        producer = Producer({**self.config, "enable.idempotence": True, "partitioner": "murmur2_random"})
        for record in records:
            producer.produce(topic, **record._asdict(), on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(polling.SECONDS_MAX) == 0 and not any(errors), f"cannot produce to {topic}: {set(map(str, errors))}"

    @contextlib.contextmanager
    def consumer(self, group: str = "observer") -> Iterator[Any]:
        config = {"group.id": group, "enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "earliest"}
        with contextlib.closing(Consumer({**self.config, **config, "fetch.wait.max.ms": 100})) as consumer:
            yield consumer

    def end_offsets(self, topic: str) -> dict[int, int]:
        with self.consumer() as consumer:
            metadata = consumer.list_topics(topic, REQUEST_SECONDS_MAX).topics[topic]
            if metadata.error:
                raise KafkaException(metadata.error)
            partitions = [TopicPartition(topic, number) for number in metadata.partitions]
            return {each.partition: consumer.get_watermark_offsets(each, REQUEST_SECONDS_MAX)[1] for each in partitions}

    def lag(self, group: str, topic: str) -> dict[int, int]:
        """The lag of each partition that has any. A partition without a committed offset counts from offset 0."""
        ends = self.end_offsets(topic)
        with self.consumer(group) as consumer:
            committed = consumer.committed([TopicPartition(topic, number) for number in ends], REQUEST_SECONDS_MAX)
        return {each.partition: lag for each in committed if (lag := ends[each.partition] - max(each.offset, 0))}

    def read(self, topic: str, group: str | None = None) -> list[Record]:
        """The records up to the current end, by partition and offset. With a group, reading starts at its committed offsets."""
        return [record for _, record in self.read_with_offsets(topic, group)]

    def read_with_offsets(self, topic: str, group: str | None = None) -> list[tuple[int, Record]]:
        ends, records = self.end_offsets(topic), []
        with self.consumer(group or "observer") as consumer:
            consumer.assign(
                [TopicPartition(topic, number) if group else TopicPartition(topic, number, OFFSET_BEGINNING) for number in ends]
            )
            unfinished = set(ends)
            while unfinished:
                message = consumer.poll(REQUEST_SECONDS_MAX)
                if message is None:
                    raise TimeoutError(f"partitions {unfinished} of {topic} were not read to their end")
                if not message.error():
                    record = Record(message.key(), message.value(), message.timestamp()[1], message.partition(), message.headers())
                    records.append((message.offset(), record))
                elif message.error().code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(message.error())
                elif message.offset() >= ends[message.partition()]:
                    unfinished.discard(message.partition())
        return sorted(records, key=lambda found: found[1].partition)

    def compact(self, topics: Iterable[str]) -> int:
        """Has idle topics cleaned now, checks that exactly the last record of each key remains, and returns how many remain.

        At the default segment size and age, the cleaner would not touch such small topics for a week."""
        remaining = {}
        for topic in topics:
            assert "compact" in self.topic_config(topic, "cleanup.policy"), f"{topic} is not compacted"
            records = polling.retry(partial(self.read, topic))
            last = latest(records)
            remaining[topic] = [record for record in records if last[record.key] is record]
            assert len(last) < len(records), f"{topic} has nothing to clean"
            self.set_config("topic", topic, "max.compaction.lag.ms", "1000")
        for topic, records in remaining.items():
            polling.wait_for(f"the cleaning of {topic}", partial(self.read, topic), records)
        return sum(map(len, remaining.values()))
