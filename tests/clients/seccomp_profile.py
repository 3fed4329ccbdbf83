"""Runs a program under a container seccomp profile: seccomp_profile.py PROFILE PROGRAM [ARGUMENT...]

A call that the profile does not list kills the process, so a test also notices calls whose errors the program would ignore."""

import ctypes
import json
import os
import sys
from pathlib import Path

KILL_PROCESS = 0x80000000
ACTIONS = {"SCMP_ACT_ALLOW": 0x7FFF0000, "SCMP_ACT_ERRNO": 0x00050000}
OPERATORS = {"SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}


class Comparison(ctypes.Structure):
    _fields_ = [("index", ctypes.c_uint), ("operator", ctypes.c_int), ("first", ctypes.c_uint64), ("second", ctypes.c_uint64)]


def load(profile: Path) -> None:
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(ctypes.c_uint32(KILL_PROCESS)))
    for rule in json.loads(profile.read_text())["syscalls"]:
        action = ACTIONS[rule["action"]] | rule.get("errnoRet", 0)
        checks = [Comparison(arg["index"], OPERATORS[arg["op"]], arg["value"], arg.get("valueTwo", 0)) for arg in rule.get("args", [])]
        for name in rule["names"]:
            number = library.seccomp_syscall_resolve_name(name.encode())
            if number == -1 or library.seccomp_rule_add_array(context, action, number, len(checks), (Comparison * len(checks))(*checks)):
                sys.exit(f"libseccomp rejects the rule for {name}")
    if library.seccomp_load(context):
        sys.exit("cannot load the seccomp profile")


if __name__ == "__main__":
    load(Path(sys.argv[1]))
    os.execvp(sys.argv[2], sys.argv[2:])
