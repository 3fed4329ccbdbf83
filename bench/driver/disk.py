"""The block device under the temporary directory, where all servers store their data: its write counters, a limit on its writes,
and a model of a slower one."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from faulty_disk import CloudDisk
from slow_disk import Throttle

from driver import cgroups

# The baseline performance of a general-purpose cloud volume.
WRITES_PER_SECOND_MAX = 3000
BYTES_PER_SECOND_MAX = 125_000_000
SECTOR_BYTES = 512
MODELLED_MEBIBYTES = 16_384


class Writes(NamedTuple):
    operations: int
    bytes: int


def statistics_file() -> Path:
    """It does not exist if the directory is on a file system without a device of its own, such as tmpfs."""
    device = os.stat(tempfile.gettempdir()).st_dev
    return Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")


def writes() -> Writes:
    """What all processes have written to the device so far, or zeros without a device."""
    if not statistics_file().exists():
        return Writes(0, 0)
    fields = statistics_file().read_text().split()
    return Writes(operations=int(fields[4]), bytes=int(fields[6]) * SECTOR_BYTES)


def interrupt_cores() -> set[int]:
    """The cores that handle the device's interrupts, as far as the kernel shows them."""
    mask = 0
    for device in statistics_file().resolve().parents:
        if (device / "msi_irqs").is_dir():
            for interrupt in (device / "msi_irqs").iterdir():
                with contextlib.suppress(OSError):
                    mask |= int(Path(f"/proc/irq/{interrupt.name}/effective_affinity").read_text().replace(",", ""), 16)
            break
    return {core for core in range(mask.bit_length()) if mask >> core & 1}


def obstacle(needs_limit: bool) -> str | None:
    """Why this host cannot count the device's writes, or limit them."""
    if not statistics_file().exists():
        return "the temporary directory is not on a block device; set TMPDIR"
    try:
        with limited([]) if needs_limit else contextlib.nullcontext():
            return None
    except OSError as error:
        return f"cannot limit the disk with a cgroup: {error}; run as root, or choose other benchmarks with --only"


@contextlib.contextmanager
def modelled(path: Path, latency_ms: int) -> Iterator[None]:
    """Puts the temporary directory on a device with this latency for each request. Needs root."""
    with CloudDisk(path, MODELLED_MEBIBYTES) as device, mock.patch.object(tempfile, "tempdir", str(path)):
        device.latency.seconds = latency_ms / 1000
        yield


def limits_page_cache() -> bool:
    """cgroup v1 limits only what a process writes directly or flushes itself, and not the kernel's write-back."""
    return not Path("/sys/fs/cgroup/blkio").is_dir()


@contextlib.contextmanager
def limited(pids: list[int]) -> Iterator[None]:
    """Moves the processes into a new cgroup with the limits, and back afterwards. Raises OSError if this user may not."""
    with contextlib.closing(Throttle(tempfile.gettempdir())) as throttle:
        try:
            set_limits(throttle, WRITES_PER_SECOND_MAX, BYTES_PER_SECOND_MAX)
            for pid in pids:
                throttle.add(pid)
            yield
        finally:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    (cgroups.own("blkio") / "cgroup.procs").write_text(str(pid))
            set_limits(throttle, None, None)


def set_limits(throttle: Throttle, writes_per_second: int | None, bytes_per_second: int | None) -> None:
    throttle.limit(bytes_per_second)
    if throttle.is_v1:
        (throttle.group / "blkio.throttle.write_iops_device").write_text(f"{throttle.device} {writes_per_second or 0}")
    else:
        (throttle.group / "io.max").write_text(f"{throttle.device} wiops={writes_per_second or 'max'}")
