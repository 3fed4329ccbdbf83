"""Runs a program with io_uring refused, as a container runtime's default seccomp profile does: restricted.py PROGRAM [ARGUMENT...]"""

import ctypes
import errno
import os
import signal
import struct
import sys

# Their numbers are the same on x86-64 and arm64.
IO_URING_CALLS = (425, 426, 427)
LOAD_WORD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, FAIL_WITH = 0x7FFF0000, 0x00050000
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2


def refuse_io_uring(unimplemented: tuple[int, ...] = ()) -> None:
    """Applies to this thread and to everything that it starts. The calls in `unimplemented` fail with ENOSYS."""
    steps = [(LOAD_WORD, 0, 0, 0)]
    for call in IO_URING_CALLS:
        steps += [(JUMP_IF_EQUAL, 0, 1, call), (RETURN, 0, 0, FAIL_WITH | errno.EPERM)]
    for call in unimplemented:
        steps += [(JUMP_IF_EQUAL, 0, 1, call), (RETURN, 0, 0, FAIL_WITH | errno.ENOSYS)]
    steps.append((RETURN, 0, 0, ALLOW))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    if prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0))) or prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program):
        raise OSError(ctypes.get_errno(), "cannot install the seccomp filter")


if __name__ == "__main__":
    refuse_io_uring()
    # Python ignores these, and the program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    os.execvp(sys.argv[1], sys.argv[1:])
