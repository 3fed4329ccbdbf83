"""Hosts that run their own systemd, each in a network namespace of hosts.py and a private root file system (boot_host.sh)."""

import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

import hosts

BOOT = Path(__file__).with_name("boot_host.sh")
ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "LANG": "C.UTF-8"}
SECONDS_MAX = 120


def missing() -> str | None:
    """Why such hosts cannot run here, or `None` if they can."""
    for program in ("/usr/lib/systemd/systemd", "dpkg"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    return hosts.missing() if own_cgroup() else "cgroup v2 is not mounted"


def own_cgroup() -> Path | None:
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    roots = [fields[1] for fields in mounts if fields[2] == "cgroup2"]
    return Path(roots[0] + Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()) if roots else None


class Host:
    """Sees `packages` at /packages, and resolves names with the file `hosts` in it. Commands run in /srv."""

    def __init__(self, network: hosts.Network, name: str, directory: Path, packages: Path) -> None:
        self.name, self.address = name, network.address(name)
        self.directory, self.home = directory, directory / "root/srv"
        self.cgroup = Path(f"{own_cgroup()}/{network.namespace(name)}")
        self.cgroup.mkdir()
        self.process = subprocess.Popen(
            [
                *("sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', self.cgroup),
                *network.on(name),
                *("setpriv", "--pdeathsig", "KILL"),
                *("unshare", "--mount", "--pid", "--cgroup", "--uts", "--ipc", "--kill-child"),
                *(BOOT, directory, packages),
            ],
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )

    def init_pid(self) -> int | None:
        children = subprocess.run(["pgrep", "--parent", str(self.process.pid)], capture_output=True, text=True, check=False).stdout
        return int(children) if children else None

    def wait_booted(self) -> None:
        """Must return before the first `run`: until then, the host's root directory is still the machine's."""
        deadline = time.monotonic() + SECONDS_MAX
        while not ((pid := self.init_pid()) and self.has_booted(pid)):
            assert self.process.poll() is None, f"{self.name} failed to boot"
            assert time.monotonic() < deadline, f"{self.name} is still booting"
            time.sleep(0.1)
        self.pid = pid

    def has_booted(self, pid: int) -> bool:
        root = Path(f"/proc/{pid}/root")
        return self.home.exists() and root.samefile(self.home.parent) and (root / "run/systemd/private").exists()

    def run(self, script: str) -> str:
        """Runs a bash script that must succeed, and returns its standard output."""
        # `timeout` kills the script's whole process group, so that no child keeps the pipes open.
        shell = ["timeout", "--signal=KILL", str(SECONDS_MAX), "bash", "-euc", f"cd /srv\n{script}"]
        command = ["nsenter", f"--target={self.pid}", "--all", "--", *shell]
        done = subprocess.run(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"on {self.name}, status {done.returncode}:\n{script}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
        return done.stdout

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def destroy(self) -> None:
        """Kills every process at once and deletes the host's files."""
        if self.is_running and (pid := self.init_pid()):
            os.kill(pid, signal.SIGKILL)
        self.process.wait(SECONDS_MAX)
        for cgroup, _, _ in os.walk(self.cgroup, topdown=False):
            os.rmdir(cgroup)
        if self.directory.exists():
            shutil.rmtree(self.directory)
