"""The one place where Python tests start, observe and end brokers and controllers.

`Server` is one process. `Launcher` is a cluster of them: it assigns addresses, builds command lines and reads metrics. A subclass
configures it for one kind of test. `cluster.Cluster` leaves the start of its own members to `millrace dev`."""

import os
import re
import shutil
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

SECONDS_MAX = 60
# The distance of the first process's port from the cluster's base port, as `millrace dev` assigns it.
LISTEN_PORT_OFFSETS = {"broker": 0, "controller": 3000}
METRICS_PORT_OFFSETS = {"broker": 1000, "controller": 2000}
CONTROLLER_COMMANDS = {"status", "configs", "user", "dump"}
CONFIRMED_COMMANDS = {"brokers", "reassign", "quorum", "features", "losses", "restore"}
WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Server(subprocess.Popen[bytes]):
    """A process that appends its output to a log file. Leaving the `with` block kills it."""

    def __init__(self, command: Iterable[object], log: Path, **options: Any) -> None:
        """`options` are those of `Popen`."""
        self.log = log
        with log.open("ab") as output:
            super().__init__(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options)

    def __exit__(self, *_: object) -> None:
        self.end()

    def end(self, how: signal.Signals = signal.SIGKILL) -> int:
        """Sends the signal unless the process has exited, and returns the exit status."""
        self.send_signal(how)
        return self.wait_for_exit(how)

    def wait_for_exit(self, sent: signal.Signals, seconds: float = SECONDS_MAX) -> int:
        """Kills the process and fails if it outlasts the timeout."""
        try:
            return self.wait(seconds)
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError(f"{self.log.stem} did not exit in time after {sent.name}") from None


class Launcher:
    """Controllers and brokers, each numbered from 1. A `kind` is "controller" or "broker"."""

    # The directory of the programs. A subclass sets it or overrides `binary`.
    programs: Path

    def __init__(self, data: Path, port: int, controllers: int, brokers: int) -> None:
        self.data, self.port, self.controllers, self.brokers = data, port, controllers, brokers
        self.logs = data / "logs"
        self.secret_file: Path | None = None
        self.processes: dict[tuple[str, int], Server] = {}

    # --- Addresses and command lines

    def host(self, kind: str, number: int) -> str:
        return "127.0.0.1"

    def listen_address(self, kind: str, number: int = 1) -> str:
        return f"{self.host(kind, number)}:{self.port + LISTEN_PORT_OFFSETS[kind] + number - 1}"

    def metrics_port(self, kind: str, number: int = 1) -> int:
        return self.port + METRICS_PORT_OFFSETS[kind] + number - 1

    def metrics_address(self, kind: str, number: int = 1) -> str:
        return f"{self.host(kind, number)}:{self.metrics_port(kind, number)}"

    def controller_addresses(self) -> list[str]:
        return [self.listen_address("controller", number) for number in range(1, self.controllers + 1)]

    @property
    def bootstrap(self) -> str:
        return self.listen_address("broker")

    def binary(self, name: str) -> Path:
        return self.programs / name

    def flags(self, kind: str, number: int) -> dict[str, Any]:
        """A server's flags, in the form of `as_flags`. Every release has these, which the tests of old releases rely on."""
        flags = {"id": number, "data": self.data / f"{kind}-{number}", "secret_file": self.secret_file}
        flags |= {"listen": self.listen_address(kind, number), "metrics": self.metrics_address(kind, number)}
        if kind == "broker":
            return flags | {"controllers": ",".join(self.controller_addresses()), "shards": 1}
        return flags | {"peers": as_peers(self.controller_addresses())}

    def command(self, kind: str, number: int = 1, **overrides: Any) -> list[str]:
        subcommand = ["serve"] if kind == "controller" else []
        return [str(self.binary(f"millrace-{kind}")), *subcommand, *as_flags(self.flags(kind, number) | overrides)]

    def operator_command(self, *arguments: object) -> list[str]:
        """A command that uses the controllers: one of `millrace-controller`, or else one of `millrace` with its change confirmed."""
        words = list(map(str, arguments))
        program = "millrace-controller" if words[0] in CONTROLLER_COMMANDS else "millrace"
        return [str(self.binary(program)), *words, *(["--yes"] if words[0] in CONFIRMED_COMMANDS else [])]

    # --- Processes

    def spawn(
        self,
        kind: str,
        number: int,
        *arguments: object,
        prefix: Iterable[object] = (),
        environment: Mapping[str, str] | None = None,
        new_session: bool = False,
        **overrides: Any,
    ) -> Server:
        """Starts a server and does not wait. `prefix` must replace itself with the server, so that signals reach the server."""
        self.logs.mkdir(exist_ok=True)
        command = [*prefix, *self.command(kind, number, **overrides), *arguments]
        # Not a flag, which older releases would refuse.
        variables = {**os.environ, "MILLRACE_CONTROLLER_AUTO_INIT": "true", **(environment or {})}
        server = Server(command, self.log_file(kind, number), env=variables, start_new_session=new_session)
        self.processes[kind, number] = server
        return server

    def kill(self, kind: str, number: int = 1, how: signal.Signals = signal.SIGKILL) -> None:
        """Returns when the server has exited. After any signal but SIGKILL, its exit status must be 0."""
        status = self.processes.pop((kind, number)).end(how)
        assert status == 0 or how == signal.SIGKILL, f"{kind} {number} exited with {status}"

    def kill_all(self) -> None:
        for member in list(self.processes):
            self.processes.pop(member).end()

    def pid(self, kind: str = "broker", number: int = 1) -> int:
        return self.processes[kind, number].pid

    def is_running(self, kind: str = "broker", number: int = 1) -> bool:
        return (kind, number) in self.processes and self.processes[kind, number].poll() is None

    def is_ready(self, kind: str = "broker", number: int = 1) -> bool:
        """Fails if the server has exited."""
        assert self.is_running(kind, number), f"{kind} {number} has exited:\n{self.log(kind, number)[-2000:]}"
        return self.http(kind, number, "/readyz") is not None

    def wait_ready(self, kind: str = "broker", number: int = 1) -> None:
        wait_until(lambda: self.is_ready(kind, number), f"{kind} {number} to be ready")

    def execute(
        self, program: str, *arguments: object, stdin: str = "", seconds: float = SECONDS_MAX, prefix: Iterable[str] = ()
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command of `millrace-PROGRAM`, or of `millrace` if that is empty, against this cluster. It may fail.

        "controller" stands for any `operator_command`."""
        if program == "controller":
            command = [*prefix, *self.operator_command(*arguments), *as_flags({"secret_file": self.secret_file})]
        else:
            command = [*prefix, str(self.binary(f"millrace-{program}".rstrip("-"))), *map(str, arguments)]
        environment = os.environ | {"MILLRACE_CONTROLLERS": ",".join(self.controller_addresses())}
        return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=seconds, env=environment)

    def remove(self, keep_logs: bool = False) -> None:
        """Removes the data of a stopped cluster."""
        forget_memory(self.data)
        if not keep_logs:
            shutil.rmtree(self.data, ignore_errors=True)
            return
        for member in self.data.glob("*-[0-9]*"):
            shutil.rmtree(member, ignore_errors=True)
        print(f"the logs are in {self.logs}")

    # --- Logs and metrics

    def log_file(self, kind: str, number: int) -> Path:
        return self.logs / f"{kind}-{number}.log"

    def log(self, kind: str = "broker", number: int = 1) -> str:
        return self.log_file(kind, number).read_text(errors="replace")

    def wait_for_log(self, text: str, kind: str = "broker", number: int = 1) -> None:
        """Another thread writes the log, so a line may follow the effect that it reports."""
        wait_until(lambda: text in self.log(kind, number), f"`{text}` in the log of {kind} {number}")

    def log_tails(self, lines: int = 30) -> Iterator[str]:
        for path in sorted(self.logs.glob("*.log")):
            yield f"--- {path.name}\n" + "\n".join(path.read_text(errors="replace").splitlines()[-lines:])

    def http(self, kind: str, number: int, path: str, seconds: float = 5) -> str | None:
        return http_get(self.metrics_address(kind, number), path, seconds)

    def metric(self, name: str, broker: int = 1, **labels: str) -> float:
        """The sum of a broker's samples that have these labels."""
        page = self.http("broker", broker, "/metrics", SECONDS_MAX)
        assert page is not None, f"broker {broker} serves no metrics"
        samples = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", page, re.MULTILINE)
        return sum(float(value) for found, value in samples if all(f'{key}="{it}"' in found for key, it in labels.items()))

    def raft_leader(self, group: str = "meta") -> int:
        """Waits for a controller that reports that it leads the Raft group."""

        def leads(number: int) -> bool:
            lines = (self.http("controller", number, "/metrics") or "").splitlines()
            return any(it.startswith("millrace_raft_leader{") and f'group="{group}"' in it and float(it.split()[-1]) == 1 for it in lines)

        return wait_until(lambda: next(filter(leads, range(1, self.controllers + 1)), None), "a Raft leader")

    def resident_bytes(self, kind: str = "broker", number: int = 1, peak: bool = False) -> int:
        for line in Path(f"/proc/{self.pid(kind, number)}/status").read_text().splitlines():
            if line.startswith("VmHWM:" if peak else "VmRSS:"):
                return int(line.split()[1]) * 1024
        raise AssertionError("a running process has a resident size")


def as_flags(settings: Mapping[str, Any]) -> list[str]:
    """A name is a flag with underscores or hyphens. None omits the flag, and a list repeats it."""
    words = []
    for name, given in settings.items():
        for value in given if isinstance(given, list) else [] if given is None else [given]:
            words.append(f"--{name.replace('_', '-')}={str(value).lower() if isinstance(value, bool) else value}")
    return words


def as_peers(addresses: Iterable[str]) -> str:
    return ",".join(f"{number}={address}" for number, address in enumerate(addresses, 1))


def http_get(address: str, path: str, seconds: float = 5) -> str | None:
    """The body of a 200 response, or None."""
    try:
        with WITHOUT_PROXY.open(f"http://{address}{path}", timeout=seconds) as response:
            return response.read().decode()
    except OSError:
        return None


def forget_memory(directory: Path) -> None:
    """Removes what killed brokers left in shared memory, when their data is about to go."""
    for tails in [*directory.glob("tails"), *directory.glob("*/tails")]:
        for path in tails.read_text().splitlines():
            Path(path).unlink(missing_ok=True)


def wait_until(condition: Callable[..., Any], what: str, seconds: float = 60, every: float = 0.05) -> Any:
    """Polls the condition until its result is true, and returns that result."""
    deadline = time.monotonic() + seconds
    while True:
        result = condition()
        if result:
            return result
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {seconds} s for {what}")
        time.sleep(every)
