"""Times single produces, offset commits and transactions, and later checks that the cluster has kept them."""

import contextlib
import statistics
import time
from collections.abc import Callable

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from launcher import wait_until

from driver.rounds import Run

TOPIC = "probe"
GROUP = "probe"
END = b"end"


class Probe:
    """Uses partition 0 of its topic. Each call that fails raises KafkaException or AssertionError."""

    def __init__(self, bootstrap: str, seconds_max: int) -> None:
        self.settings = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.seconds_max = seconds_max
        # What a read_committed consumer must find, in order.
        self.acknowledged: list[bytes] = []
        self.committed_offset = -1

    def measure(self, samples: int) -> Run:
        producer = self.producer({"enable.idempotence": True})
        figures = {"produce_ms": median_ms(lambda number: self.produce(producer, b"produced %d" % number), samples)}
        with contextlib.closing(self.consumer()) as consumer:
            figures["commit_ms"] = median_ms(lambda number: self.commit(consumer, number), samples)
        producer = self.producer({"transactional.id": "probe"})
        producer.init_transactions(self.seconds_max)
        figures["transaction_ms"] = median_ms(lambda number: self.transact(producer, b"committed %d" % number), samples)
        producer.begin_transaction()
        self.send(producer, b"aborted")
        producer.abort_transaction(self.seconds_max)
        return figures

    def verify(self) -> None:
        self.produce(self.producer({"enable.idempotence": True}), END)
        found: list[bytes] = []
        with contextlib.closing(self.consumer()) as consumer:
            (stored,) = consumer.committed([TopicPartition(TOPIC, 0)], self.seconds_max)
            assert stored.offset == self.committed_offset, f"the committed offset is {stored.offset}, not {self.committed_offset}"
            consumer.assign([TopicPartition(TOPIC, 0, OFFSET_BEGINNING)])

            def read() -> bool:
                found.extend(it.value() for it in consumer.consume(1000, 0.1) if not it.error())
                return END in found

            wait_until(read, f"the end of {TOPIC}", self.seconds_max)
        assert found == self.acknowledged, f"a read_committed consumer found {found}, not {self.acknowledged}"

    def producer(self, settings: dict[str, object]) -> Producer:
        producer = Producer(self.settings | {"linger.ms": 0} | settings)
        # Otherwise librdkafka may wait a second before it looks the topic up.
        producer.list_topics(TOPIC, self.seconds_max)
        return producer

    def consumer(self) -> Consumer:
        return Consumer(self.settings | {"group.id": GROUP, "enable.auto.commit": False, "isolation.level": "read_committed"})

    def send(self, producer: Producer, value: bytes) -> None:
        errors = []
        producer.produce(TOPIC, value, partition=0, on_delivery=lambda error, _: errors.append(error))
        producer.flush(self.seconds_max)
        assert errors == [None], f"a record was not acknowledged: {errors or 'no response'}"

    def produce(self, producer: Producer, value: bytes) -> None:
        self.send(producer, value)
        self.acknowledged.append(value)

    def commit(self, consumer: Consumer, offset: int) -> None:
        (result,) = consumer.commit(offsets=[TopicPartition(TOPIC, 0, offset)], asynchronous=False)
        assert result.error is None, f"an offset commit failed: {result.error}"
        self.committed_offset = offset

    def transact(self, producer: Producer, value: bytes) -> None:
        producer.begin_transaction()
        self.send(producer, value)
        producer.commit_transaction(self.seconds_max)
        self.acknowledged.append(value)


def median_ms(call: Callable[[int], None], samples: int) -> float:
    """The first call opens connections, and is not counted."""
    durations = []
    for number in range(samples + 1):
        start = time.monotonic()
        call(number)
        durations.append(time.monotonic() - start)
    return round(1000 * statistics.median(durations[1:]), 1)
