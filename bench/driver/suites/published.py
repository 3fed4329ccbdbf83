"""`scripts/bench --published`."""

import argparse
import math
import os
import re
import secrets
import statistics
from functools import partial
from pathlib import Path
from typing import NamedTuple

from driver import host, latency_chart, report
from driver.clients import franz
from driver.external import External
from driver.lab import SERVERS, is_kafka
from driver.options import Parser, at_least, unique
from driver.rounds import Run, interleaved
from driver.servers import Kafka, Server
from driver.suites.base import Suite
from driver.warm_up import Loads

RECORD_BYTES = 1024
BATCH_BYTES = 128 << 10
# A run of 30 minutes reports each minute.
INTERVALS = 30
WARM_UP_RUN_SECONDS = 5
# In a shorter run, retention would delete records before the consumers get them.
RETENTION_RUN_SECONDS_MIN = 30
COLUMNS = {
    "MB/s": "megabytes_per_second",
    "p50 ms": "p50_ms",
    "p99 ms": "p99_ms",
    "p99.9 ms": "p999_ms",
    "Worst / median interval's p99": "worst_interval_ratio",
    "Backlog s": "backlog_seconds",
    "CPU s/GB": "cpu_seconds_per_gigabyte",
    "Client cores": "client_cores",
}


class Shape(NamedTuple):
    title: str
    partitions: int
    producers: int
    consumers: int
    keyed: bool = False
    backlog: bool = False
    retention: bool = False
    seconds: int = 30
    megabytes_per_second: int = 5


# Nearly every record is a request of its own.
MANY_PRODUCERS = Shape("288 partitions, 50 producers with keys", 288, 50, 4, keyed=True, megabytes_per_second=1)
SHAPES = {
    "omb-16": Shape("16 partitions, one producer and consumer", 16, 1, 1),
    "omb-100": Shape("100 partitions, four producers and consumers", 100, 4, 4),
    "omb-10000": Shape("10,000 partitions, four producers and consumers", 10_000, 4, 4),
    "omb-backlog": Shape("100 partitions, while a backlog drains", 100, 4, 4, backlog=True, seconds=60),
    "producers-50": MANY_PRODUCERS,
    "sustained": MANY_PRODUCERS._replace(title="50 producers, retention and a backlog", backlog=True, retention=True, seconds=1800),
}
DEFAULT_SHAPES = ["omb-16", "omb-100", "omb-backlog", "producers-50"]


def address(text: str) -> str:
    if not re.fullmatch(r"[^\s,/]+:[0-9]{1,5}", text):
        raise argparse.ArgumentTypeError(f"expected one HOST:PORT, not {text!r}")
    return text


def error_of(run: Run, shape: Shape) -> str | None:
    """Why the run's latencies do not describe the whole load."""
    if run["unfinished"]:
        return f"{run['unfinished']} records did not reach a consumer; lower --megabytes-per-second"
    if run["failed_commits"] or not run["commits"]:
        return f"{run['failed_commits']} offset commits failed, and {run['commits']} succeeded"
    if shape.backlog and "backlog_seconds" not in run:
        return "the backlog was not drained"
    return None


class Published(Suite):
    """Measures end-to-end latency in the shapes of published Kafka benchmarks, on this host or
    against running clusters. The results are published.json and published.svg."""

    name = "published"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        add = parser.add_argument
        parser.only(list(SHAPES), "shape")
        parser.servers([name for name in SERVERS if name != "baseline"])
        parser.baseline()
        add("--bootstrap", action="append", type=address, metavar="HOST:PORT", help="measure this cluster instead; may be repeated")
        add("--ca", type=Path, metavar="PEM", help="use SASL_SSL with this certificate authority, --user and $PASSWORD")
        add("--user", help="the SCRAM-SHA-256 user")
        parser.rounds(3, warm_up_seconds=120)
        parser.number("--replicas", 3, "replicas of each partition, and brokers on this host")
        add("--megabytes-per-second", type=at_least(1), metavar="N", help="the rate of all producers together (default: the shape's)")
        add("--seconds", type=at_least(1), metavar="N", help="duration of a run (default: the shape's)")
        parser.number("--lead-in-seconds", 5, "unmeasured load before each run")
        options = parser.parse_args(arguments)
        if options.bootstrap and (options.server or options.baseline):
            parser.error("--bootstrap excludes --server and --baseline")
        if (options.ca or options.user) and not (options.ca and options.user and options.bootstrap and "PASSWORD" in os.environ):
            parser.error("SASL_SSL needs --bootstrap, --ca, --user and $PASSWORD")
        for name in options.only or []:
            if SHAPES[name].retention and (options.seconds or SHAPES[name].seconds) < RETENTION_RUN_SECONDS_MIN:
                parser.error(f"{name} needs at least {RETENTION_RUN_SECONDS_MIN} seconds")
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        def cost(shape: Shape) -> float:
            return float(self.load(kafka, shape, {}, WARM_UP_RUN_SECONDS)["cpu_seconds_per_gigabyte"])

        return {"omb-100": partial(cost, SHAPES["omb-100"])}

    def local_servers(self) -> list[str]:
        names = self.options.server or ["millrace", "kafka"]
        if not self.options.server and len(self.server_cores) < self.options.replicas:
            report.progress("leaving out Kafka, which needs a core for each broker; --replicas 1 includes it")
            names = ["millrace"]
        return [*names, "baseline"] if self.options.baseline else names

    def run(self) -> None:
        names = unique(self.options.bootstrap or self.local_servers())
        # Kafka warms up first, so that its warm-up does not split a round.
        if not self.options.bootstrap and any(map(is_kafka, names)):
            self.lab.server("kafka", self.options.replicas)
        measure = self.measure_external if self.options.bootstrap else self.measure_local
        for shape in unique(self.options.only or DEFAULT_SHAPES):
            for number, name in interleaved(names, self.options.rounds):
                try:
                    run = measure(name, SHAPES[shape])
                except Exception as error:
                    run = {"error": str(error) or repr(error)}
                    if not self.options.bootstrap:
                        self.lab.stop(name, error)
                self.record(shape, name, number, run, COLUMNS)

    def measure_local(self, name: str, shape: Shape) -> Run:
        server = self.lab.server(name, self.options.replicas)
        # What Kafka has left in the page cache would be written during this run.
        os.sync()
        return self.load(server, shape, SERVERS[name].configs, self.options.seconds or shape.seconds)

    def measure_external(self, bootstrap: str, shape: Shape) -> Run:
        server = External(bootstrap, self.options.ca, self.options.user)
        with host.on_cores(host.CORES):
            run = self.load(server, shape, {}, self.options.seconds or shape.seconds)
        unknown = ("server_", "broker_", "device_", "cpu_")
        return {key: value for key, value in run.items() if not key.startswith(unknown)}

    def load(self, server: Server, shape: Shape, configs: dict[str, str], seconds: int) -> Run:
        name = f"millrace-bench-{secrets.token_hex(4)}"
        if shape.retention:
            configs = configs | {"retention.ms": str(seconds * 1000 // 4), "segment.ms": str(seconds * 1000 // 10)}
        flags: franz.Flags = {
            "mode": "end-to-end",
            "connections": shape.producers,
            "consumers": shape.consumers,
            "keyed": shape.keyed,
            "group": name,
            "record_bytes": RECORD_BYTES,
            "batch_bytes": BATCH_BYTES,
            "linger_ms": 1,
            "rate": (self.options.megabytes_per_second or shape.megabytes_per_second) * 1_000_000 // RECORD_BYTES,
            "report_every": f"{math.ceil(seconds / INTERVALS)}s",
            "backlog_at": f"{seconds / 2 if shape.backlog else 0}s",
            "ca": self.options.ca or "",
            "user": self.options.user or "",
        }
        try:
            server.use_topic(shape.partitions, self.options.replicas, configs, name)
            run = franz.measure(server, flags, seconds, self.options.lead_in_seconds)
        finally:
            server.drop_topic()
        run["client_cores"] = run["client_cpu_seconds"] / run["seconds"]
        if p99s := [interval["p99_ms"] for interval in run.get("intervals", [])]:
            run["worst_interval_ratio"] = max(p99s) / statistics.median(p99s)
        if error := error_of(run, shape):
            run["error"] = error
        return run

    def save(self) -> None:
        super().save()
        titles = {name: shape.title for name, shape in SHAPES.items()}
        (self.options.out / "published.svg").write_text(latency_chart.draw(self.runs, titles))

    def tables(self) -> str:
        rows = [
            [shape, server, *report.medians(runs, COLUMNS), str(sum("error" in run for run in runs))]
            for shape, by_server in self.runs.items()
            for server, runs in by_server.items()
        ]
        return report.table(["Shape", "Server", *COLUMNS, "Failed runs"], rows)
