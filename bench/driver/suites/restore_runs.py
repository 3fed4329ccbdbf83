"""The runs of `scripts/bench --tiering` that undelete a topic, or restore one to a time."""

import argparse
import os
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from cluster import wait_until

from driver import workloads
from driver.clients import franz
from driver.ratios import RATE
from driver.rounds import Run
from driver.servers import Millrace
from driver.suites import tiered_topics
from driver.suites.tiered_runs import LEAD_IN_SECONDS
from driver.suites.tiered_topics import LATEST, records_before

COPY = "restored"
UNLIMITED_BYTES_PER_SECOND = 1 << 40


def command(server: Millrace, *arguments: object) -> None:
    server.operate("", *arguments, "-b", server.bootstrap)


def start_backup(server: Millrace, *configs: str) -> int:
    """Returns a time, in milliseconds, to which all records so far can be restored."""
    server.operate("controller", "configs", "set", "backup.interval.ms=1000", *configs)
    started_at = time.time()
    wait_until(lambda: server.metrics("millrace_backup_recovery_point_timestamp_seconds")[0] > started_at, "the backup", every=0.25)
    return int(time.time() * 1000)


def restore(server: Millrace, topic: str, at_ms: int) -> float:
    """Returns the seconds that the command took."""
    started_at = time.monotonic()
    command(server, "topic", "restore", topic, "--at", at_ms, "--as", COPY, "--secret-file", server.cluster.secret_file)
    return time.monotonic() - started_at


def purge_copy(server: Millrace) -> None:
    command(server, "topic", "delete", COPY, "--purge", "--yes")
    server.wait_until_calm()
    os.sync()


def measure_restore(server: Millrace, at_ms: int) -> Run:
    """Of the current topic."""
    seconds = restore(server, server.topic_name, at_ms)
    purge_copy(server)
    return {RATE: records_before(server, LATEST) * workloads.RECORD_BYTES / 1e6 / seconds, "seconds": seconds}


def produce_beside_restore(server: Millrace, source: str, at_ms: int | None, options: argparse.Namespace) -> Run:
    """Keyed producers at a fixed rate on the current topic. Without a time, nothing is restored."""
    load = replace(workloads.keyed(options.partitions), rate=options.megabytes_per_second * 1_000_000 // workloads.RECORD_BYTES)
    with ThreadPoolExecutor(1) as pool:
        restoring = at_ms and pool.submit(restore, server, source, at_ms)
        run = franz.measure(server, franz.flags_of(load), options.seconds, LEAD_IN_SECONDS)
        if run["unfinished"]:
            run["error"] = "the producers fell behind: lower --megabytes-per-second"
        elif restoring and restoring.done():
            run["error"] = "the restore ended before the producers"
    if restoring:
        restoring.result()
        purge_copy(server)
    return run


def measure_undeletion(server: Millrace) -> Run:
    """Of the current topic."""
    records = records_before(server, LATEST)
    command(server, "topic", "delete", server.topic_name)
    server.wait_until_calm()
    started_at = time.monotonic()
    command(server, "topic", "undelete", server.topic_name)
    found = sum(wait_until(lambda: tiered_topics.list_offsets(server, LATEST), "all partitions to serve"))
    run: Run = {"seconds": time.monotonic() - started_at, "local_megabytes": records * workloads.RECORD_BYTES / 1e6}
    if found != records:
        run["error"] = f"the topic has {found} of {records} records"
    return run
