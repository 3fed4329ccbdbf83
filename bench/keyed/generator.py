"""Runs `millrace-bench produce` against a cluster."""

import json
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

TOPIC = "keyed"
RECORD_BYTES = 1000
PRODUCERS = 4
# A first record makes the broker create files. Few are in flight, so that responses keep coming on a slow disk.
OPEN_BUFFER_BYTES = 64 * RECORD_BYTES
OPEN_SECONDS_MAX = 600

Report = dict[str, Any]


@dataclass(frozen=True)
class Generator:
    program: Path
    records_per_second: int

    def run(self, bootstrap: str, pids: list[int], seconds: int, peak: bool, bulk: bool = False) -> Report:
        """The report also of a run that ended early; its `error` then says why."""
        rate = [] if peak else ["--records-per-second", self.records_per_second]
        measured = ",".join(map(str, pids))
        shape = "--batch-bytes=65536" if bulk else "--keyed"
        return self.produce(bootstrap, shape, "--connections", PRODUCERS, "--seconds", seconds, "--pid", measured, *rate)

    def open_partitions(self, bootstrap: str, partitions: int) -> None:
        """Writes one record to each partition, and retries until the brokers have opened them all and hand out producer ids."""
        flags = ["--partitions", partitions, "--connections", 1, "--keys", "round-robin", "--bytes", partitions * RECORD_BYTES]
        deadline = time.monotonic() + OPEN_SECONDS_MAX
        while error := self.produce(bootstrap, "--keyed", *flags, "--buffer-bytes", OPEN_BUFFER_BYTES, "--linger-ms", 0)["error"]:
            if time.monotonic() > deadline or "cannot connect" in error or "see --help" in error:
                raise RuntimeError(f"cannot write to all {partitions} partitions: {error}")
            print(f"waiting for {partitions} partitions: {error}", file=sys.stderr, flush=True)
            time.sleep(1)

    def produce(self, bootstrap: str, *flags: object) -> Report:
        with tempfile.NamedTemporaryFile() as file:
            command = [self.program, "produce", "--bootstrap", bootstrap, "--topic", TOPIC, "--create=false"]
            command += ["--idempotence", "--record-bytes", str(RECORD_BYTES), "--json", file.name, *map(str, flags)]
            done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
            report: Report = json.loads(file.read() or "{}")
        return report or {"bytes": 0, "error": done.stderr.strip() or f"millrace-bench exited with status {done.returncode}"}
