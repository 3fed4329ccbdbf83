"""Which cores servers and clients get, and what they use during a run."""

import contextlib
import os
import platform
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from driver import disk
from driver.rounds import Run

# Servers get the cores with the disk's interrupts, as they would on a host of their own.
INTERRUPT_CORES = disk.interrupt_cores()
CORES = sorted(os.sched_getaffinity(0), key=lambda core: (core not in INTERRUPT_CORES, core))
CLIENT_CORES = CORES[-1:]
OTHER_CORES = CORES[:-1] or CORES


@contextlib.contextmanager
def on_cores(cores: Sequence[int]) -> Iterator[None]:
    """Processes inherit the affinity of the thread that starts them."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def pin(pid: int, cores: Sequence[int]) -> None:
    """Moves all threads of a process. The second pass catches those that were started during the first."""
    for _ in range(2):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), cores)


def cpu_seconds(pids: Sequence[int]) -> float:
    """User and system time, including that of threads that have ended. The clock is that of clock_getcpuclockid(3), because the 10 ms
    ticks of /proc are too coarse for an idle broker."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


class Ticks(NamedTuple):
    idle: int
    stolen: int
    total: int


def ticks(cores: Sequence[int]) -> Ticks:
    names = {f"cpu{core}" for core in cores}
    lines = (line.split() for line in Path("/proc/stat").read_text().splitlines())
    rows = [list(map(int, words[1:9])) for words in lines if words[0] in names]
    return Ticks(sum(row[3] + row[4] for row in rows), sum(row[7] for row in rows), sum(map(sum, rows)))


class Window:
    """Starts measuring when it is created."""

    def __init__(self, broker_pids: Sequence[int], pids: Sequence[int]) -> None:
        self.broker_pids, self.pids = broker_pids, pids
        self.client_ticks, self.writes = ticks(CLIENT_CORES), disk.writes()
        self.broker_cpu, self.cpu, self.started_at = cpu_seconds(broker_pids), cpu_seconds(pids), time.monotonic()

    def close(self) -> Run:
        broker_cpu, cpu = cpu_seconds(self.broker_pids) - self.broker_cpu, cpu_seconds(self.pids) - self.cpu
        seconds = time.monotonic() - self.started_at
        idle, stolen, total = (after - before for after, before in zip(ticks(CLIENT_CORES), self.client_ticks, strict=True))
        writes = disk.writes()
        return {
            "seconds": seconds,
            "server_cpu_seconds": cpu,
            "server_cores": cpu / seconds,
            "broker_core_percent": 100 * broker_cpu / seconds,
            "client_core_load": 1 - idle / total if total else 0.0,
            "stolen_share": stolen / total if total else 0.0,
            "device_writes_per_second": (writes.operations - self.writes.operations) / seconds,
            "device_megabytes_per_second": (writes.bytes - self.writes.bytes) / seconds / 1e6,
        }


def description() -> Run:
    models = [line.partition(":")[2].strip() for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    return {
        "processor": models[0] if models else platform.machine(),
        "cores": len(CORES),
        "memory_gibibytes": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30, 1),
        "kernel": platform.release(),
    }
