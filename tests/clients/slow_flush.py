"""Mounts a FUSE view of a disk image whose fsync is slow: slow_flush.py IMAGE VIEW SECONDS [CONTROL]

A loop device on the view has slow flushes, whichever system call or io_uring operation asks for one. VIEW is an existing file. The program
prints a line when it is mounted, and exits when it is unmounted. The formats are those of linux/fuse.h.

With CONTROL, a file that holds a `Latency`, reads and writes are delayed too, and any number of them overlap."""

import ctypes
import errno
import mmap
import os
import queue
import stat
import struct
import sys
import threading
import time
from typing import Self

GETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, INIT, INTERRUPT = 3, 14, 15, 16, 18, 20, 26, 36
REQUEST_HEADER = struct.Struct("=IIQ24x")
RESPONSE_HEADER = struct.Struct("=IiQ")
# fuse_read_in and fuse_write_in: the offset and the size.
RANGE = struct.Struct("=8xQI20x")
WRITE_BYTES_MAX = 128 << 10
FOPEN_DIRECT_IO = 1
FOPEN_PARALLEL_DIRECT_WRITES = 1 << 6
FUSE_ASYNC_DIO = 1 << 15
REQUESTS_PENDING_MAX = 1024


class Latency(ctypes.Structure):
    """A `bytes_per_second` of 0 is no limit. `waits` is the time with a request pending, in latencies, and leaves out transfers."""

    _fields_ = (("seconds", ctypes.c_double), ("bytes_per_second", ctypes.c_double), ("waits", ctypes.c_double))

    @classmethod
    def shared_in(cls, path: str | os.PathLike[str]) -> Self:
        with open(path, "a+b") as file:
            file.truncate(ctypes.sizeof(cls))
            return cls.from_buffer(mmap.mmap(file.fileno(), 0))


class DelayedResponses:
    def __init__(self, fuse: int, latency: Latency) -> None:
        self.fuse = fuse
        self.latency = latency
        self.transfers_end = 0.0
        self.last_due = 0.0
        self.pending: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        threading.Thread(target=self.send_when_due, daemon=True).start()

    def add(self, response: bytes, transferred_bytes: int) -> None:
        seconds = self.latency.seconds
        rate = self.latency.bytes_per_second
        self.transfers_end = max(self.transfers_end, time.monotonic()) + (transferred_bytes / rate if rate else 0)
        due = self.transfers_end + seconds
        if seconds:
            self.latency.waits += min(due - self.last_due, seconds) / seconds
        self.last_due = due
        self.pending.put((due, response))

    def send_when_due(self) -> None:
        while True:
            due, response = self.pending.get()
            if (seconds := due - time.monotonic()) > 0:
                time.sleep(seconds)
            os.write(self.fuse, response)


def respond(image: int, operation: int, body: bytes, flush_seconds: float, overlaps: bool) -> bytes | None:
    """None if the operation is not supported."""
    if operation == INIT and overlaps:
        return struct.pack("=II4xIHHI40x", 7, 31, FUSE_ASYNC_DIO, REQUESTS_PENDING_MAX, REQUESTS_PENDING_MAX, WRITE_BYTES_MAX)
    if operation == INIT:
        return struct.pack("=II12xI40x", 7, 31, WRITE_BYTES_MAX)
    if operation == GETATTR:
        return struct.pack("=Q8xQQ44xII20x", 1 << 30, 1, os.fstat(image).st_size, stat.S_IFREG | 0o600, 1)
    if operation == OPEN:
        return struct.pack("=8xI4x", FOPEN_DIRECT_IO | (FOPEN_PARALLEL_DIRECT_WRITES if overlaps else 0))
    if operation == READ:
        offset, size = RANGE.unpack_from(body)
        return os.pread(image, size, offset)
    if operation == WRITE:
        offset, _ = RANGE.unpack_from(body)
        return struct.pack("=I4x", os.pwrite(image, body[RANGE.size :], offset))
    if operation == FSYNC:
        # The image outlives every fault, so it needs no flush of its own, which would add the host's latency.
        time.sleep(flush_seconds)
        return b""
    return b"" if operation == RELEASE else None


def serve(image: int, fuse: int, flush_seconds: float, control: str | None) -> None:
    delayed = DelayedResponses(fuse, Latency.shared_in(control)) if control else None
    while True:
        request = os.read(fuse, 2 * WRITE_BYTES_MAX)
        _, operation, number = REQUEST_HEADER.unpack_from(request)
        if operation == INTERRUPT:
            continue
        response = respond(image, operation, request[REQUEST_HEADER.size :], flush_seconds, delayed is not None)
        status = -errno.ENOSYS if response is None else 0
        body = response or b""
        message = RESPONSE_HEADER.pack(RESPONSE_HEADER.size + len(body), status, number) + body
        if delayed and delayed.latency.seconds and operation in (READ, WRITE):
            delayed.add(message, RANGE.unpack_from(request, REQUEST_HEADER.size)[1])
        else:
            os.write(fuse, message)


def main(image: str, view: str, flush_seconds: str, control: str | None = None) -> None:
    fuse = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fuse},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
    if ctypes.CDLL(None, use_errno=True).mount(b"slow-flush", os.fsencode(view), b"fuse", ctypes.c_ulong(0), options.encode()):
        raise OSError(ctypes.get_errno(), f"cannot mount {view}")
    print("mounted", flush=True)
    try:
        serve(os.open(image, os.O_RDWR), fuse, float(flush_seconds), control)
    except OSError as error:
        if error.errno not in (errno.ENODEV, errno.ECONNABORTED):
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
