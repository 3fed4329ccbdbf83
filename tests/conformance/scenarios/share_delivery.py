"""Which records a share fetch acquires (KIP-932). `share_consumer.py` explains the notation."""

import contextlib

import records
from share_client import ShareGroup, share_scenario
from share_consumer import BATCH_OPTIMIZED, RECORD_LIMIT

MODES = {"batches": BATCH_OPTIMIZED, "records": RECORD_LIMIT}
HOUR_MS = 3_600_000


@share_scenario
def whole_responses(group: ShareGroup) -> None:
    """The other scenarios record a summary of the batches."""
    group.start()
    p = group.consumer("p")
    keyed = records.record(b"value", key=b"key", headers=[("name", b"content")])
    for version in 1, 2:
        group.broker.produce(group.topics["a"], records.batch(b"value", records=keyed), records.batch(b"one", b"two", compression="zstd"))
        response = p.call("ShareFetch", add="a0", version=version)
        result = response["responses"][0]["partitions"][0]
        result["batches"] = records.read_batches(result.pop("records"))
        del result["acknowledge_error_message"]
        group.note(f"p ShareFetch {version}", response)
        group.note(f"p ShareAcknowledge {version}", p.call("ShareAcknowledge", acks=f"a0 {3 * version - 3} accept", version=version))


@share_scenario
def max_records(group: ShareGroup) -> None:
    groups = {name: group.sibling(name) for name in MODES}
    for own in groups.values():
        own.start()
    group.produce("a0", 5, 5, 5, 1, 1, 1, 10)
    for name, own in groups.items():
        p, q = own.consumer("p"), own.consumer("q")
        for consumer, limit in (p, 0), (p, 1), (q, 5), (p, 6), (q, 2), (p, 3), (q, 100):
            consumer.fetch("a0", max_records=limit, share_acquire_mode=MODES[name])
        p.close()
        own.broker.settle(0.2)
        for limit in 1, 2, 6, 100:
            q.fetch(max_records=limit, share_acquire_mode=MODES[name])


@share_scenario
def mixed_modes(group: ShareGroup) -> None:
    """A batch is acquired in parts, by fetches of both modes."""
    group.start()
    group.produce("a0", 10, 10, compression="lz4")
    p, q = group.consumer("p"), group.consumer("q")
    p.fetch("a0", max_records=3, share_acquire_mode=RECORD_LIMIT)
    q.fetch("a0", max_records=3)
    p.acknowledge("a0 0-2 release,accept,release")
    q.fetch(max_records=1, share_acquire_mode=RECORD_LIMIT)
    p.fetch(max_records=3, share_acquire_mode=RECORD_LIMIT)
    q.fetch(max_records=1, version=1)


@share_scenario
def batch_size(group: ShareGroup) -> None:
    """It decides where the acquired ranges are split."""
    group.start()
    p = group.consumer("p")
    for mode, size in (BATCH_OPTIMIZED, 500), (BATCH_OPTIMIZED, 4), (BATCH_OPTIMIZED, 1), (RECORD_LIMIT, 4):
        group.produce("a0", 2, 2, 2, 5, 1)
        p.fetch("a0", exact=True, batch_size=size, share_acquire_mode=mode)


@share_scenario
def max_bytes(group: ShareGroup) -> None:
    """The first batch is delivered whatever its size."""
    group.start()
    group.produce("a0", *[2] * 6)
    size = len(records.batch(b"value", b"value"))
    p = group.consumer("p")
    for limit in 0, 1, size, 2 * size + 10, 1 << 20:
        p.fetch("a0", max_bytes=limit)


@share_scenario
def invalid_limits(group: ShareGroup) -> None:
    group.start()
    group.produce("a0", 2)
    group.consumer("p").fetch("a0", max_records=-1)
    group.consumer("q").fetch("a0", share_acquire_mode=2)
    group.consumer("r").fetch("a0", batch_size=-1, min_bytes=-1, max_wait_ms=-1)


@share_scenario
def delivery_limit(group: ShareGroup) -> None:
    two = group.sibling("two")
    group.start()
    two.start(share_delivery_count_limit=2)
    group.produce("a0", 1)
    for own, limit in (group, 5), (two, 2):
        p = own.consumer("p")
        for _ in range(limit + 1):
            p.fetch("a0")
            p.acknowledge("a0 0 release")
        own.lag()


@share_scenario
def late_deliveries(group: ShareGroup) -> None:
    """A fetch gets fewer records as their delivery counts near the limit."""
    group.start()
    group.produce("a0", 8)
    p = group.consumer("p")
    p.fetch("a0")
    for _ in range(12):
        if held := sorted(p.held["a0"]):
            p.call("ShareAcknowledge", acks="; ".join(f"a0 {offset} release" for offset in held))
        p.fetch()
    group.lag()


@share_scenario
def closing_counts_as_a_delivery(group: ShareGroup) -> None:
    group.start(share_delivery_count_limit=2)
    group.produce("a0", 1)
    for name in "pq":
        group.consumer(name).await_records(add="a0")
        group.consumer(name).close()
    group.await_no_lag()
    group.consumer("r").fetch("a0")


@share_scenario
def lock_limit(group: ShareGroup) -> None:
    """The limit counts from the start offset, so finished records behind an unfinished one count too."""
    groups = {name: group.sibling(name) for name in MODES}
    for own in groups.values():
        own.start(share_partition_max_record_locks=100)
    group.produce("a0", *[30] * 10)
    for name, own in groups.items():
        p, q, mode = own.consumer("p"), own.consumer("q"), MODES[name]
        p.fetch("a0", share_acquire_mode=mode)
        q.fetch("a0", share_acquire_mode=mode)
        p.acknowledge("a0 10-89 accept")
        q.fetch(share_acquire_mode=mode)
        p.acknowledge("a0 5-9 release")
        q.fetch(share_acquire_mode=mode)
        p.acknowledge("a0 0-4 accept")
        p.fetch(share_acquire_mode=mode)
        q.acknowledge("a0 5-9 accept")
        q.fetch(share_acquire_mode=mode)
        own.lag()


@share_scenario
def lock_expiry(group: ShareGroup) -> None:
    """Kafka's shortest lock lasts 15 s, so one wait covers all cases. Offset 1 is renewed five seconds into it."""
    last = group.sibling("last")
    last.start("b0", share_record_lock_duration_ms=15_000, share_delivery_count_limit=2)
    group.start(share_record_lock_duration_ms=15_000)
    group.produce("a0", 1, 1)
    group.produce("b0", 1)
    p, q, r = group.consumer("p"), group.consumer("q"), last.consumer("r", "b")
    r.fetch("b0")
    r.acknowledge("b0 0 release")
    r.fetch()
    p.fetch("a0")
    group.broker.settle(5)
    p.renew("a0 1 renew")
    q.await_records(30, add="a0")
    p.acknowledge("a0 0 accept")
    p.renew("a0 0 renew")
    p.acknowledge("a0 1 accept")
    q.acknowledge("a0 0 accept")
    group.lag()
    last.await_no_lag("b0")
    r.acknowledge("b0 0 accept")
    r.fetch()


@share_scenario
def first_offset(group: ShareGroup) -> None:
    """The start is chosen at the first fetch, not when the group is created."""
    for hours in 50, 30, 10:
        group.produce("a0", 2, base_timestamp=records.now_ms() - hours * HOUR_MS)
    group.delete_records("a0", 1)
    for number, reset in enumerate(("latest", "earliest", "by_duration:PT20H", "by_duration:P2D", "by_duration:P9D", "by_duration:PT1H")):
        own = group.sibling(f"{number}-{reset}")
        own.create(share_auto_offset_reset=reset)
        # Without a record that is new enough, Kafka fails until there is one, and Millrace starts at the end. Both then deliver it.
        with own.unrecorded() if reset == "by_duration:PT1H" else contextlib.nullcontext():
            own.consumer("p").first_fetch("a0")
    late = group.sibling("late")
    late.create()
    group.produce("a0", 1)
    for own in group.siblings[:-1]:
        own.consumer("p").fetch()
    late.consumer("p").first_fetch("a0")


@share_scenario
def added_partitions(group: ShareGroup) -> None:
    """A partition that is added to a known topic starts at offset 0, even with `latest`."""
    group.start("b0")
    group.broker.do("CreatePartitions", topics=[{"name": group.topics["b"], "count": 2, "assignments": None}], timeout_ms=10_000)
    group.broker.until("the partition", lambda: group.broker.end(group.topics["b"], 1) == 0)
    group.produce("b1", 2)
    group.await_assignment("keeper", lambda assigned: len(assigned["b"]) == 2)
    group.load("b1")


@share_scenario
def transactions(group: ShareGroup) -> None:
    groups = [group.sibling(level) for level in ("read_uncommitted", "read_committed")]
    groups[0].start()
    groups[1].start(share_isolation_level="read_committed")
    x, y = group.producer("x"), group.producer("y")

    def fetch(case: str) -> None:
        for own in groups:
            p = own.consumer("p")
            p.note("ShareFetch", p.call("ShareFetch", add="a0"), after=case)
            if held := sorted(p.held.get("a0", ())):
                p.acknowledge("; ".join(f"a0 {offset} accept" for offset in held))
                own.lag()

    group.produce("a0", 2)
    x.send()
    x.send()
    group.produce("a0", 1)
    fetch("an open transaction")
    x.commit()
    fetch("a commit")
    x.send()
    y.send()
    x.send()
    x.abort()
    fetch("an abort beside an open transaction")
    y.commit()
    fetch("the other's commit")
    x.send()
    x.abort()
    fetch("only an aborted transaction")
    group.produce("a0", 1)
    fetch("a plain record")


@share_scenario
def deleted_records(group: ShareGroup) -> None:
    """The log's start passes the group's: over available records, into a batch, and over locked records."""
    group.start("a0 a1 a2")
    p, q, r = (group.consumer(name) for name in "pqr")
    for partition in "a0", "a1", "a2":
        group.produce(partition, 3, 3, 3)
    for consumer, partition, offset in (p, "a0", 3), (q, "a1", 4):
        group.delete_records(partition, offset)
        consumer.await_records(add=partition)
        consumer.acknowledge(f"{partition} {offset} accept")
        group.lag(partition)
    r.fetch("a2", max_records=3)
    r.acknowledge("a2 1 release")
    group.delete_records("a2", 6)
    r.await_records()
    r.acknowledge("a2 0 accept")
    r.acknowledge("a2 2 release")
    r.acknowledge("a2 6-8 accept")
    r.fetch()
    group.lag("a2")


@share_scenario
def reloading(group: ShareGroup) -> None:
    """What remains when all sessions have ended: finished ranges and delivery counts."""
    group.start()
    group.produce("a0", 4, 4)
    p = group.consumer("p")
    p.fetch("a0")
    p.acknowledge("a0 0-5 accept,release,reject,release,release,accept")
    p.fetch(max_records=1, share_acquire_mode=RECORD_LIMIT)
    p.close()
    group.broker.settle()
    group.stop()
    group.produce("a0", 1)
    group.lag()
    group.consumer("q").first_fetch("a0")
