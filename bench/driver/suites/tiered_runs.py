"""One run of each benchmark of `scripts/bench --tiering`. A run that did not do what it claims to measure has an `error`."""

import argparse
import contextlib
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from cluster import wait_until
from libraries import alter_topic
from secure_client import Closed

from driver import workloads
from driver.clients import franz
from driver.rounds import Run
from driver.servers import ADMIN_SECONDS, Millrace, Server
from driver.store_delay import StoreDelay
from driver.suites import tiered_topics
from driver.suites.tiered_topics import EARLIEST_LOCAL, LATEST, records_before

READ_SECONDS_MAX = 600
# A broker's background requests may open no file, or several. The larger of these limits applies.
UNMATCHED_REQUESTS_MAX, UNMATCHED_SHARE_MAX = 10, 0.01
# Each partition closes a segment this often, and keeps this many on the disk.
SEGMENT_SECONDS, LOCAL_SEGMENTS, SEGMENT_BYTES_MIN = 2, 4, 1 << 20
LEAD_IN_SECONDS = 4
# Of the producers' rate. The average includes the lead-in, in which the first segments are still open.
UPLOADED_SHARE_MIN = 0.5
POLL_SECONDS = 0.002


def disk_read_bytes(server: Server) -> int:
    lines = (line.split() for pid in server.broker_pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(value) for name, value in lines if name == "read_bytes:")


def read(server: Server) -> Run:
    """One consumer reads the whole topic."""

    def counters() -> list[float]:
        return [disk_read_bytes(server), *server.metrics("millrace_tiered_downloaded_bytes_total", "millrace_tiered_requests_total")]

    before = counters()
    run = franz.measure(server, {"mode": "fetch"}, READ_SECONDS_MAX)
    from_disk, downloaded, requests = (after - earlier for after, earlier in zip(counters(), before, strict=True))
    run["disk_read_megabytes"] = from_disk / 1e6
    if isinstance(server, Millrace):
        run |= {"downloaded_share": downloaded / run["bytes"], "store_requests": int(requests)}
    if run["count"] != (records := records_before(server, LATEST)):
        run["error"] = f"the consumer read {run['count']} of {records} records"
    return run


def read_delayed(server: Server, delay: StoreDelay, milliseconds: int) -> Run:
    delay.set(milliseconds)
    before = delay.opens()
    run = read(server)
    opens = delay.opens() - before
    if abs(opens - run["store_requests"]) > max(UNMATCHED_REQUESTS_MAX, UNMATCHED_SHARE_MAX * run["store_requests"]):
        run["error"] = f"{run['store_requests']} requests opened {opens} files, so they were not delayed once each"
    return run | {"store_opens": opens, "delayed_in_flight": opens * milliseconds / 1000 / run["seconds"]}


def produce_steadily(server: Millrace, is_tiered: bool, partitions: int, megabytes_per_second: int, seconds: int) -> Run:
    """Keyed producers at a fixed rate, on a new topic whose segments close and expire throughout the run."""
    segment_bytes = max(SEGMENT_BYTES_MIN, megabytes_per_second * 1_000_000 * SEGMENT_SECONDS // partitions)
    kept = str(LOCAL_SEGMENTS * segment_bytes)
    retention = {"remote.storage.enable": "true", "local.retention.bytes": kept} if is_tiered else {"retention.bytes": kept}
    server.use_topic(partitions, 1, {"segment.bytes": str(segment_bytes), **retention})
    load = replace(workloads.keyed(partitions), rate=megabytes_per_second * 1_000_000 // workloads.RECORD_BYTES)
    os.sync()
    run = franz.measure(server, franz.flags_of(load), seconds, LEAD_IN_SECONDS)
    uploaded, pending = server.metrics("millrace_tiered_uploaded_bytes_total", "millrace_tiered_pending_bytes")
    upload_rate = uploaded / 1e6 / (LEAD_IN_SECONDS + run["seconds"])
    if run["unfinished"]:
        run["error"] = "the producers fell behind: lower --megabytes-per-second"
    elif is_tiered and upload_rate < UPLOADED_SHARE_MIN * megabytes_per_second:
        run["error"] = f"only {upload_rate:.1f} MB/s were uploaded: raise --seconds or change --megabytes-per-second"
    return run | {"uploaded_megabytes_per_second": upload_rate, "pending_megabytes": pending / 1e6}


def produce_with_backup(server: Millrace, store: Path, has_backup: bool, options: argparse.Namespace) -> Run:
    """Keyed producers at a fixed rate on an untiered topic, for two intervals of the backup."""
    interval_ms = options.backup_seconds * 1000 if has_backup else 0
    server.use_topic(options.partitions, 1, {})
    server.operate("controller", "configs", "set", f"backup.interval.ms={interval_ms}")
    load = replace(workloads.keyed(options.partitions), rate=options.megabytes_per_second * 1_000_000 // workloads.RECORD_BYTES)
    os.sync()
    run = franz.measure(server, franz.flags_of(load), 2 * options.backup_seconds, LEAD_IN_SECONDS)
    peak_bytes = server.cluster.resident_bytes(peak=True)
    stored_bytes = 0
    for path in store.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            stored_bytes += path.stat().st_size if path.is_file() else 0
    if run["unfinished"]:
        run["error"] = "the producers fell behind: lower --megabytes-per-second"
    elif has_backup and stored_bytes < options.megabytes_per_second * 1e6 * options.backup_seconds:
        run["error"] = f"the backup has only {stored_bytes / 1e6:.0f} MB, less than one interval's records"
    elif peak_bytes > tiered_topics.SMALL_MEMORY_MEBIBYTES << 20:
        run["error"] = f"the broker used {peak_bytes >> 20} MiB, more than it was given"
    return run | {"stored_megabytes": stored_bytes / 1e6, "peak_memory_megabytes": peak_bytes / 1e6}


def prepare_growth(server: Millrace, remote_megabytes: int, local_megabytes: int) -> None:
    """Gives the first of two brokers one partition, with these amounts only in the store and on its disk."""
    server.operate("controller", "configs", "set", "balancer.mode=off", "log.scrub.bytes.per.second=0")
    server.use_topic(1, 1, tiered_topics.REMOTE_ONLY)
    move(server, 1)
    tiered_topics.fill_store(server, remote_megabytes)
    local_start = records_before(server, EARLIEST_LOCAL)
    alter_topic(server.bootstrap, server.topic_name, local_retention_ms=-2, segment_bytes=1 << 30)
    tiered_topics.produce(server, local_megabytes)
    if records_before(server, EARLIEST_LOCAL) != local_start:
        raise RuntimeError("local retention removed some of the local part")
    # The first restart releases the write buffers that grew with the load.
    restart(server)


def measure_growth(server: Millrace) -> Run:
    run: Run = {"move_seconds": (move(server, 2) + move(server, 1)) / 2, "restart_seconds": restart(server)}
    server.wait_until_calm()
    run["memory_megabytes"] = server.cluster.resident_bytes() / 1e6
    run |= read(server)
    remote_records = records_before(server, EARLIEST_LOCAL)
    return run | {
        "peak_memory_megabytes": server.cluster.resident_bytes(peak=True) / 1e6,
        "remote_megabytes": remote_records * workloads.RECORD_BYTES / 1e6,
        "local_megabytes": (records_before(server, LATEST) - remote_records) * workloads.RECORD_BYTES / 1e6,
    }


def move(server: Millrace, broker: int) -> float:
    """The seconds until this broker leads the partition and has its only replica."""
    client, topic = server.connect(), server.topic_name

    def has_moved() -> bool:
        partition = client.list_topics(topic, ADMIN_SECONDS).topics[topic].partitions[0]
        return (partition.leader, partition.replicas) == (broker, [broker])

    if has_moved():
        return 0
    os.sync()
    started_at = time.monotonic()
    server.operate("", "partition", "move", topic, "--partition", 0, "--replicas", broker, "--no-wait", "--yes", "-b", server.bootstrap)
    wait_until(has_moved, "the replica to move", ADMIN_SECONDS, POLL_SECONDS)
    seconds = time.monotonic() - started_at
    wait_until(lambda: not any(server.cluster.data.glob(f"broker-{3 - broker}/topics/{topic}-*/0")), "the old replica to be deleted")
    server.wait_until_calm()
    return seconds


def restart(server: Millrace) -> float:
    """Stops the first broker cleanly. Returns the seconds from its new process until it finds the oldest record, which is in the store."""
    cluster, old_pid = server.cluster, server.cluster.pid()

    def finds_oldest_record() -> bool:
        try:
            return tiered_topics.list_offsets(server, 0) == [0]
        except (OSError, Closed):
            return False

    os.kill(old_pid, signal.SIGTERM)
    wait_until(lambda: not cluster.is_running(), "the broker to stop")
    os.sync()
    with ThreadPoolExecutor(1) as launcher:
        started = launcher.submit(start_broker, server)
        wait_until(lambda: started.done() or cluster.pid() != old_pid, "the broker's process", every=POLL_SECONDS)
        started_at = time.monotonic()
        wait_until(lambda: (started.done() and started.result()) or finds_oldest_record(), "the oldest record", every=POLL_SECONDS)
        seconds = time.monotonic() - started_at
        started.result()
    return seconds


def start_broker(server: Millrace) -> None:
    with server.launching():
        server.cluster.start("broker")
