"""Cgroups v1 and v2, and a limit on the CPU time of servers."""

import contextlib
import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from slow_disk import CGROUPS

# Short, so that a client's window does not run empty while its server waits for the next period.
PERIOD_MICROSECONDS = 10_000


def root(controller: str) -> Path:
    """Version 1 has a hierarchy for each controller."""
    return Path(CGROUPS / controller if (CGROUPS / controller).is_dir() else CGROUPS)


def own(controller: str) -> Path:
    """The cgroup of this process, in which the servers started."""
    wanted = "" if root(controller) == CGROUPS else controller
    entries = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    path = next(path for _, controllers, path in entries if wanted in controllers.split(","))
    return root(controller) / path.lstrip("/")


@contextlib.contextmanager
def cpu_limited(pids: Sequence[int], core_percent: int) -> Iterator[None]:
    """The processes together get this share of a core. Raises OSError if this user may not."""
    group = root("cpu") / f"millrace-cpu-{os.getpid()}"
    quota = PERIOD_MICROSECONDS * core_percent // 100
    group.mkdir()
    try:
        if root("cpu") == CGROUPS:
            (group / "cpu.max").write_text(f"{quota} {PERIOD_MICROSECONDS}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        for pid in pids:
            (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                (own("cpu") / "cgroup.procs").write_text(str(pid))
        group.rmdir()


def cpu_obstacle() -> str | None:
    """Why this host cannot limit the CPU time of servers."""
    try:
        with cpu_limited([], 100):
            return None
    except OSError as error:
        return f"cannot limit the CPU with a cgroup: {error}; run as root, or choose other benchmarks with --only"
