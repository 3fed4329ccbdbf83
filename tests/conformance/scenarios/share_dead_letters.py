"""Dead letters of share groups (KIP-1191). `share_consumer.py` explains the notation."""

import contextlib
from typing import Any

import records
from broker import Broker
from group_client import Response
from share_client import ShareGroup, share_scenario
from share_consumer import ShareConsumer


def dead_letter_topic(group: ShareGroup, prefix: str = "dlq.", partitions: int = 1, enabled: str = "true", **configs: Any) -> str:
    """Creates the topic `d`."""
    host, port = group.broker.address
    with contextlib.closing(Broker(f"{host}:{port}", prefix + group.name)) as broker:
        group.add_topic("d", broker.topic("d", partitions, errors_deadletterqueue_group_enable=enabled, **configs))
    return group.topics["d"]


def read(group: ShareGroup, partition: int) -> list[Response]:
    """The records without their offsets and times, in the order of their source offsets, because Kafka writes ranges concurrently."""
    topics = [{"topic": group.topics["d"], "partitions": [{"partition": partition, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
    content = group.broker.do("Fetch", topics=topics)["responses"][0]["partitions"][0]["records"]
    letters = [
        {
            "key": record["key"],
            "value": record["value"],
            "headers": record.get("headers"),
            "attributes": batch["attributes"],
            "timestamp": batch["base_timestamp"] + record["time"],
        }
        for batch in records.read_batches(content or b"")
        for record in batch["records"]
    ]
    return sorted(letters, key=lambda letter: dict(letter["headers"])["__dlq.errors.offset"])


def await_letters(group: ShareGroup, count: int, partition: int = 0) -> None:
    group.broker.until("the dead letters", lambda: len(read(group, partition)) >= count)
    for letter in read(group, partition):
        # One string, because arrays are sorted when they are recorded.
        letter["headers"] = ", ".join(f"{name}={value}" for name, value in letter["headers"])
        group.note(f"dead letter in d{partition}", letter)


def holder(group: ShareGroup, topic: str, **configs: Any) -> ShareConsumer:
    """A member that has acquired four old records: two with a key and a header, and two compressed ones."""
    group.start(errors_deadletterqueue_topic_name=topic, **configs)
    keyed = records.record(b"first", 0, b"key", [("name", b"content")]) + records.record(None, 1, b"tombstone")
    old = {"base_timestamp": 1_700_000_000_000}
    batches = records.batch(b"", b"", records=keyed, **old), records.batch(b"third", b"fourth", compression="gzip", **old)
    group.broker.produce(group.topics["a"], *batches)
    consumer = group.consumer("p")
    consumer.fetch("a0")
    return consumer


@share_scenario
def rejected(group: ShareGroup) -> None:
    p = holder(group, dead_letter_topic(group))
    p.acknowledge("a0 0-3 reject,accept,gap,reject")
    group.await_no_lag()
    await_letters(group, 2)
    p.acknowledge("a0 0 reject")
    p.fetch()


@share_scenario
def copied(group: ShareGroup) -> None:
    p = holder(group, dead_letter_topic(group), errors_deadletterqueue_copy_record_enable="true")
    p.fetch(acks="a0 0-3 reject")
    group.await_no_lag()
    await_letters(group, 4)


@share_scenario
def exhausted(group: ShareGroup) -> None:
    """The last delivery ends with a release, a rejection, and the end of the session."""
    group.start(errors_deadletterqueue_topic_name=dead_letter_topic(group), share_delivery_count_limit=2)
    p = group.consumer("p")
    for offset, kind in enumerate(("release", "reject", None)):
        group.produce("a0", 1)
        p.fetch("a0")
        p.acknowledge(f"a0 {offset} release")
        p.fetch()
        if kind:
            p.acknowledge(f"a0 {offset} {kind}")
        else:
            p.close()
        group.await_no_lag()
    await_letters(group, 3)


@share_scenario
def partitioning(group: ShareGroup) -> None:
    group.start("a0 a1 a2", errors_deadletterqueue_topic_name=dead_letter_topic(group, partitions=2))
    p = group.consumer("p")
    for number in range(3):
        group.produce(f"a{number}", 3)
        p.fetch(f"a{number}")
        p.acknowledge(f"a{number} 0-2 " + ",".join("reject" if offset == number else "accept" for offset in range(3)))
        group.await_no_lag(f"a{number}")
    await_letters(group, 2, 0)
    await_letters(group, 1, 1)


def reject_in_vain(group: ShareGroup, topic: str) -> None:
    """No dead letter can be written. Kafka finishes the records anyway, and Millrace once the group gives up its dead-letter topic."""
    p = holder(group, topic, errors_deadletterqueue_copy_record_enable="true")
    p.acknowledge("a0 0-3 reject")
    group.configure(errors_deadletterqueue_topic_name="")
    group.await_no_lag()
    p.fetch()
    found = group.broker.do("Metadata", topics=[{"name": topic}], allow_auto_topic_creation=False)["topics"][0]
    group.note("the dead-letter topic", {"error_code": found["error_code"], "end": group.broker.end(topic)})


@share_scenario
def missing_topic(group: ShareGroup) -> None:
    reject_in_vain(group, f"dlq.{group.name}")


@share_scenario
def not_enabled(group: ShareGroup) -> None:
    reject_in_vain(group, dead_letter_topic(group, enabled="false"))


@share_scenario
def wrong_prefix(group: ShareGroup) -> None:
    reject_in_vain(group, dead_letter_topic(group, prefix=""))


@share_scenario
def too_large(group: ShareGroup) -> None:
    reject_in_vain(group, dead_letter_topic(group, max_message_bytes=100))


@share_scenario
def deleted_source(group: ShareGroup) -> None:
    """The records to copy were deleted while they were locked."""
    p = holder(group, dead_letter_topic(group), errors_deadletterqueue_copy_record_enable="true")
    group.delete_records("a0", 2)
    p.acknowledge("a0 0-3 reject,reject,accept,accept")
    group.await_no_lag()
    await_letters(group, 2)
