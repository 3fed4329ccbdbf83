"""The two brokers of the compaction benchmark, and how the progress of their cleaners is observed from outside."""

import contextlib
import os
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import records
import servers
from cluster import Cluster, wait_until
from dirty_log import Workload, load
from keyed_log import KeyedLog, configure_brokers, request

TOPIC = "compacted"
BACKOFF_MS = 20
SEGMENT_BYTES = 1 << 30
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class Progress(NamedTuple):
    """The totals at the end of a pass. Kafka's byte counts are not collected."""

    ended_at: float
    is_done: bool
    read_bytes: float = 0
    written_bytes: float = 0


class Broker(ABC):
    def __init__(self, port: int, pid: int) -> None:
        self.port, self.pid, self.bootstrap = port, pid, f"127.0.0.1:{port}"
        configure_brokers(port, log_cleaner_backoff_ms=BACKOFF_MS)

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

    def cpu_seconds(self) -> float:
        user, system = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / TICKS_PER_SECOND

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
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.port, cluster.pid("broker"))
        self.cluster = cluster
        # The scrub's reads would look like the start of a pass.
        configure_brokers(self.port, log_scrub_bytes_per_second=0)

    def files(self) -> list[Path]:
        return list(self.cluster.data.glob(f"broker-1/topics/{TOPIC}-*/0/*"))

    def progress(self, workload: Workload) -> Progress | None:
        lines = wait_until(lambda: self.cluster.http("broker", 1, "/metrics"), "the metrics").splitlines()

        def total(name: str) -> float:
            return sum(float(line.split()[-1]) for line in lines if line.startswith(f"millrace_cleaner_{name}_total"))

        if total("failures"):
            raise RuntimeError("a cleaning pass failed:\n" + "\n".join(self.cluster.log_tails()))
        if not total("passes"):
            return None
        # The last step of a pass is to store this file.
        (state,) = (file for file in self.files() if file.name == "cleaner")
        is_done = total("removed_records") == workload.records - workload.keys
        return Progress(state.stat().st_mtime, is_done, total("read_bytes"), total("written_bytes"))


@contextlib.contextmanager
def millrace(port: int | None) -> Iterator[Millrace]:
    """A new broker for each run, so that its counters and its peak memory cover only that run."""
    cluster = Cluster(controllers=1, brokers=1)
    cluster.port = port or cluster.port
    try:
        with servers.on_server_cores():
            cluster.run()
        yield Millrace(cluster)
    finally:
        try:
            if (cluster.data / "cluster.env").exists():
                cluster.stop()
        finally:
            cluster.remove()


class Kafka(Broker):
    """One broker for all runs, because its JVM needs a warm-up."""

    def __init__(self, stack: contextlib.ExitStack, port: int | None) -> None:
        self.server = servers.Kafka(stack, port, 1)
        (node,) = self.server.nodes
        super().__init__(node.port, node.process.pid)
        self.directory: Path = node.data / "log"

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
        request(self.port, "DeleteTopics", 5, topic_names=[TOPIC], timeout_ms=120_000)
        wait_until(lambda: not any(self.directory.glob(f"{TOPIC}-0*")), "Kafka to delete the topic", 600, 0.2)
