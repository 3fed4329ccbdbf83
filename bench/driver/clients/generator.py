"""Runs `millrace-bench`, the load generator."""

import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

from driver.report import progress
from driver.rounds import Run
from driver.workloads import KEYED_PRODUCERS, RECORD_BYTES

PRODUCE = ("produce", "--idempotence", "--record-bytes", RECORD_BYTES)
# A first record makes the broker create files. Few are in flight, so that responses keep coming on a slow disk.
OPEN_BUFFER_BYTES = 64 * RECORD_BYTES
OPEN_SECONDS_MAX = 600


def program() -> Path:
    return Path(os.environ["MILLRACE_BIN"], "millrace-bench")


def run(bootstrap: str, topic: str, pids: list[int], *arguments: object) -> Run:
    """Returns the report also of a run that ended early; its `error` then says why."""
    with tempfile.NamedTemporaryFile() as file:
        command = [program(), *arguments, "--bootstrap", bootstrap, "--topic", topic, "--json", file.name]
        command += [] if arguments[0] in ("consume", "offsets") else ["--create=false"]
        command += ["--pid", ",".join(map(str, pids))] if pids else []
        done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
        report: Run = json.loads(file.read() or "{}")
    return report or {"bytes": 0, "error": done.stderr.strip() or f"millrace-bench exited with status {done.returncode}"}


def produce(bootstrap: str, topic: str, pids: list[int], seconds: int, megabytes_per_second: int | None) -> Run:
    """Without a rate it finds the peak."""
    rate = ["--records-per-second", megabytes_per_second * 1_000_000 // RECORD_BYTES] if megabytes_per_second else []
    return run(bootstrap, topic, pids, *PRODUCE, "--keyed", "--connections", KEYED_PRODUCERS, "--seconds", seconds, *rate)


def open_partitions(bootstrap: str, topic: str, partitions: int) -> None:
    """Writes one record to each partition, and retries until the brokers have opened them all and hand out producer ids."""
    flags = ["--keyed", "--partitions", partitions, "--connections", 1, "--keys", "round-robin", "--bytes", partitions * RECORD_BYTES]
    started_at = time.monotonic()
    while error := run(bootstrap, topic, [], *PRODUCE, *flags, "--buffer-bytes", OPEN_BUFFER_BYTES, "--linger-ms", 0)["error"]:
        seconds = time.monotonic() - started_at
        if seconds > OPEN_SECONDS_MAX or "cannot connect" in error or "see --help" in error:
            raise RuntimeError(f"cannot write to all {partitions} partitions: {error}")
        if seconds > 10:
            progress(f"waiting for {partitions} partitions: {error}")
        time.sleep(min(1, 0.1 + seconds / 4))
