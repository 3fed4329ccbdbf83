"""`scripts/bench --compaction`."""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from cluster import wait_until
from keyed_log import KeyedLog

from driver import host, report
from driver.clients import generator
from driver.options import Parser, unique
from driver.rounds import Run
from driver.servers import Kafka, Server
from driver.suites import cleaners
from driver.suites.base import Suite
from driver.suites.cleaners import Broker, Progress
from driver.suites.dirty_log import Workload
from driver.warm_up import Loads

SERVERS = ["millrace", "kafka"]
BENCHMARKS = ["large-records", "small-records", "more-keys", "latency"]
LARGE_RECORD_BYTES, SMALL_RECORD_BYTES = 1000, 100
KEYS_FACTOR = 10
# Of the topic of the producers whose latency is measured.
PRODUCERS_PARTITIONS = 8
# Kafka warms up on this share of the data and the keys.
WARM_UP_DIVISOR = 8
STARTED_BYTES = 512 << 10
CLEANING_SECONDS_MAX = 1800
CLEANING_COLUMNS = {"Seconds": "seconds", "CPU seconds": "cpu_seconds", "Peak memory MB": "peak_memory_megabytes"}
LATENCY_COLUMNS = {
    "p99 ms, idle cleaner": "idle_p99_ms",
    "p99 ms, cleaning": "cleaning_p99_ms",
    "Ratio": "p99_ratio",
    "p99.9 ms, idle cleaner": "idle_p999_ms",
    "p99.9 ms, cleaning": "cleaning_p999_ms",
    "Seconds to clean": "seconds",
}
PASS_COLUMNS = {"Seconds": "seconds", "Read GB": "read_gigabytes", "Written GB": "written_gigabytes", "Seconds/GB": "seconds_per_gigabyte"}

# The runs of each table row, by its labels.
Rows = dict[tuple[str, str], list[Run]]


def workload_of(name: str, options: argparse.Namespace) -> Workload:
    record_bytes = LARGE_RECORD_BYTES if name in ("large-records", "latency") else SMALL_RECORD_BYTES
    return Workload(options.megabytes, record_bytes, options.keys * (KEYS_FACTOR if name == "more-keys" else 1))


def start_cleaning(broker: Broker, log: KeyedLog) -> float:
    """Returns when the cleaner has begun, with the time of that. The wait for its backoff is not part of a run."""
    before, began_at = broker.activity_bytes(), time.time()
    log.configure(cleanup_policy="compact")

    def has_begun() -> bool:
        nonlocal began_at
        now = time.time()
        if broker.activity_bytes() > before + STARTED_BYTES:
            return True
        began_at = now
        return False

    wait_until(has_begun, "the cleaner to begin", every=0.005)
    return began_at


def finish_cleaning(broker: Broker, workload: Workload, began_at: float) -> Run:
    """Returns when the replaced segments are deleted. The time ends with the last pass."""
    marks = [Progress(began_at, is_done=False)]

    def is_done() -> bool:
        progress = broker.progress(workload)
        if progress and progress[1:] != marks[-1][1:]:
            marks.append(progress)
        return marks[-1].is_done and not broker.has_replaced_segments()

    wait_until(is_done, "the cleaner to finish", CLEANING_SECONDS_MAX, every=0.25)
    passes = []
    for before, after in zip(marks, marks[1:], strict=False):
        if after.read_bytes:
            seconds = after.ended_at - before.ended_at
            read, written = (after.read_bytes - before.read_bytes) / 1e9, (after.written_bytes - before.written_bytes) / 1e9
            passes.append(dict(zip(PASS_COLUMNS.values(), (seconds, read, written, seconds / (read + written)), strict=True)))
    return {"seconds": marks[-1].ended_at - began_at, "passes": passes}


def check_survivors(broker: Broker, workload: Workload) -> None:
    """Both brokers must have done the same work. The record in the active segment may not be in its file yet."""
    if (count := broker.stored_records()) not in (workload.keys, workload.keys + 1):
        raise RuntimeError(f"{count} records are left of {workload.keys} keys")


def measure_cleaning(broker: Broker, workload: Workload) -> Run:
    with broker.dirty_log(workload) as log:
        broker.reset_peak_memory()
        cpu_before = host.cpu_seconds([broker.pid])
        run = finish_cleaning(broker, workload, start_cleaning(broker, log))
        run |= {"cpu_seconds": host.cpu_seconds([broker.pid]) - cpu_before, "peak_memory_megabytes": broker.peak_memory_bytes() / 1e6}
        check_survivors(broker, workload)
    return run


def measure_latency(broker: Broker, workload: Workload, megabytes_per_second: int, idle_seconds: int) -> Run:
    """The length of the cleaning is not known beforehand, so both phases consist of runs of one second."""

    def produce() -> Run:
        run = generator.produce(broker.server.bootstrap, broker.server.topic_name, [broker.pid], 1, megabytes_per_second)
        if run["error"]:
            raise RuntimeError(f"the producers failed: {run['error']}")
        return run

    broker.server.use_topic(PRODUCERS_PARTITIONS, 1, {})
    with broker.dirty_log(workload) as log, ThreadPoolExecutor(1) as watcher:
        produce()
        phases = {"idle": [produce() for _ in range(idle_seconds)], "cleaning": []}
        cleaning = watcher.submit(finish_cleaning, broker, workload, start_cleaning(broker, log))
        while not (phases["cleaning"] and cleaning.done()):
            phases["cleaning"].append(produce())
        run = cleaning.result()
        check_survivors(broker, workload)
    for phase, reports in phases.items():
        run |= {f"{phase}_p99_ms": quantile_ms(reports, 0.99), f"{phase}_p999_ms": quantile_ms(reports, 0.999)}
        run[f"{phase}_p99_ms_by_second"] = [second["latency_ms"]["p99"] for second in reports]
    return run | {"p99_ratio": run["cleaning_p99_ms"] / run["idle_p99_ms"]}


def quantile_ms(reports: list[Run], quantile: float) -> float:
    """Of all their records together. Each record counts with the next point of its report's latency curve."""
    weighted = []
    for second in reports:
        curve = second["latency_curve_ms"]
        weighted += [(ms, (upper - lower) * second["records"]) for (lower, _), (upper, ms) in zip(curve, curve[1:], strict=False)]
    remaining = quantile * sum(records for _, records in weighted)
    for ms, records in sorted(weighted):
        remaining -= records
        if remaining <= 0:
            return ms
    return max(weighted)[0]


class Compaction(Suite):
    """Measures log compaction, for Millrace and Apache Kafka in interleaved runs.

    Each run loads one partition under cleanup.policy=delete, changes the policy to compact, and watches the broker until every key is
    left once. Kafka reads the log from the page cache, and Millrace from the disk."""

    name = "compaction"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(BENCHMARKS, "benchmark")
        parser.servers(SERVERS)
        parser.rounds(3, warm_up_seconds=30)
        parser.number("--megabytes", 2000, "keys and values in the log", WARM_UP_DIVISOR)
        parser.number("--keys", 1_000_000, "distinct keys", WARM_UP_DIVISOR)
        parser.number("--idle-seconds", 5, "time to measure latency without cleaning")
        parser.number("--megabytes-per-second", 10, "the producers' fixed rate")
        options = parser.parse_args(arguments)
        options.only, options.server = unique(options.only or BENCHMARKS), unique(options.server or SERVERS)
        if options.only == ["more-keys"] and options.server == ["kafka"]:
            parser.error("more-keys measures only Millrace")
        for name in options.only:
            if (workload := workload_of(name, options)).records <= workload.keys:
                parser.error(f"{name} needs more records than its {workload.keys} keys; raise --megabytes or lower --keys")
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        def load(benchmark: str) -> float:
            full, window = workload_of(benchmark, self.options), kafka.window()
            part = Workload(full.megabytes // WARM_UP_DIVISOR, full.record_bytes, full.keys // WARM_UP_DIVISOR // 2 + 1)
            self.clean(benchmark, kafka, part)
            return float(window.close()["server_cpu_seconds"])

        return {benchmark: partial(load, benchmark) for benchmark in self.options.only if benchmark != "more-keys"}

    def run(self) -> None:
        for benchmark in self.options.only:
            names = [name for name in self.options.server if (benchmark, name) != ("more-keys", "kafka")]
            self.compare(benchmark, names, CLEANING_COLUMNS | LATENCY_COLUMNS, partial(self.measure, benchmark))

    def measure(self, benchmark: str, name: str) -> Run:
        with self.lab.single_run(name):
            return self.clean(benchmark, self.lab.server(name), workload_of(benchmark, self.options))

    def clean(self, benchmark: str, server: Server, workload: Workload) -> Run:
        broker = cleaners.observe(server)
        if benchmark == "latency":
            return measure_latency(broker, workload, self.options.megabytes_per_second, self.options.idle_seconds)
        return measure_cleaning(broker, workload)

    def tables(self) -> str:
        cleaning: Rows = {}
        latency: Rows = {}
        passes: Rows = {}
        for name, by_server in self.runs.items():
            title = f"{name}: {workload_of(name, self.options)}"
            for server, runs in by_server.items():
                (latency if name == "latency" else cleaning)[title, server] = runs
                if name != "latency":
                    for number, same_pass in enumerate(zip(*(run["passes"] for run in runs), strict=False), 1):
                        passes[title, f"{server}, pass {number}"] = list(same_pass)
        return "\n\n".join(
            report.table(["Benchmark", "Server", *columns], ([*labels, *report.medians(runs, columns)] for labels, runs in rows.items()))
            for columns, rows in ((CLEANING_COLUMNS, cleaning), (PASS_COLUMNS, passes), (LATENCY_COLUMNS, latency))
            if rows
        )
