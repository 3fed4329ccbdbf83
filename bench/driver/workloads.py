"""The table of workloads. Names of the form `keyed-N...` and `bulk-N` describe their workload, so any number of partitions can be used."""

import argparse
import re
from dataclasses import dataclass, replace
from typing import Literal

PARTITIONS_MAX = 10_000
GRAMMAR = "keyed-PARTITIONS[-limited|-spread|-replicated][-peak] or bulk-PARTITIONS"
RECORD_BYTES = 1000
# 10 MB/s.
FIXED_RATE = 10_000
KEYED_PRODUCERS = 4
PEAK_BUFFERED_RECORDS = 5000
# Small enough that each server, and not its client or the disk, limits the rate.
CAPPED_CORE_PERCENT = 15

Client = Literal["franz-go", "java", "librdkafka", "sarama"]
Kind = Literal["produce", "end-to-end", "backlog", "idle", "restart", "perf-test", "transactions", "generated"]


@dataclass(frozen=True)
class Workload:
    name: str
    title: str
    partitions: int
    kind: Kind = "produce"
    client: Client = "franz-go"
    producers: int = 1
    keyed: bool = False
    # Records per second, or None for maximum throughput.
    rate: int | None = None
    linger_ms: int = 5
    codec: str = "none"
    acks: str = "all"
    # Consumers that each read all records of the kind `produce`.
    fan_out: int = 0
    record_bytes: int = RECORD_BYTES
    brokers: int = 1
    replicas: int = 1
    # Whether the disk is limited like a cloud volume.
    limited: bool = False
    # The latency of a modelled device, or 0 for the host's disk.
    device_ms: int = 0
    # The share of their core that the servers get, or None for all of it.
    core_percent: int | None = None
    # Of each Millrace broker, or None for one for each of its cores.
    shards: int | None = None
    # Whether a backlog is dropped from the server's cache before it is read.
    cold: bool = False
    # Whether the load is so low that write-back starts only when records are old. Runs then wait for that steady state.
    settles: bool = False
    # For the kind `generated`: the arguments of `millrace-bench`, and those of a second one that loads the server meanwhile.
    arguments: str = ""
    background: str = ""
    configs: tuple[tuple[str, str], ...] = ()


def keyed(partitions: int, variant: str | None = None, peak: bool = False) -> Workload:
    name = "-".join(filter(None, ["keyed", str(partitions), variant, "peak" if peak else None]))
    setting = {None: "", "limited": ", limited disk", "spread": ", three brokers", "replicated": ", three replicas"}[variant]
    return Workload(
        name,
        f"Keyed, {partitions:,} partitions{setting}, {'peak' if peak else '10 MB/s'}",
        partitions,
        producers=KEYED_PRODUCERS,
        keyed=True,
        rate=None if peak else FIXED_RATE,
        brokers=3 if variant in ("spread", "replicated") else 1,
        replicas=3 if variant == "replicated" else 1,
        limited=variant == "limited",
    )


def bulk(partitions: int) -> Workload:
    return Workload(f"bulk-{partitions}", f"{partitions:,} partitions, peak", partitions)


def consumed(workload: Workload) -> Workload:
    return replace(workload, name=f"{workload.name}-consumed", title=f"{workload.title}, with a consumer", kind="end-to-end")


def capped(workload: Workload) -> Workload:
    title = f"{workload.title}, {CAPPED_CORE_PERCENT}% of a core"
    return replace(workload, name=f"{workload.name}-capped", title=title, core_percent=CAPPED_CORE_PERCENT)


def uncapped(workload: Workload) -> Workload:
    return WORKLOADS[workload.name.removesuffix("-capped")] if workload.core_percent else workload


def on_slow_device(workload: Workload) -> Workload:
    return replace(workload, name=f"{workload.name}-1ms", title=f"{workload.title}, 1 ms device", device_ms=1)


def with_shards(workload: Workload, shards: int) -> Workload:
    return replace(workload, name=f"{workload.name}-{shards}-shards", title=f"{workload.title}, {shards} shards", shards=shards)


def perf_test(partitions: int) -> Workload:
    title = f"kafka-producer-perf-test, {partitions} partition{'s' * (partitions > 1)}"
    return Workload(f"perf-test-{partitions}", title, partitions, "perf-test", "java")


def quiet(partitions: int) -> Workload:
    title = f"100 records/s to a consumer of {partitions:,} partition{'s' * (partitions > 1)}"
    return Workload(f"quiet-{partitions}", title, partitions, "end-to-end", keyed=True, rate=100, linger_ms=0, settles=partitions > 1)


def transactions(client: Client, producers: int) -> Workload:
    title = f"Transactions, {'Java' if client == 'java' else client}, {producers} producer{'s' * (producers > 1)}"
    return Workload(f"transactions-{client}-{producers}", title, 8, "transactions", client, producers)


def restart(partitions: int) -> Workload:
    title = f"Restart after SIGKILL with a full journal, {partitions:,} partitions"
    return replace(keyed(partitions, peak=True), name=f"restart-{partitions}", title=title, kind="restart")


def sustained(name: str, acks: str) -> Workload:
    """The segments are small enough for retention to run within a minute on a slow disk."""
    arguments = f"produce --connections 8 --in-flight 8 --batch-bytes 64k --acks {acks}"
    configs = (("segment.bytes", str(128 << 20)), ("retention.bytes", str(256 << 20)))
    return Workload(name, f"64 KiB batches with acks={acks}, while retention runs", 8, "generated", arguments=arguments, configs=configs)


def commits(name: str, title: str, partitions: int, flags: str, background: str = "") -> Workload:
    title = f"Offset commits, {title}"
    return Workload(name, title, partitions, "generated", arguments=f"offsets {flags}", background=background and f"offsets {background}")


MANY_GROUPS = "--groups 1000 --partitions 10 --connections 200"
ONE_GROUP = "--groups 1 --partitions 1 --connections 1 --commits-per-second 50"
LARGE_COMMITS = "--groups 50 --partitions 1000 --connections 50 --in-flight 1"
SMALL_COMMITS = "--groups 100 --partitions 10 --connections 8 --in-flight 100"
LIBRDKAFKA_PEAK = Workload("librdkafka-100-peak", "Keyed, 100 partitions, librdkafka, peak", 100, client="librdkafka", keyed=True)
PIPELINED = [keyed(1000, peak=True), keyed(100, peak=True), LIBRDKAFKA_PEAK, bulk(8), perf_test(1), perf_test(8)]

# In the order in which they run. Those that are compared with each other are adjacent, and so are those that need Kafka.
WORKLOADS = {
    workload.name: workload
    for workload in [
        keyed(10_000),
        keyed(1000),
        consumed(keyed(1000)),
        *PIPELINED,
        *map(capped, PIPELINED),
        replace(keyed(100), name="lz4-100", title="Keyed LZ4, 100 partitions, 18 MB/s", codec="lz4", record_bytes=300, rate=60_000),
        Workload("backlog-8", "Reading a backlog, 8 partitions", 8, "backlog"),
        Workload("backlog-8-cold", "Reading a backlog, 8 partitions, cold cache", 8, "backlog", cold=True),
        transactions("librdkafka", 32),
        transactions("java", 32),
        transactions("librdkafka", 1),
        transactions("java", 1),
        transactions("franz-go", 1),
        sustained("sustained-kept", "1"),
        sustained("sustained-flushed", "all"),
        commits("offset-commits", "1,000 groups, peak", 10, f"{MANY_GROUPS} --in-flight 1"),
        commits("offset-commits-p99", "1,000 groups, 50,000 offsets/s", 10, f"{MANY_GROUPS} --commits-per-second 50000"),
        commits("offset-commits-alone", "one group", 1, ONE_GROUP),
        commits("offset-commits-beside-large", "one group beside large commits", 1000, ONE_GROUP, LARGE_COMMITS),
        commits("offset-commits-beside-small", "one group beside small commits", 10, ONE_GROUP, SMALL_COMMITS),
        Workload("latency-1", "1,000 records/s to a consumer of 1 partition", 1, "end-to-end", rate=1000, linger_ms=0),
        Workload("latency-100", "5,000 records/s to a consumer of 100 partitions", 100, "end-to-end", keyed=True, rate=5000, linger_ms=0),
        Workload("idle-5000", "Idle broker, 5,000 partitions", 5000, "idle", settles=True),
        quiet(5000),
        quiet(1),
        keyed(1000, "limited"),
        keyed(1000, "limited", peak=True),
        restart(1000),
        restart(10_000),
        with_shards(keyed(100, peak=True), 16),
        on_slow_device(perf_test(8)),
        on_slow_device(transactions("librdkafka", 1)),
        consumed(keyed(100, "replicated")),
    ]
}

# The rows of docs/concepts/performance.md.
PAGE = [
    *(it.name for it in WORKLOADS.values() if it in PIPELINED or it.core_percent or it.shards or it.device_ms or it.kind == "backlog"),
    *(transactions(client, producers).name for client in ("librdkafka", "java") for producers in (32, 1)),
    "keyed-1000-consumed",
    "latency-1",
    "latency-100",
]


def parse_keyed(name: str) -> Workload:
    if found := re.fullmatch(r"bulk-([1-9][0-9]{0,3})", name):
        return bulk(int(found[1]))
    found = re.fullmatch(r"keyed-([0-9]{1,5})(?:-(limited|spread|replicated))?(-peak)?", name)
    if not found or not 1 <= int(found[1]) <= PARTITIONS_MAX:
        raise argparse.ArgumentTypeError(f"unknown benchmark '{name}'; expected {GRAMMAR} with 1 to {PARTITIONS_MAX} partitions")
    return replace(keyed(int(found[1]), found[2], bool(found[3])), name=name)


def parse(name: str) -> Workload:
    try:
        return WORKLOADS.get(name) or parse_keyed(name)
    except argparse.ArgumentTypeError as error:
        raise argparse.ArgumentTypeError(f"{error}, or one of {', '.join(WORKLOADS)}") from None
