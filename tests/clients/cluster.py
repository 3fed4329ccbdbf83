"""One real cluster, run by the project's own scripts: started, killed process by process, and looked at from outside."""

import contextlib
import os
import random
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from launcher import Launcher, forget_memory, wait_until

__all__ = [
    "ROOT", "RUN_SECONDS_MAX", "SCRIPTS", "Cluster", "forget_memory", "free_port", "is_free", "running_cluster", "script", "wait_until",
]

ROOT = Path(__file__).absolute().parents[2]
SCRIPTS = ROOT / "scripts"

# The first run on a machine also builds.
RUN_SECONDS_MAX = 2400
SCRIPT_SECONDS_MAX = 120

# Most clusters need none. Not a flag, which an older `millrace dev` would refuse.
os.environ.setdefault("MILLRACE_DEV_NO_REGISTRY", "true")


class Cluster(Launcher):
    """A cluster that `millrace dev` runs in a temporary directory, on ports that were free a moment ago."""

    def __init__(self, controllers: int = 3, brokers: int = 1) -> None:
        super().__init__(Path(tempfile.mkdtemp(prefix="millrace-")), free_port(controllers, brokers), controllers, brokers)
        self.secret_file = self.data / "secret"

    def run(self, *options: object) -> None:
        """`options` are further flags of `scripts/run`."""
        script(
            "run", "--detach", "--data", self.data, "--port", self.port,
            "--controllers", self.controllers, "--brokers", self.brokers, *options,
            seconds=RUN_SECONDS_MAX,
        )
        # Tests read and damage these files, and a broker is ready before it first writes its own.
        images = [self.data / f"broker-{number}" / "metadata.image" for number in range(1, self.brokers + 1)]
        wait_until(lambda: all(image.exists() for image in images), "the stored metadata")

    def ignore_disk_use(self) -> None:
        """Lets the balancer move replicas however full this machine's disk is."""
        setting = ["cluster", "config", "--set", "balancer.disk.max.percent=100", "--profile", self.data / "profile.toml"]
        subprocess.run(list(map(str, [self.binary("millrace"), *setting])), capture_output=True, check=True, timeout=SCRIPT_SECONDS_MAX)

    @property
    def all_brokers(self) -> str:
        """Bootstrap addresses that still work while a broker is down."""
        return ",".join(self.listen_address("broker", number) for number in range(1, self.brokers + 1))

    def stop(self) -> None:
        script("stop", "--data", self.data)

    def kill(self, kind: str, number: int = 1, how: signal.Signals = signal.SIGKILL) -> None:
        assert how == signal.SIGKILL, "`millrace dev kill` sends no other signal"
        script("kill", kind, number, "--data", self.data)

    def start(self, kind: str, number: int = 1) -> None:
        script("start", kind, number, "--data", self.data)

    def restart(self, kind: str, number: int = 1) -> None:
        self.kill(kind, number)
        self.start(kind, number)

    def pid(self, kind: str = "broker", number: int = 1) -> int:
        return int((self.data / "pids" / f"{kind}-{number}").read_text())

    def is_running(self, kind: str = "broker", number: int = 1) -> bool:
        return Path(f"/proc/{self.pid(kind, number)}/exe").exists()

    def is_ready(self, kind: str = "broker", number: int = 1) -> bool:
        """A server that does not run is not a failure here, because `millrace dev` may still be starting it."""
        return self.http(kind, number, "/readyz") is not None

    def binary(self, name: str) -> Path:
        """The program that the scripts run."""
        for line in (self.data / "cluster.env").read_text().splitlines():
            if line.startswith("bin="):
                return Path(line.removeprefix("bin=")) / name
        raise AssertionError("the cluster's parameters say where its programs are")


@contextlib.contextmanager
def running_cluster(*options: object, **size: int) -> Iterator[Cluster]:
    """A cluster that runs, and of which nothing is left afterwards."""
    cluster = Cluster(**size)
    try:
        cluster.run(*options)
        yield cluster
    finally:
        cluster.stop()
        cluster.remove()


def script(name: str, *arguments: object, seconds: float = SCRIPT_SECONDS_MAX) -> str:
    command = [str(SCRIPTS / name), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=seconds, stdin=subprocess.DEVNULL)
    if done.returncode != 0:
        raise AssertionError(f"{' '.join(command)} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def free_port(controllers: int, brokers: int) -> int:
    """A base port below the ephemeral range, all of whose ports are free. A cluster's ports are thousands apart, so the hundreds tell the
    clusters of tests that run at once from each other: nobody takes a port between another's look and its start."""
    draw = random.Random(os.getpid() ^ time.time_ns())
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    for _ in range(200):
        base = draw.randrange(20, 28) * 1000 + worker % 8 * 100 + draw.randrange(90)
        ports = [base + i for i in range(brokers)] + [base + 1000 + i for i in range(brokers)]
        ports += [base + 2000 + i for i in range(controllers)] + [base + 3000 + i for i in range(controllers)]
        if all(is_free(port) for port in ports):
            return base
    raise AssertionError("no free range of ports")


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
            return True
        except OSError:
            return False
