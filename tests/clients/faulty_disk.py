"""An ext4 file system on a loop device that can become slow, fail, or lose power. Needs root.

`slow_disk.Throttle` limits the bandwidth of a process. This delays every write of a device."""

import contextlib
import fcntl
import os
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

import prerequisites
from hosts import do
from launcher import wait_until
from slow_flush import Latency

# From linux/fs.h and linux/ext4.h.
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
SECONDS_BETWEEN_STALLS = 0.02


def missing() -> str | None:
    """Why this host cannot make such disks, or None."""
    if not os.access("/dev/loop-control", os.W_OK):
        return "needs root and loop devices"
    return prerequisites.missing("losetup", "mkfs.ext4", "mount")


def detach(path: Path) -> None:
    """Does not wait, because another mount namespace may have a copy of a loop device's mount, which keeps its image open."""
    do("umount", "--lazy", path)


@contextlib.contextmanager
def with_slow_flushes(image: Path, view: Path, seconds: float, *control: Path) -> Iterator[Path]:
    """Mounts a view of the image that takes this long for each flush."""
    view.touch()
    command = [sys.executable, str(Path(__file__).with_name("slow_flush.py")), str(image), str(view), str(seconds), *map(str, control)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as server:
        try:
            assert server.stdout and server.stdout.readline(), "slow flushes need FUSE"
            try:
                yield view
            finally:
                detach(view)
        finally:
            server.kill()
            view.unlink()


class Disk:
    """Mounted at `path` inside the `with` block. The image is sparse, and by default lies beside it."""

    def __init__(self, path: Path, mebibytes: int = 2048, image: Path | None = None, flush_seconds: float = 0) -> None:
        self.path = path
        self.mebibytes = mebibytes
        self.image = image or path.with_name(f"{path.name}.image")
        self.flush_seconds = flush_seconds
        # The file behind the loop device.
        self.device = self.image
        self.stack = contextlib.ExitStack()
        self.has_failed = False

    def __enter__(self) -> Self:
        self.path.mkdir()
        do("mkfs.ext4", "-q", "-m0", "-E", "lazy_journal_init=1", self.image, f"{self.mebibytes}M")
        with contextlib.ExitStack() as stack:
            self.device = stack.enter_context(self.view(self.path.with_name(f"{self.path.name}.view")))
            self.mount()
            self.stack = stack.pop_all()
        (self.path / "lost+found").rmdir()
        return self

    def __exit__(self, *_: object) -> None:
        with self.stack:
            detach(self.path)
        self.image.unlink()

    def view(self, path: Path) -> contextlib.AbstractContextManager[Path]:
        """What the loop device uses in place of the image."""
        return with_slow_flushes(self.image, path, self.flush_seconds) if self.flush_seconds else contextlib.nullcontext(self.image)

    def attach(self) -> str:
        return str(do("losetup", "--find", "--show", self.device)).strip()

    def fail(self) -> None:
        """I/O fails with EIO from now on, and data that is only in the page cache is lost."""
        self.control(EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH)
        self.has_failed = True

    def remount(self) -> None:
        """After `fail`, this leaves what a power loss would. No process may have a file open."""
        # The kernel releases the files of an io_uring some time after its process has exited.
        wait_until(lambda: subprocess.run(["umount", self.path], capture_output=True).returncode == 0, f"{self.path} to unmount")
        self.mount()
        self.has_failed = False

    def mount(self) -> None:
        # By default, ext4 flushes the device twice for each commit of its journal.
        one_flush = ",journal_async_commit,data=writeback" if self.flush_seconds else ""
        # `mount -o loop` would reuse the old device, whose failed file system another mount namespace may still hold.
        loop = self.attach()
        try:
            do("mount", "-o", f"noinit_itable{one_flush}", loop, self.path)
        finally:
            # This takes effect with the unmount.
            do("losetup", "--detach", loop)

    def control(self, request: int, argument: int = 0) -> None:
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            if os.fstat(descriptor).st_dev == self.path.parent.stat().st_dev:
                raise RuntimeError(f"{self.path} is not mounted, so the fault would hit the host's file system")
            fcntl.ioctl(descriptor, request, struct.pack("I", argument))
        finally:
            os.close(descriptor)


class StallingDisk(Disk):
    """Its image is on a second file system. Freezing that one stalls the device but not the page cache."""

    def __init__(self, path: Path, mebibytes: int = 2048, flush_seconds: float = 0) -> None:
        self.backing = Disk(path.with_name(f"{path.name}.backing"), 2 * mebibytes)
        super().__init__(path, mebibytes, self.backing.path / "image", flush_seconds)

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            stack.enter_context(self.backing)
            super().__enter__()
            stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        self.backing.__exit__()

    @contextlib.contextmanager
    def stalled(self) -> Iterator[None]:
        """The device completes no write inside the block."""
        self.backing.control(FIFREEZE)
        try:
            yield
        finally:
            self.backing.control(FITHAW)

    @contextlib.contextmanager
    def slowed(self, stall_seconds: float) -> Iterator[None]:
        """The device stalls repeatedly inside the block."""
        ended = threading.Event()

        def stall_repeatedly() -> None:
            while not ended.wait(SECONDS_BETWEEN_STALLS):
                with self.stalled():
                    ended.wait(stall_seconds)

        with ThreadPoolExecutor(1) as pool:
            stalls = pool.submit(stall_repeatedly)
            try:
                yield
            finally:
                ended.set()
                stalls.result()


class CloudDisk(Disk):
    """It has no write cache, and takes any number of requests at once. `latency` delays them and counts the waits."""

    def __init__(self, path: Path, mebibytes: int) -> None:
        super().__init__(path, mebibytes)
        self.latency_file = path.with_name(f"{path.name}.latency")
        self.latency = Latency.shared_in(self.latency_file)

    def __exit__(self, *_: object) -> None:
        # The setting outlives the loop device's file.
        (self.sysfs / "queue/write_cache").write_text("write back")
        super().__exit__()

    def view(self, path: Path) -> contextlib.AbstractContextManager[Path]:
        return with_slow_flushes(self.image, path, 0, self.latency_file)

    def attach(self) -> str:
        loop = str(do("losetup", "--find", "--show", "--direct-io=on", self.device)).strip()
        self.sysfs = Path("/sys/block", Path(loop).name)
        (self.sysfs / "queue/write_cache").write_text("write through")
        return loop

    def transferred_bytes(self) -> tuple[int, int]:
        """Read and written."""
        fields = (self.sysfs / "stat").read_text().split()
        return 512 * int(fields[2]), 512 * int(fields[6])
