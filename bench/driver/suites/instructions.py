"""`scripts/bench --instructions`."""

import argparse
import contextlib
import json
import math
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from cluster import free_port
from launcher import Launcher, as_flags

from driver import report
from driver.clients import generator
from driver.options import ROOT, Parser
from driver.rounds import Run
from driver.servers import Kafka
from driver.suites.base import Suite
from driver.warm_up import Loads

# Per request. Near zero allocations, a single one in a run would exceed any percentage.
ALLOCATIONS_TOLERATED = 0.05
# Callgrind counts `rep movsb` and `rep stosb` once per byte, so copies would hide all other work.
VECTOR_COPIES = "glibc.cpu.x86_rep_movsb_threshold=0x40000000:glibc.cpu.x86_rep_stosb_threshold=0x40000000"
CALLGRIND = ["valgrind", "--tool=callgrind", "--fair-sched=yes", "--separate-threads=yes", "--quiet", "--collect-atstart=no"]
CERTIFICATE = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
# `millrace-bench instructions` knows the library by this name.
PRELOAD = "millrace-valgrind.so"
CONNECT_SECONDS_MAX = 5


def percentage(text: str) -> float:
    value = float(text.removesuffix("%"))
    if not 0 <= value < math.inf:
        raise argparse.ArgumentTypeError("expected a percentage of 0 or more")
    return value


def compared(name: str, measured: Run, baseline: Run | None, threshold: float) -> Run:
    row: Run = {"name": name, "measured": measured, "baseline": baseline, "instructions_change_percent": None, "regressed": False}
    if baseline is None:
        return row
    change = 100 * (measured["instructions"] - baseline["instructions"]) / baseline["instructions"]
    tolerated = max(baseline["allocations"] * threshold / 100, ALLOCATIONS_TOLERATED)
    regressed = change > threshold or measured["allocations"] - baseline["allocations"] > tolerated
    return row | {"instructions_change_percent": change, "regressed": regressed}


class Instructions(Suite):
    """Counts the broker's instructions and allocations for each request shape, under callgrind. It also works on a busy host."""

    name = "instructions"

    def __init__(self, arguments: list[str]) -> None:
        super().__init__(arguments)
        self.directory = self.options.out / self.name
        self.versions: dict[str, str | None] = {"measured": None, "baseline": None}
        self.shapes: list[Run] = []

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        add = parser.add_argument
        add("--only", action="append", default=[], metavar="SHAPE", help="count only this shape; may be repeated")
        add("--threshold", type=percentage, default=2.0, metavar="PERCENT", help="the rise above the baseline that fails (default: 2)")
        parser.baseline()
        parser.number("--requests", 500, "counted requests of each shape")
        return parser.parse_args(arguments)

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        return {}

    def run(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        scratch = self.lab.scratch
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", scratch / PRELOAD, ROOT / "bench/valgrind/io_uring_enter.c"], check=True)
        files = ["-keyout", str(scratch / "key.pem"), "-out", str(scratch / "certificate.pem")]
        subprocess.run([*CERTIFICATE.split(), *files], capture_output=True, check=True)
        (scratch / "client.properties").write_text(f"security.protocol=SSL\nssl.ca.location={scratch}/certificate.pem\n")
        measured = self.count("measured", Path(os.environ["MILLRACE_BIN"]))
        baseline = self.count("baseline", self.options.baseline) if self.options.baseline else {}
        self.shapes = [compared(name, cost, baseline.get(name), self.options.threshold) for name, cost in measured.items()]

    def count(self, build: str, programs: Path) -> dict[str, Run]:
        self.versions[build] = subprocess.check_output([programs / "millrace-broker", "--version"], text=True).strip()
        report.progress(f"{build}: {self.versions[build]}")
        cluster = Launcher(self.lab.scratch / build, self.options.port or free_port(1, 2), controllers=1, brokers=1)
        cluster.programs = programs
        cluster.data.mkdir()
        (self.directory / build).mkdir(parents=True)
        flags = {
            "bootstrap": cluster.bootstrap,
            "tls_bootstrap": cluster.listen_address("broker", 2),
            "command_config": self.lab.scratch / "client.properties",
            "dumps": cluster.data,
            "out": self.directory / build,
            "only": self.options.only,
            "requests": self.options.requests,
        }
        with self.in_lockstep(cluster) as shard:
            done = subprocess.run([generator.program(), "instructions", *as_flags(flags)], stdin=shard.fileno(), stdout=subprocess.PIPE)
        if done.returncode:
            raise SystemExit(f"cannot count the {build} build")
        costs: dict[str, Run] = json.loads(done.stdout)
        return costs

    @contextlib.contextmanager
    def in_lockstep(self, cluster: Launcher) -> Iterator[socket.socket]:
        """Runs the cluster, and yields the connection on which the broker's shard takes commands."""
        scratch = self.lab.scratch
        with contextlib.ExitStack() as stack:
            stack.callback(cluster.remove)
            stack.callback(cluster.kill_all)
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            # The broker must not be fenced while its clock is stopped.
            cluster.spawn("controller", 1, session_ms=600_000)
            variables = {"LD_PRELOAD": scratch / PRELOAD, "GLIBC_TUNABLES": VECTOR_COPIES, "BENCH_LOCKSTEP_PORT": listener.getsockname()[1]}
            cluster.spawn(
                "broker",
                1,
                prefix=[*CALLGRIND, f"--callgrind-out-file={cluster.data}/out"],
                environment={name: str(value) for name, value in variables.items()},
                listen=None,
                listeners=f"PLAINTEXT://{cluster.bootstrap},SSL://{cluster.listen_address('broker', 2)}",
                ssl_keystore_location=scratch / "certificate.pem",
                ssl_key_location=scratch / "key.pem",
                io="uring",
                memory="2GiB",
                tail_mib=128,
            )
            cluster.wait_ready()
            listener.settimeout(CONNECT_SECONDS_MAX)
            yield stack.enter_context(listener.accept()[0])

    def failures(self) -> list[str]:
        regressed = [shape["name"] for shape in self.shapes if shape["regressed"]]
        return [f"instructions or allocations of {name} rose by more than {self.options.threshold:g}%" for name in regressed]

    def save(self) -> None:
        self.directory.mkdir(exist_ok=True)
        settings = {"requests": self.options.requests, "threshold_percent": self.options.threshold}
        (self.directory / "counts.json").write_text(json.dumps({**self.versions, **settings, "shapes": self.shapes}, indent=1))

    def tables(self) -> str:
        def counts(cost: Run | None) -> list[str]:
            return [f"{cost['instructions']:.0f}", f"{cost['allocations']:.2f}"] if cost else ["", ""]

        def change(shape: Run) -> str:
            return f"{shape['instructions_change_percent']:+.2f}%{' regressed' * shape['regressed']}" if shape["baseline"] else ""

        rows = ([it["name"], *counts(it["measured"]), *counts(it["baseline"]), change(it)] for it in self.shapes)
        return report.table(["Per request", "Instructions", "Allocations", "Baseline instructions", "Baseline allocations", "Change"], rows)
