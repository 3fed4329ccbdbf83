"""Offsets, fetches, deletion and retention in a log that has a remote tier."""

import records
from broker import EARLIEST, Broker, scenario
from protocol import versions
from tiered_topic import EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, FIRST_MS, LATEST_TIERED, WAIT_SECONDS_MAX, TieredTopic
from transaction_client import READ_COMMITTED, READ_UNCOMMITTED, V2, Session

DAY_MS = 86_400_000
MIB = 1 << 20


@scenario
def offsets_and_fetches(broker: Broker) -> None:
    """Offsets 0 to 4 become remote, with the max timestamp at 2. Offsets from 5 on stay local."""
    topic, untiered = TieredTopic.create(broker), TieredTopic.create(broker, "untiered", remote_storage_enable="false")
    seconds = (-1, 0, 1, 3, 6, 7, 9)
    topic.list_offsets("empty", (0,))
    for it in (topic, untiered):
        it.append(0)
        it.append(2, 6, 4)
        it.append(5)
    untiered.list_offsets("untiered", seconds)
    topic.list_offsets("before any upload", seconds)

    topic.offload()
    topic.list_offsets("all uploaded", seconds)
    for offset in (0, 4, 5, 6):
        topic.fetch("all uploaded", offset)
    topic.epoch_end("all uploaded", 0)

    topic.append(3)
    topic.list_offsets("a part uploaded", seconds)
    topic.list_offsets("a part uploaded, read_committed", seconds, isolation=READ_COMMITTED)
    # Versions 7, 8, 9 and 11 each allow one more special timestamp.
    for version in (1, 6, 7, 8, 9, 10):
        topic.list_offsets("a part uploaded", (3,), version)
    for version in versions("Fetch"):
        topic.fetch("a part uploaded", 0, version)
    for offset in (-1, 1, 2, 4, 5, 6, 7):
        topic.fetch("a part uploaded", offset)
    topic.fetch("read_committed", 0, isolation=READ_COMMITTED)
    topic.fetch("after epoch 0", 1, last_fetched_epoch=0)
    topic.fetch("in epoch 3", 1, current_leader_epoch=3)
    for epoch in (-1, 0, 1):
        topic.epoch_end("a part uploaded", epoch)
    data = [{"name": topic.name, "partition_data": [{"index": 0, "records": records.batch(b"v", base_timestamp=FIRST_MS + 6000)}]}]
    broker.ask("Produce", 9, "a part uploaded", acks=-1, timeout_ms=10_000, topic_data=data)
    topic.list_offsets("the max timestamp is in both tiers")
    topic.append(8)
    topic.list_offsets("the max timestamp is local", seconds)


@scenario
def uploaded_and_still_local(broker: Broker) -> None:
    """Tiering is enabled for a topic with closed segments. The end of the upload depends on the rolls, so only relations are recorded."""
    topic = TieredTopic.create(broker, remote_storage_enable="false", segment_bytes=MIB)
    for second in range(5):
        broker.produce(topic.name, records.batch(bytes(600_000), base_timestamp=FIRST_MS + second * 1000))
    topic.append(5)
    topic.configure(remote_storage_enable="true")

    def stable_offsets() -> tuple[int, int] | None:
        before, pending, after = map(topic.offset, (LATEST_TIERED, EARLIEST_PENDING_UPLOAD, LATEST_TIERED))
        return (before, pending) if before is not None and pending is not None and before == after and before >= 0 else None

    tiered, pending = topic.wait("an upload", stable_offsets)
    broker.note("earliest pending upload minus latest tiered", pending - tiered)
    for name, timestamp in {"earliest": EARLIEST, "earliest local": EARLIEST_LOCAL, "second 1": FIRST_MS + 1000}.items():
        broker.ask("ListOffsets", 11, name, **topic.list_fields(timestamp))
    topic.fetch("in both tiers", 0)


@scenario
def aborted_transactions(broker: Broker) -> None:
    """The remote tier has an aborted and a committed transaction that overlap, and another aborted one. One more is open locally."""
    session = Session(broker, V2)
    topic = TieredTopic(broker, session.topic)
    topic.configure(remote_storage_enable="true")
    first, second = session.producer("a"), session.producer("b")
    for producer in (first, second, first):
        producer.send()
    first.abort()
    second.commit()
    second.send()
    second.abort()
    topic.offload()
    first.send()
    for offset in range(8):
        topic.fetch("read_committed", offset, isolation=READ_COMMITTED)
    topic.fetch("read_uncommitted", 0, isolation=READ_UNCOMMITTED)
    first.abort()
    topic.fetch("all have ended", 7, isolation=READ_COMMITTED)


@scenario
def delete_records(broker: Broker) -> None:
    """Offsets 0 to 4 are remote, and 5 and 6 are local."""
    topic = TieredTopic.create(broker)
    topic.append(0)
    topic.append(1, 2, 3)
    topic.append(4)
    topic.offload()
    topic.append(5)
    topic.append(6)
    topic.delete_records("beyond the end", 8)
    for case, start in {"between remote batches": 1, "inside a remote batch": 2}.items():
        topic.delete_records(case, start)
        topic.list_offsets(case, (0, 3))
        for offset in (start - 1, start, 5):
            topic.fetch(case, offset)
        topic.epoch_end(case, 0)
    topic.delete_records("below the log start", 1)
    for case, start in {"at the local start": 5, "inside the local tier": 6}.items():
        topic.delete_records(case, start)
        for name, timestamp in {"earliest": EARLIEST, "earliest local": EARLIEST_LOCAL, "second 0": FIRST_MS}.items():
            broker.ask("ListOffsets", 11, f"{case}, {name}", **topic.list_fields(timestamp))
        for offset in (start - 1, start):
            topic.fetch(case, offset)


@scenario
def total_retention(broker: Broker) -> None:
    """Retention by time removes one upload and spares the next. Retention by size then removes that, and keeps the local record."""
    topic = TieredTopic.create(broker)
    topic.append(0, 1)
    topic.offload()
    # Millrace counts from a record's arrival, so an old timestamp alone would not expire it.
    topic.configure(retention_ms=1)
    topic.wait_for(EARLIEST, 2)
    topic.configure(retention_ms=-1)
    topic.append(0, first_ms=records.now_ms() - 1000)
    topic.offload()
    # This record is larger than `retention.bytes` below.
    broker.produce(topic.name, records.batch(bytes(1000)))
    for case, configs, start in (("by time", {"retention_ms": DAY_MS}, 2), ("by size", {"retention_bytes": 500}, 3)):
        topic.configure(**configs)
        topic.wait_for(EARLIEST, start)
        topic.list_offsets(case, (0,))
        for offset in (start - 1, start):
            topic.fetch(case, offset)


@scenario
def disabling(broker: Broker) -> None:
    """Offsets 0 and 1 are remote, and 2 is local."""
    topic = TieredTopic.create(broker)
    topic.append(0, 1)
    topic.offload()
    topic.append(2)

    topic.configure(remote_log_copy_disable="true")
    topic.list_offsets("copying disabled", (0,))
    topic.fetch("copying disabled", 0)

    topic.configure(remote_log_copy_disable="false", remote_storage_enable="false", remote_log_delete_on_disable="true")
    topic.wait_for(EARLIEST, 2)
    topic.list_offsets("tiering disabled", (0,))
    for offset in (0, 2):
        topic.fetch("tiering disabled", offset)

    topic.configure(remote_storage_enable="true")
    topic.offload()
    topic.list_offsets("enabled again", (0,))
    for offset in (0, 2):
        topic.fetch("enabled again", offset)


@scenario
def copy_lag(broker: Broker) -> None:
    """Whether closed segments are uploaded. The delayed topics are written first, so the uploads of the others show that they had time."""
    now = records.now_ms()

    def filled(number: int, first_ms: int, lag_ms: int, lag_bytes: int, **configs: int) -> TieredTopic:
        lag = {"remote_copy_lag_ms": lag_ms, "remote_copy_lag_bytes": lag_bytes}
        topic = TieredTopic.create(broker, str(number), segment_bytes=MIB, **lag, **configs)
        broker.produce(topic.name, *[records.batch(bytes(600_000), base_timestamp=first_ms)] * 4)
        return topic

    def is_uploaded(topic: TieredTopic) -> bool:
        return topic.offset(LATEST_TIERED) not in (None, -1)

    delayed = {
        "neither lag is reached": filled(0, now, DAY_MS, 100 * MIB),
        "the time is not reached, and the size is unlimited": filled(1, now, DAY_MS, -1),
        "the local retention is not reached": filled(2, now, -1, -1, local_retention_ms=DAY_MS, local_retention_bytes=100 * MIB),
        "the local retention is unlimited": filled(3, FIRST_MS, -1, -1),
    }
    due = {
        "the time is 0": filled(4, now, 0, 100 * MIB),
        "the size is 0": filled(5, now, DAY_MS, 0),
        "the time is reached": filled(6, FIRST_MS, DAY_MS, 100 * MIB),
        "the size is reached": filled(7, now, DAY_MS, 1000),
        "the timestamps are in the future": filled(8, now + 1_800_000, DAY_MS, 100 * MIB),
        "the local retention is reached": filled(9, now, -1, -1, local_retention_bytes=1000),
    }
    broker.until("the uploads", lambda: all(map(is_uploaded, due.values())), WAIT_SECONDS_MAX)
    for case, topic in (delayed | due).items():
        broker.note(f"uploaded if {case}", is_uploaded(topic))
