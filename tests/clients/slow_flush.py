"""Mounts a FUSE view of a disk image whose fsync is slow: slow_flush.py IMAGE VIEW SECONDS

A loop device on the view has slow flushes, whichever system call or io_uring operation asks for one. VIEW is an existing file. The program
prints a line when it is mounted, and exits when it is unmounted. The formats are those of linux/fuse.h."""

import ctypes
import errno
import os
import stat
import struct
import sys
import time

GETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, INIT, INTERRUPT = 3, 14, 15, 16, 18, 20, 26, 36
REQUEST_HEADER = struct.Struct("=IIQ24x")
RESPONSE_HEADER = struct.Struct("=IiQ")
# fuse_read_in and fuse_write_in: the offset and the size.
RANGE = struct.Struct("=8xQI20x")
WRITE_BYTES_MAX = 128 << 10
FOPEN_DIRECT_IO = 1


def respond(image: int, operation: int, body: bytes, flush_seconds: float) -> bytes | None:
    """None if the operation is not supported."""
    if operation == INIT:
        return struct.pack("=II12xI40x", 7, 31, WRITE_BYTES_MAX)
    if operation == GETATTR:
        return struct.pack("=Q8xQQ44xII20x", 1 << 30, 1, os.fstat(image).st_size, stat.S_IFREG | 0o600, 1)
    if operation == OPEN:
        return struct.pack("=8xI4x", FOPEN_DIRECT_IO)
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


def serve(image: int, fuse: int, flush_seconds: float) -> None:
    while True:
        request = os.read(fuse, 2 * WRITE_BYTES_MAX)
        _, operation, number = REQUEST_HEADER.unpack_from(request)
        if operation == INTERRUPT:
            continue
        response = respond(image, operation, request[REQUEST_HEADER.size :], flush_seconds)
        status = -errno.ENOSYS if response is None else 0
        body = response or b""
        os.write(fuse, RESPONSE_HEADER.pack(RESPONSE_HEADER.size + len(body), status, number) + body)


def main(image: str, view: str, flush_seconds: str) -> None:
    fuse = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fuse},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
    if ctypes.CDLL(None, use_errno=True).mount(b"slow-flush", os.fsencode(view), b"fuse", ctypes.c_ulong(0), options.encode()):
        raise OSError(ctypes.get_errno(), f"cannot mount {view}")
    print("mounted", flush=True)
    try:
        serve(os.open(image, os.O_RDWR), fuse, float(flush_seconds))
    except OSError as error:
        if error.errno not in (errno.ENODEV, errno.ECONNABORTED):
            raise


if __name__ == "__main__":
    main(*sys.argv[1:])
