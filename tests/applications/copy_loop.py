"""A consume-transform-produce loop on librdkafka: `python copy_loop.py BOOTSTRAP INSTANCE INPUT OUTPUT`.

It copies each record in upper case, and aborts some transactions on purpose. After a fatal error it exits, to be started again."""

import random
import sys
from collections.abc import Callable

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Message, Producer, TopicPartition

GROUP = "copy-loop"
ABORTED_SHARE = 0.1
BATCH_RECORDS_MAX = 50
CALL_SECONDS_MAX = 20


def retry(call: Callable[[], object]) -> None:
    while True:
        try:
            call()
            return
        except KafkaException as error:
            if not error.args[0].retriable() or error.args[0].txn_requires_abort():
                raise


def abort_and_rewind(producer: Producer, consumer: Consumer) -> None:
    retry(lambda: producer.abort_transaction(CALL_SECONDS_MAX))
    for partition in consumer.committed(consumer.assignment(), CALL_SECONDS_MAX):
        if partition.offset < 0:
            partition.offset = OFFSET_BEGINNING
        consumer.seek(partition)


def main(bootstrap: str, instance: str, source: str, target: str) -> None:
    # librdkafka can wait for minutes in send_offsets_to_transaction for a group coordinator that is gone, unless it drops idle connections.
    common = {"bootstrap.servers": bootstrap, "connections.max.idle.ms": 2000}
    producer = Producer({**common, "transactional.id": f"{GROUP}-{instance}", "transaction.timeout.ms": 10_000})
    retry(lambda: producer.init_transactions(CALL_SECONDS_MAX))
    group = {"group.id": GROUP, "group.instance.id": instance, "session.timeout.ms": 10_000}
    consumer = Consumer({"bootstrap.servers": bootstrap, **group, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
    messages: list[Message] = []
    # After a rebalance, every partition is read again from its committed offset.
    consumer.subscribe([source], on_revoke=lambda *_: messages.clear())
    while True:
        messages.clear()
        while len(messages) < BATCH_RECORDS_MAX and (message := consumer.poll(0 if messages else 1)) is not None:
            if not message.error():
                messages.append(message)
        if not messages:
            continue
        producer.begin_transaction()
        try:
            for message in messages:
                producer.produce(target, (message.value() or b"").upper())
            ends = {message.partition(): message.offset() + 1 for message in messages}
            offsets = [TopicPartition(source, partition, end) for partition, end in ends.items()]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), CALL_SECONDS_MAX)
            if random.random() < ABORTED_SHARE:
                producer.flush(CALL_SECONDS_MAX)
                abort_and_rewind(producer, consumer)
            else:
                retry(lambda: producer.commit_transaction(CALL_SECONDS_MAX))
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            abort_and_rewind(producer, consumer)


if __name__ == "__main__":
    main(*sys.argv[1:])
