"""The two brokers of the compaction benchmark, and how the progress of their cleaners is observed from outside."""

import contextlib
import os
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import records
from keyed_log import KeyedLog, configure_brokers

from driver import servers
from driver.suites.dirty_log import Workload, load

TOPIC = "compacted"
BACKOFF_MS = 20
SEGMENT_BYTES = 1 << 30


class Progress(NamedTuple):
    """The totals at the end of a pass. Kafka's byte counts are not collected."""

    ended_at: float
    is_done: bool
    read_bytes: float = 0
    written_bytes: float = 0


class Broker(ABC):
    def __init__(self, server: servers.Server) -> None:
        self.server, self.port, (self.pid,) = server, server.port, server.broker_pids
        configure_brokers(self.port, log_cleaner_backoff_ms=BACKOFF_MS)

    @abstractmethod
    def files(self) -> list[Path]:
        """The files of the partition."""

    @abstractmethod
    def progress(self, workload: Workload) -> Progress | None:
        """None until the first pass has ended."""

    @contextlib.contextmanager
    def dirty_log(self, workload: Workload) -> Iterator[KeyedLog]:
        log = KeyedLog(self.port, TOPIC, cleanup_policy="delete", segment_bytes=SEGMENT_BYTES, min_cleanable_dirty_ratio=0)
        load(log, workload)
        os.sync()
        yield log

    def counter(self, file: str, name: str) -> int:
        lines = Path(f"/proc/{self.pid}/{file}").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))

    def activity_bytes(self) -> int:
        """Grows as soon as a pass allocates its map or reads, from the page cache or from the disk."""
        return self.counter("io", "rchar") + self.counter("io", "read_bytes") + 1024 * self.counter("status", "VmRSS")

    def reset_peak_memory(self) -> None:
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def peak_memory_bytes(self) -> int:
        return 1024 * self.counter("status", "VmHWM")

    def has_replaced_segments(self) -> bool:
        """Kafka deletes them a moment after the pass."""
        return any(file.suffix == ".deleted" for file in self.files())

    def stored_records(self) -> int:
        """Counts by the batch headers, which both brokers store as they are on the wire."""
        count = 0
        for path in (file for file in self.files() if file.suffix == ".log"):
            with path.open("rb", buffering=0) as file:
                while len(content := file.read(records.HEADER.size)) == records.HEADER.size and any(content):
                    header = dict(zip(records.FIELDS, records.HEADER.unpack(content), strict=True))
                    count += header["count"]
                    file.seek(header["length"] + 12 - records.HEADER.size, os.SEEK_CUR)
        return count


class Millrace(Broker):
    """Its counters and its peak memory count from its start, so it serves a single run."""

    def __init__(self, server: servers.Millrace) -> None:
        super().__init__(server)
        self.cluster = server.cluster
        # The scrub's reads would look like the start of a pass.
        configure_brokers(self.port, log_scrub_bytes_per_second=0)

    def files(self) -> list[Path]:
        return list(self.cluster.data.glob(f"broker-1/topics/{TOPIC}-*/0/*"))

    def progress(self, workload: Workload) -> Progress | None:
        names = ("failures", "passes", "removed_records", "read_bytes", "written_bytes")
        failures, passes, removed, read, written = self.server.metrics(*(f"millrace_cleaner_{name}_total" for name in names))
        if failures:
            raise RuntimeError("a cleaning pass failed:\n" + "\n".join(self.cluster.log_tails()))
        if not passes:
            return None
        # The last step of a pass is to store this file.
        (state,) = (file for file in self.files() if file.name == "cleaner")
        return Progress(state.stat().st_mtime, removed == workload.records - workload.keys, read, written)


class Kafka(Broker):
    def __init__(self, server: servers.Kafka) -> None:
        super().__init__(server)
        self.directory: Path = server.nodes[0].data / "log"

    def files(self) -> list[Path]:
        return list(self.directory.glob(f"{TOPIC}-0/*"))

    def progress(self, workload: Workload) -> Progress | None:
        # The last step of a pass is to store this file, with a line "TOPIC PARTITION OFFSET".
        checkpoint = self.directory / "cleaner-offset-checkpoint"
        for line in checkpoint.read_text().splitlines():
            if line.startswith(f"{TOPIC} 0 "):
                return Progress(checkpoint.stat().st_mtime, is_done=int(line.split()[-1]) == workload.records)
        return None

    @contextlib.contextmanager
    def dirty_log(self, workload: Workload) -> Iterator[KeyedLog]:
        with super().dirty_log(workload) as log:
            if self.progress(workload):
                raise RuntimeError("Kafka still has the cleaner checkpoint of the deleted topic")
            yield log
        self.server.delete_topic(TOPIC)


def observe(server: servers.Server) -> Broker:
    if isinstance(server, servers.Kafka):
        return Kafka(server)
    assert isinstance(server, servers.Millrace)
    return Millrace(server)
