"""The restrictions of a small container, without a container engine: a user, cgroups, a small /dev/shm, few files and no io_uring.

Needs root. With cgroup v1, the new cgroups are children of this process's own. With v2 they are its siblings, because a cgroup that has
processes cannot limit its children."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cluster import wait_until

USER = 65534
CGROUPS = Path("/sys/fs/cgroup")
IS_V1 = (CGROUPS / "memory").is_dir()
WITHOUT_IO_URING = [sys.executable, str(Path(__file__).with_name("restricted.py"))]


@dataclass(frozen=True)
class Container:
    # Belongs to the user, and is the working directory. The programs are in its `bin`.
    home: Path
    memory_cgroup: Path
    prefix: list[str]

    def run(self, *command: object) -> subprocess.CompletedProcess[str]:
        words = [*self.prefix, *map(str, command)]
        return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180, check=False)

    def output(self, *command: object) -> str:
        done = self.run(*command)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def oom_kills(self) -> int:
        return self.counts("memory.oom_control" if IS_V1 else "memory.events")["oom_kill"]

    def used_bytes(self) -> int:
        """Anonymous and shared memory, which the kernel cannot reclaim."""
        counts = self.counts("memory.stat")
        return counts["rss" if IS_V1 else "anon"] + counts["shmem"]

    def counts(self, file: str) -> dict[str, int]:
        return {name: int(value) for name, value in map(str.split, (self.memory_cgroup / file).read_text().splitlines())}


@contextlib.contextmanager
def cgroup(controller: str, name: str, limits: dict[str, object]) -> Iterator[Path]:
    entries = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = next(Path(path.lstrip("/")) for _, names, path in entries if controller in names.split(","))
    path = CGROUPS / controller / (own if IS_V1 else own.parent) / name

    def is_removed() -> bool:
        for pid in (path / "cgroup.procs").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        with contextlib.suppress(OSError):
            path.rmdir()
        return not path.exists()

    path.mkdir()
    try:
        for file, value in limits.items():
            (path / file).write_text(str(value))
        yield path
    finally:
        wait_until(is_removed, "the container's processes to end")


@contextlib.contextmanager
def container(memory_mib: int = 512, cpus: int = 1, shm_mib: int = 64, files: int = 1024) -> Iterator[Container]:
    """Its processes share the host's network, and are killed at the end."""
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="millrace-container-")))
        (home / "bin").mkdir()
        for program in ("millrace", "millrace-broker", "millrace-controller"):
            shutil.copy(Path(os.environ["MILLRACE_BIN"]) / program, home / "bin")
        os.chown(home, USER, USER)
        # This process keeps the mount namespace until its input is closed.
        mount = f"mount -t tmpfs -o size={shm_mib}m shm /dev/shm && echo mounted && exec cat"
        holder = stack.enter_context(subprocess.Popen(["unshare", "-m", "sh", "-c", mount], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout and holder.stdout.readline(), "cannot mount /dev/shm"
        memory, quota = memory_mib << 20, cpus * 100_000
        limits: dict[str, dict[str, object]] = {"": {"memory.max": memory, "cpu.max": quota}}
        if IS_V1:
            limits = {"memory": {"memory.limit_in_bytes": memory}, "cpu": {"cpu.cfs_quota_us": quota}}
        groups = [stack.enter_context(cgroup(controller, home.name, values)) for controller, values in limits.items()]
        join = "".join(f"echo $$ >'{group}/cgroup.procs' && " for group in groups)
        prefix = [*WITHOUT_IO_URING, "sh", "-c", f'{join}exec "$@"', "sh", "nsenter", f"--target={holder.pid}", "--mount"]
        prefix += ["prlimit", f"--nofile={files}", "setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]
        prefix += ["env", "-i", f"--chdir={home}", f"PATH={home}/bin:/usr/bin:/bin"]
        yield Container(home, groups[0], prefix)
