"""A cluster of any release's programs. It is started without the scripts, with only the flags that the first release had."""

import json
import os
import signal
import subprocess
import urllib.request
from pathlib import Path
from typing import Any, Self

from cluster import ROOT, free_port, wait_until

RECORDINGS = ROOT / "tests/golden/releases"
RELEASES = sorted(path.stem for path in RECORDINGS.glob("*.txt"))
CONTROLLERS, BROKERS = 3, 2
SECONDS_MAX = 60


class ReleaseCluster:
    """Controllers and brokers on the ports that scripts/run uses. Leaving the `with` block kills them."""

    def __init__(self, programs: Path, data: Path, port: int | None = None, controllers: int = CONTROLLERS, brokers: int = BROKERS) -> None:
        self.programs, self.data, self.brokers = programs, data, brokers
        self.port = port or free_port(controllers, brokers)
        self.bootstrap = f"127.0.0.1:{self.port}"
        self.controllers = [f"127.0.0.1:{self.port + 3000 + i}" for i in range(controllers)]
        self.processes: dict[tuple[str, int], subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        for kind, number in list(self.processes):
            self.stop(kind, number, signal.SIGKILL)
        if failure:
            for log in sorted(self.data.glob("*.log")):
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-30:], sep="\n")

    def command(self, kind: str, number: int) -> list[str]:
        if kind == "broker":
            words = ["--listen", f"127.0.0.1:{self.port + number - 1}", "--controllers", ",".join(self.controllers), "--shards", "1"]
        else:
            peers = ",".join(f"{i}={address}" for i, address in enumerate(self.controllers, 1))
            words = ["serve", "--listen", self.controllers[number - 1], "--peers", peers]
        words += ["--id", str(number), "--metrics", self.metrics_address(kind, number), "--data", str(self.data / f"{kind}-{number}")]
        return [str(self.programs / f"millrace-{kind}"), *words]

    def start(self, kind: str, number: int, *flags: str) -> None:
        # Without shared memory, a killed broker's directory is complete.
        environment = {**os.environ, "MILLRACE_TAIL_DIR": "none", "MILLRACE_CONTROLLER_OFFSETS_RETENTION_MINUTES": "2000000000"}
        with (self.data / f"{kind}-{number}.log").open("ab") as log:
            command = [*self.command(kind, number), *flags]
            self.processes[kind, number] = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def start_all(self, *controller_flags: str) -> None:
        """Starts every process that does not run, and waits until all are ready."""
        for kind, count, flags in [("controller", len(self.controllers), controller_flags), ("broker", self.brokers, ())]:
            for number in range(1, count + 1):
                if (kind, number) not in self.processes:
                    self.start(kind, number, *flags)
        wait_until(lambda: all(self.is_ready(*member) for member in self.processes), "every process to be ready")

    def is_ready(self, kind: str, number: int) -> bool:
        assert self.processes[kind, number].poll() is None, f"{kind} {number} has exited"
        return self.http(kind, number, "/readyz") is not None

    def stop(self, kind: str, number: int, how: signal.Signals = signal.SIGTERM) -> None:
        process = self.processes.pop((kind, number))
        process.send_signal(how)
        status = process.wait(SECONDS_MAX)
        assert status == 0 or how == signal.SIGKILL, f"{kind} {number} exited with {status}"

    def metrics_address(self, kind: str, number: int) -> str:
        return f"127.0.0.1:{self.port + (1000 if kind == 'broker' else 2000) + number - 1}"

    def http(self, kind: str, number: int, path: str) -> str | None:
        try:
            with urllib.request.urlopen(f"http://{self.metrics_address(kind, number)}{path}", timeout=5) as response:
                return response.read().decode()
        except OSError:
            return None

    def run(self, program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
        command = [str(self.programs / f"millrace-{program}"), *map(str, arguments)]
        environment = {**os.environ, "MILLRACE_CONTROLLERS": ",".join(self.controllers)}
        return subprocess.run(command, capture_output=True, text=True, timeout=5 * SECONDS_MAX, env=environment)

    def ask(self, *arguments: object) -> Any:
        """The JSON output of an operator's command."""
        done = self.run("controller", *arguments, "--json")
        assert done.returncode == 0, done
        return json.loads(done.stdout)


def current_programs() -> Path:
    """The directory of the programs under test. scripts/test sets the variable."""
    return Path(os.environ.get("MILLRACE_BIN", ROOT / "target/debug"))
