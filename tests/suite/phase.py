"""Runs one phase of scripts/test: shows its progress, and records its output, status and times."""

import argparse
import codecs
import contextlib
import ctypes
import json
import os
import re
import signal
import subprocess
import threading
import time
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
PROGRESS_SECONDS = 60
# With --status-level=pass, nextest prints such a line for every test.
PASSED = re.compile(r"^ +PASS \[.*?\] \( *(\d+/\d+)\).*\n", re.MULTILINE)


def clock(seconds: float) -> str:
    return "{}:{:02}".format(*divmod(round(seconds), 60))


def use_only_idle_cpu() -> None:
    """Linux may share the CPU among sessions first, and each detached server is a session.

    A low priority alone would therefore yield only to the processes of our own session."""
    os.setsid()
    os.nice(19)
    try:
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        if (autogroup := Path("/proc/self/autogroup")).exists():
            autogroup.write_text("19")
    except OSError as error:
        print(f"running with nice only: {error}", flush=True)


def show_progress(name: str, log: Path, quiet: bool, finished: threading.Event) -> None:
    """Follows a file, because a server that outlives its test would keep a pipe open."""
    started = time.monotonic()
    shown = started
    count = ""
    decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
    with log.open("rb") as output:
        while True:
            is_last = finished.wait(0.5)
            text = decoder.decode(output.read())
            if passed := PASSED.findall(text):
                count = f", {passed[-1]} tests"
            if not quiet and (text := PASSED.sub("", text)):
                print(text, end="", flush=True)
                shown = time.monotonic()
            if is_last:
                return
            if time.monotonic() - shown > PROGRESS_SECONDS:
                shown = time.monotonic()
                print(f"\n-- {name}: running for {clock(shown - started)}{count}", flush=True)


def start(command: list[str], log: Path, idle: bool) -> subprocess.Popen[bytes]:
    # Detached servers become our children, so that their CPU time counts.
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))):
        print("the CPU time will not include detached servers")
    with log.open("wb") as output:
        prepare = use_only_idle_cpu if idle else None
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, preexec_fn=prepare)

    def forward(number: int, _frame: object) -> None:
        # The terminal sends SIGINT to our whole process group.
        with contextlib.suppress(ProcessLookupError):
            if idle:
                os.killpg(child.pid, signal.SIGTERM)
            elif number != signal.SIGINT:
                os.kill(child.pid, number)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, forward)
    return child


def reap_until_exit(child: subprocess.Popen[bytes]) -> int:
    while True:
        pid, status = os.wait()
        if pid == child.pid:
            child.returncode = os.waitstatus_to_exitcode(status)
            return child.returncode


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--results", type=Path, required=True, help="the directory for NAME.log and phases.jsonl")
    parser.add_argument("--quiet", action="store_true", help="do not show the output")
    parser.add_argument("--idle", action="store_true", help="use only CPU time that nothing else wants")
    parser.add_argument("--allow", type=int, default=0, help="another exit status that counts as success")
    parser.add_argument("name")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()

    log = options.results / f"{options.name}.log"
    note = f" (in the background, see {log})" if options.quiet else ""
    # One write keeps the line whole while another phase starts.
    print(f"== {options.name}{note}\n", end="", flush=True)
    started = time.monotonic()
    child = start(options.command, log, options.idle)
    finished = threading.Event()
    progress = threading.Thread(target=show_progress, args=(options.name, log, options.quiet, finished), daemon=True)
    progress.start()
    passed = reap_until_exit(child) in (0, options.allow)
    finished.set()
    progress.join()

    wall = time.monotonic() - started
    cpu = os.times().children_user + os.times().children_system
    with (options.results / "phases.jsonl").open("a") as phases:
        phases.write(json.dumps({"name": options.name, "passed": passed, "wall": wall, "cpu": cpu}) + "\n")
    print(f"== {options.name} {'passed' if passed else 'FAILED'}: {clock(wall)} wall, {clock(cpu)} CPU", flush=True)
    return 0 if passed else 1


if __name__ == "__main__":
    raise SystemExit(main())
