"""A client of stock librdkafka that produces to all partitions that it is told of, reads them all, and writes down what it was told:

    chaos_client.py NAME BOOTSTRAP FILE RECORDS_PER_SECOND [SETTING=VALUE]...

On its standard input come lines `TOPIC PARTITIONS`. When that ends, it waits until everything is acknowledged. The file gets lines of
words with tabs between them, the times in milliseconds of the clock that counts on:

    acked TOPIC PARTITION KEY OFFSET SENT ACKED       the offset is -1 where the broker did not say it again
    saw TOPIC PARTITION OFFSET KEY [RECEIVED]
    fault WHAT
    end UNANSWERED

A key is `NAME:NUMBER`; numbers count from 0 in each partition. ChaosClient.java does the same with the Java client.

The setting `bulk.value.bytes` is this program's own, for topics with retention: all values have that size, and a consumer that retention
overtakes goes on at the log start."""

import itertools
import os
import random
import select
import sys
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

ROUND_SECONDS_MAX = 0.1
VALUE_BYTES = [0, 100, 100, 100, 1000, 20_000]
FLUSH_SECONDS_MAX = 120


class Client:
    def __init__(self, name, bootstrap, path, rate, settings):
        self.name, self.rate = name, float(rate)
        self.round = min(ROUND_SECONDS_MAX, 5 / self.rate)
        self.file = open(path, "w", encoding="utf-8")  # pylint: disable=consider-using-with
        common = {"bootstrap.servers": bootstrap, **dict(setting.split("=") for setting in settings)}
        bulk_bytes = int(common.pop("bulk.value.bytes", 0))
        self.values = [random.randbytes(bulk_bytes)] if bulk_bytes else [bytes(size) for size in VALUE_BYTES]
        # An order and a number are promised only of records that are never given up.
        self.producer = Producer({
            "enable.idempotence": True, "acks": "all", "message.timeout.ms": 0, "error_cb": self.failed, **common,
        })
        # Without retention the offset that it wants is always there: being sent elsewhere is a fault.
        self.consumer = Consumer({
            **common, "group.id": name, "enable.auto.commit": False, "auto.offset.reset": "earliest" if bulk_bytes else "error",
            "check.crcs": True, "queued.max.messages.kbytes": 4096,
        })
        self.sent, self.places = {}, itertools.cycle(())

    def run(self):
        waiting = b""
        os.set_blocking(0, False)
        due = 0
        while True:
            if select.select([0], [], [], 0)[0]:
                told = os.read(0, 65536)
                if not told:
                    break
                *lines, waiting = (waiting + told).split(b"\n")
                self.add(line.decode().split() for line in lines)
            begun = time.monotonic()
            due += self.rate * self.round
            while self.sent and due >= 1:
                self.produce()
                due -= 1
            self.consume(self.round - (time.monotonic() - begun))
        left = self.producer.flush(FLUSH_SECONDS_MAX)
        self.consume(1)
        self.note("end", left)
        self.file.close()

    def add(self, topics):
        new = [(topic, partition) for topic, count in topics for partition in range(int(count))]
        self.sent.update(dict.fromkeys(new, 0))
        self.places = itertools.cycle(random.sample(list(self.sent), len(self.sent)))
        self.consumer.incremental_assign([TopicPartition(*place, 0) for place in new])

    def produce(self):
        place = next(self.places)
        number, sent = self.sent[place], now()
        value = random.choice(self.values)
        try:
            self.producer.produce(
                place[0], value, f"{self.name}:{number}", place[1], on_delivery=lambda error, message: self.answered(error, message, sent)
            )
        except (BufferError, KafkaException) as refused:
            self.note("fault", f"{place}: {refused}")
            return
        self.sent[place] = number + 1

    def answered(self, error, message, sent):
        if error is not None:
            self.note("fault", f"{message.topic()}/{message.partition()} {message.key().decode()}: {error}")
            return
        offset = -1 if message.offset() is None else message.offset()
        self.note("acked", message.topic(), message.partition(), message.key().decode(), offset, sent, now())

    def consume(self, seconds):
        end = time.monotonic() + seconds
        while True:
            left = end - time.monotonic()
            if not self.sent:
                time.sleep(max(0, left))
                return
            messages = self.consumer.consume(500, 0)
            for message in messages:
                self.saw(message)
            # The wait is the producer's, so that an answer is noted when it comes and not at the end of the round.
            self.producer.poll(0 if messages or left <= 0 else max(left, 0.001))
            if left <= 0:
                return

    def saw(self, message):
        error = message.error()
        if error is None:
            self.note("saw", message.topic(), message.partition(), message.offset(), message.key().decode(), now())
        elif error.code() == KafkaError._AUTO_OFFSET_RESET or error.fatal():  # pylint: disable=protected-access
            self.note("fault", f"reading {message.topic()}/{message.partition()}: {error}")

    def failed(self, error):
        if error.fatal() or error.code() == KafkaError._FATAL:  # pylint: disable=protected-access
            self.note("fault", str(error))

    def note(self, *words):
        self.file.write("\t".join(map(str, words)) + "\n")
        self.file.flush()


def now():
    return time.monotonic_ns() // 1_000_000


if __name__ == "__main__":
    Client(*sys.argv[1:5], sys.argv[5:]).run()
    # Closing may wait for what will not come: the library's own threads, in one run of many.
    os._exit(0)  # pylint: disable=protected-access
