"""One member of a consumer group, as a process that can be killed: says in lines of JSON what it owns and which records it has processed.

    member.py LIBRARY BOOTSTRAP GROUP TOPIC [NAME=VALUE ...]

A record is processed once its line is out; its offset is committed behind that. SIGTERM has it leave the group; SIGABRT ends it, and says
where it was.
"""

import asyncio
import faulthandler
import json
import signal
import sys
import threading

import aiokafka
import aiokafka.errors
import confluent_kafka
import kafka
import kafka.errors

from libraries import dotted

# With these, a test notices a dead member in seconds; the broker takes no shorter session.
SESSION = {"session_timeout_ms": 6000, "heartbeat_interval_ms": 1000}
POLL_MS = 200

ending = threading.Event()


def say(**what):
    print(json.dumps(what), flush=True)


class Owned:
    """Says what the member owns whenever that has changed."""

    def __init__(self):
        self.forget()

    def forget(self):
        self.partitions = None

    def are(self, partitions):
        numbers = sorted(one.partition for one in partitions)
        if numbers != self.partitions:
            self.partitions = numbers
            say(owns=numbers)


def run_confluent(bootstrap, group, topic, options):
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest",
                "enable.auto.commit": False, "topic.metadata.refresh.interval.ms": 2000}
    # In the consumer protocol the broker says how long a session is.
    session = {} if options.get("group_protocol") == "consumer" else SESSION
    consumer = confluent_kafka.Consumer({**settings, **dotted(session | options)})
    owned = Owned()
    # What is taken away is nobody's or another's from then on, whether a poll returns or not.
    consumer.subscribe([topic], on_revoke=lambda _, gone: owned.are(set(consumer.assignment()) - set(gone)))
    while not ending.is_set():
        messages = consumer.consume(100, POLL_MS / 1000)
        owned.are(consumer.assignment())
        records = [message for message in messages if not message.error()]
        for message in messages:
            if message.error():
                say(error=message.error().name())
        if records:
            say(records=[[record.partition(), record.offset()] for record in records])
            try:
                consumer.commit(asynchronous=False)
            except confluent_kafka.KafkaException as refused:
                say(refused=refused.args[0].name())
    consumer.close()


def run_kafka_python(bootstrap, group, topic, options):
    consumer = kafka.KafkaConsumer(
        topic, bootstrap_servers=bootstrap, group_id=group, auto_offset_reset="earliest", enable_auto_commit=False,
        metadata_max_age_ms=2000, **SESSION | options,
    )
    owned = Owned()
    # One that was held up may lose and get back what it had within one poll.
    signal.signal(signal.SIGCONT, lambda *_: owned.forget())
    while not ending.is_set():
        batches = consumer.poll(POLL_MS)
        owned.are(consumer.assignment())
        process(batches)
        if batches:
            try:
                consumer.commit()
            except kafka.errors.KafkaError as refused:
                say(refused=type(refused).__name__)
    consumer.close()


def run_aiokafka(bootstrap, group, topic, options):
    async def work():
        owned = Owned()

        class Listener(aiokafka.ConsumerRebalanceListener):
            # One that was held up may get back what it had, and no poll sees that it was another's meanwhile.
            def on_partitions_revoked(self, _):
                owned.are([])

            def on_partitions_assigned(self, assigned):
                owned.are(assigned)

        consumer = aiokafka.AIOKafkaConsumer(
            bootstrap_servers=bootstrap, group_id=group, auto_offset_reset="earliest",
            enable_auto_commit=False, metadata_max_age_ms=2000, **SESSION | options,
        )
        consumer.subscribe([topic], listener=Listener())
        await consumer.start()
        while not ending.is_set():
            batches = await consumer.getmany(timeout_ms=POLL_MS)
            owned.are(consumer.assignment())
            process(batches)
            if batches:
                try:
                    await consumer.commit()
                except aiokafka.errors.KafkaError as refused:
                    say(refused=type(refused).__name__)
        await consumer.stop()
    asyncio.run(work())


def process(batches):
    records = [[record.partition, record.offset] for batch in batches.values() for record in batch]
    if records:
        say(records=records)


RUN = {"confluent-kafka": run_confluent, "kafka-python": run_kafka_python, "aiokafka": run_aiokafka}


def main():
    library, bootstrap, group, topic, *options = sys.argv[1:]
    faulthandler.enable()
    signal.signal(signal.SIGTERM, lambda *_: ending.set())
    options = dict(option.split("=", 1) for option in options)
    options = {name: int(value) if value.isdigit() else value for name, value in options.items()}
    RUN[library](bootstrap, group, topic, options)
    say(owns=[])


if __name__ == "__main__":
    main()
