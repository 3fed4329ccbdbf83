"""Where logs begin and end, and what becomes of the records before an offset."""

import records
from broker import EARLIEST, LATEST, scenario
from protocol import versions

START = 1_700_000_000_000


@scenario
def list_offsets(broker):
    """Five records, a second apart but for the newest, which is not the last one."""
    topic = broker.topic(partitions=2, retention_ms=-1, message_timestamp_before_max_ms=2**63 - 1)
    for second in (0, 1, 2, 4, 3):
        broker.produce(topic, records.batch(b"v", base_timestamp=START + second * 1000))
    times = {"latest": LATEST, "earliest": EARLIEST, "newest": -3, "earliest local": -4, "last tiered": -5, "earliest pending upload": -6, "-7": -7,
             "0": 0, "before the first": START - 1, "the first": START, "between": START + 1500, "the newest": START + 4000,
             "behind all": START + 4001, "-100": -100}
    for version in versions("ListOffsets"):
        for isolation in (0, 1) if version >= 2 else (0,):
            for name, timestamp in times.items():
                broker.ask("ListOffsets", version, f"{name}, isolation {isolation}", replica_id=-1, isolation_level=isolation, timeout_ms=1000, topics=[
                    {"name": topic, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}])
        for name, timestamp in (("latest", LATEST), ("newest", -3), ("a time", START)):
            broker.ask("ListOffsets", version, f"{name} of an empty partition", replica_id=-1, timeout_ms=1000, topics=[
                {"name": topic, "partitions": [{"partition_index": 1, "timestamp": timestamp}]}])
        broker.ask("ListOffsets", version, "what is not there", replica_id=-1, topics=[
            {"name": topic, "partitions": [{"partition_index": 7, "timestamp": LATEST}]},
            {"name": "no-such", "partitions": [{"partition_index": 0, "timestamp": LATEST}]}])
        broker.ask("ListOffsets", version, "a partition twice", replica_id=-1, topics=[
            {"name": topic, "partitions": [{"partition_index": 0, "timestamp": LATEST}, {"partition_index": 0, "timestamp": EARLIEST}]}])
        broker.ask("ListOffsets", version, "a replica's", replica_id=1, topics=[{"name": topic, "partitions": [{"partition_index": 0, "timestamp": LATEST}]}])
        broker.ask("ListOffsets", version, "a debugger's", replica_id=-2, topics=[{"name": topic, "partitions": [{"partition_index": 0, "timestamp": LATEST}]}])
    for epoch in (0, 5, -2):
        broker.ask("ListOffsets", 6, f"in epoch {epoch}", replica_id=-1, topics=[
            {"name": topic, "partitions": [{"partition_index": 0, "timestamp": LATEST, "current_leader_epoch": epoch}]}])
    broker.ask("ListOffsets", 6, "isolation 9", replica_id=-1, isolation_level=9, topics=[
        {"name": topic, "partitions": [{"partition_index": 0, "timestamp": LATEST}]}])


@scenario
def times_of_deleted_records(broker):
    """The newest record is named even when it is deleted, as long as its segment is kept; who asks for another time gets what is left."""
    topic = broker.topic(retention_ms=-1, message_timestamp_before_max_ms=2**63 - 1)
    broker.produce(topic, records.batch(b"v", b"v", b"v", later_ms=(5000, 0, 3000), base_timestamp=START),
                   records.batch(b"v", base_timestamp=START + 1000))
    for start in range(5):
        broker.ask("DeleteRecords", 2, f"up to {start}", timeout_ms=10_000, topics=[{"name": topic, "partitions": [{"partition_index": 0, "offset": start}]}])
        for name, timestamp in {"newest": -3, "the oldest": START, "between": START + 1000, "the newest": START + 5000}.items():
            broker.ask("ListOffsets", 7, f"{name}, from {start} on", replica_id=-1, topics=[
                {"name": topic, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}])


@scenario
def leader_epochs(broker):
    topic = broker.topic(partitions=2)
    broker.fill(topic, 3)
    for version in versions("OffsetForLeaderEpoch"):
        for epoch in (0, 1, -1, -5):
            for current in (-1, 0, 9):
                broker.ask("OffsetForLeaderEpoch", version, f"epoch {epoch}, current {current}", topics=[
                    {"topic": topic, "partitions": [{"partition": 0, "current_leader_epoch": current, "leader_epoch": epoch}]}])
        broker.ask("OffsetForLeaderEpoch", version, "of an empty partition", topics=[{"topic": topic, "partitions": [{"partition": 1, "leader_epoch": 0}]}])
        broker.ask("OffsetForLeaderEpoch", version, "of what is not there", topics=[
            {"topic": topic, "partitions": [{"partition": 7, "leader_epoch": 0}]}, {"topic": "no-such", "partitions": [{"partition": 0, "leader_epoch": 0}]}])


@scenario
def delete_records(broker):
    for version in versions("DeleteRecords"):
        topic = broker.topic(f"{version}", partitions=2)
        broker.fill(topic, 5)

        def ask(case, offset, name=topic, partition=0):
            broker.ask("DeleteRecords", version, case, timeout_ms=10_000, topics=[
                {"name": name, "partitions": [{"partition_index": partition, "offset": offset}]}])
        ask("nothing yet", 0)
        ask("two", 2)
        ask("no more", 1)
        ask("below 0", -2)
        ask("behind the end", 6)
        ask("an unknown partition", 1, partition=7)
        ask("an unknown topic", 1, name="no-such")
        broker.ask("ListOffsets", 6, f"where it begins, after {version}", replica_id=-1, topics=[
            {"name": topic, "partitions": [{"partition_index": 0, "timestamp": EARLIEST}]}])
        broker.ask("Fetch", 12, f"what was deleted, after {version}", max_wait_ms=100, topics=[
            {"topic": topic, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 10_000}]}])
        broker.ask("Fetch", 12, f"what was kept, after {version}", max_wait_ms=100, topics=[
            {"topic": topic, "partitions": [{"partition": 0, "fetch_offset": 2, "partition_max_bytes": 10_000}]}])
        ask("all", -1)
        ask("of an empty partition", -1, partition=1)
        broker.ask("ListOffsets", 6, f"where nothing is left, after {version}", replica_id=-1, topics=[
            {"name": topic, "partitions": [{"partition_index": 0, "timestamp": EARLIEST}, {"partition_index": 1, "timestamp": EARLIEST}]}])
        broker.produce(topic, records.batch(b"next"))
        broker.ask("Fetch", 12, f"the next, after {version}", max_wait_ms=100, topics=[
            {"topic": topic, "partitions": [{"partition": 0, "fetch_offset": 5, "partition_max_bytes": 10_000}]}])
    broker.ask("DeleteRecords", 2, "a partition twice", timeout_ms=10_000, topics=[
        {"name": topic, "partitions": [{"partition_index": 0, "offset": 6}, {"partition_index": 0, "offset": 5}]}])
    broker.ask("DeleteRecords", 2, "nothing", timeout_ms=10_000, topics=[])


@scenario
def delete_compacted(broker):
    kept = broker.topic(cleanup_policy="compact")
    broker.produce(kept, records.batch(records=records.record(b"v", key=b"k"), last_offset_delta=0, count=1))
    broker.ask("DeleteRecords", 2, "of a compacted topic", timeout_ms=10_000, topics=[{"name": kept, "partitions": [{"partition_index": 0, "offset": 1}]}])


@scenario
def delete_by_policy(broker):
    """Only `compact` without `delete` forbids DeleteRecords, whatever the offset."""
    for name, policy in {"none": "", "compact": "compact", "both": "compact,delete"}.items():
        topic = broker.topic(name, cleanup_policy=policy)
        broker.produce(topic, records.batch(records=records.record(b"v", key=b"k"), last_offset_delta=0, count=1))
        for partition, offset in ((0, 5), (0, 0), (0, -1), (1, 0)):
            broker.ask("DeleteRecords", 2, f"{name}, partition {partition} before {offset}", timeout_ms=10_000, topics=[
                {"name": topic, "partitions": [{"partition_index": partition, "offset": offset}]}])
