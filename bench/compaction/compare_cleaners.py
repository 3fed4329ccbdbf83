"""Measures log compaction, for Millrace and Apache Kafka in interleaved runs (`scripts/bench --compaction`).

Each run loads one partition under cleanup.policy=delete, changes the policy to compact, and watches the broker until every key is left
once. Kafka reads the log from the page cache, and Millrace from the disk."""

import argparse
import contextlib
import json
import os
import signal
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import cleaners
import servers
from cleaners import Broker, Progress
from cluster import wait_until
from dirty_log import Workload
from generator import RECORD_BYTES, Generator, Report
from keyed_log import KeyedLog
from lines import Line

SERVERS = ["millrace", "kafka"]
BENCHMARKS = ["large-records", "small-records", "more-keys", "latency"]
LARGE_RECORD_BYTES, SMALL_RECORD_BYTES = 1000, 100
KEYS_FACTOR = 10
# The topic of the producers whose latency is measured.
PRODUCERS_LINE = Line("latency", partitions=8, brokers=1, replicas=1, limited=False, peak=False)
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

Run = dict[str, Any]
# The runs of each table row, by its labels.
Rows = dict[tuple[str, str], list[Run]]


def at_least(minimum: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not text.isdecimal() or int(text) < minimum:
            raise argparse.ArgumentTypeError(f"expected an integer of at least {minimum}, not '{text}'")
        return int(text)

    return parse


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench --compaction", description=__doc__)
    add, positive = parser.add_argument, at_least(1)
    add("--only", action="append", choices=BENCHMARKS, help="run only this benchmark; may be repeated")
    add("--server", action="append", choices=SERVERS, help="measure only this server; may be repeated")
    add("--rounds", type=positive, default=3, metavar="N", help="runs for each server (default: %(default)s)")
    add("--megabytes", type=at_least(WARM_UP_DIVISOR), default=2000, metavar="N", help="keys and values in the log (default: %(default)s)")
    add("--keys", type=at_least(WARM_UP_DIVISOR), default=1_000_000, metavar="N", help="distinct keys (default: %(default)s)")
    add("--idle-seconds", type=positive, default=5, metavar="N", help="time to measure latency without cleaning (default: %(default)s)")
    add("--warm-up-seconds", type=positive, default=30, metavar="N", help="work for Kafka before its first run (default: %(default)s)")
    add("--megabytes-per-second", type=positive, default=10, metavar="N", help="the producers' fixed rate (default: %(default)s)")
    add("--port", type=positive, metavar="P", help="use ports from P to P+3000 (default: free ports)")
    add(
        "--out", type=Path, default=Path(__file__).absolute().parents[2] / "bench-results", metavar="DIR", help="where compaction.json goes"
    )
    options = parser.parse_args()
    options.only, options.server = list(dict.fromkeys(options.only or BENCHMARKS)), list(dict.fromkeys(options.server or SERVERS))
    if options.only == ["more-keys"] and options.server == ["kafka"]:
        parser.error("more-keys measures only Millrace")
    for name in options.only:
        if (workload := workload_of(name, options)).records <= workload.keys:
            parser.error(f"{name} needs more records than its {workload.keys} keys; raise --megabytes or lower --keys")
    return options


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
        cpu_before = broker.cpu_seconds()
        run = finish_cleaning(broker, workload, start_cleaning(broker, log))
        run |= {"cpu_seconds": broker.cpu_seconds() - cpu_before, "peak_memory_megabytes": broker.peak_memory_bytes() / 1e6}
        check_survivors(broker, workload)
    return run


def measure_latency(broker: Broker, workload: Workload, generator: Generator, idle_seconds: int) -> Run:
    """The length of the cleaning is not known beforehand, so both phases consist of runs of one second."""

    def produce() -> Report:
        report = generator.run(broker.bootstrap, [broker.pid], 1, peak=False)
        if report["error"]:
            raise RuntimeError(f"the producers failed: {report['error']}")
        return report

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
        run[f"{phase}_p99_ms_by_second"] = [report["latency_ms"]["p99"] for report in reports]
    return run | {"p99_ratio": run["cleaning_p99_ms"] / run["idle_p99_ms"]}


def quantile_ms(reports: list[Report], quantile: float) -> float:
    """Of all their records together. Each record counts with the next point of its report's latency curve."""
    weighted = []
    for report in reports:
        curve = report["latency_curve_ms"]
        weighted += [(ms, (upper - lower) * report["records"]) for (lower, _), (upper, ms) in zip(curve, curve[1:], strict=False)]
    remaining = quantile * sum(records for _, records in weighted)
    for ms, records in sorted(weighted):
        remaining -= records
        if remaining <= 0:
            return ms
    return max(weighted)[0]


class Benchmark:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        program = Path(os.environ["MILLRACE_BIN"]) / "millrace-bench"
        self.generator = Generator(program, options.megabytes_per_second * 1_000_000 // RECORD_BYTES)
        # By benchmark and server.
        self.runs: dict[str, dict[str, list[Run]]] = {}

    def run(self) -> None:
        with contextlib.ExitStack() as stack:
            kafka = None
            if "kafka" in self.options.server and self.options.only != ["more-keys"]:
                kafka = cleaners.Kafka(stack, self.options.port)
                self.warm_up(kafka)
            for name in self.options.only:
                chosen = [server for server in self.options.server if (name, server) != ("more-keys", "kafka")]
                for number in range(self.options.rounds):
                    for server in reversed(chosen) if number % 2 else chosen:
                        run = self.measure(name, kafka) if kafka and server == "kafka" else self.measure_millrace(name)
                        self.runs.setdefault(name, {}).setdefault(server, []).append(run)
                        print(f"round {number + 1}, {name}, {server}: {run}", file=sys.stderr, flush=True)

    def warm_up(self, kafka: cleaners.Kafka) -> None:
        """Runs every code path that is measured later, so that the JVM has compiled it."""
        print(f"warming up Kafka for {self.options.warm_up_seconds} s", file=sys.stderr, flush=True)
        if "latency" in self.options.only:
            servers.create_topic(kafka.bootstrap, PRODUCERS_LINE, {}, self.generator)
        deadline = time.monotonic() + self.options.warm_up_seconds
        while True:
            for name in (name for name in self.options.only if name != "more-keys"):
                full = workload_of(name, self.options)
                workload = Workload(full.megabytes // WARM_UP_DIVISOR, full.record_bytes, full.keys // WARM_UP_DIVISOR // 2 + 1)
                self.measure(name, kafka, workload)
            if time.monotonic() > deadline:
                return

    def measure_millrace(self, name: str) -> Run:
        with cleaners.millrace(self.options.port) as broker:
            if name == "latency":
                servers.create_topic(broker.bootstrap, PRODUCERS_LINE, {}, self.generator)
            return self.measure(name, broker)

    def measure(self, name: str, broker: Broker, workload: Workload | None = None) -> Run:
        workload = workload or workload_of(name, self.options)
        if name == "latency":
            return measure_latency(broker, workload, self.generator, self.options.idle_seconds)
        return measure_cleaning(broker, workload)

    def print_tables(self) -> None:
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
        for columns, rows in ((CLEANING_COLUMNS, cleaning), (PASS_COLUMNS, passes), (LATENCY_COLUMNS, latency)):
            if rows:
                print(f"\n| Benchmark | Server | {' | '.join(columns)} |\n{'|---' * (len(columns) + 2)}|")
            for labels, runs in rows.items():
                medians = (statistics.median(run[key] for run in runs) for key in columns.values())
                cells = [f"{value:,.{0 if value >= 100 else 2}f}" for value in medians]
                print(f"| {' | '.join([*labels, *cells])} |")


def main() -> None:
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    # Exit through the `finally` blocks, which stop the servers.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("terminated"))
    benchmark = Benchmark(options)
    try:
        benchmark.run()
    finally:
        (options.out / "compaction.json").write_text(json.dumps(benchmark.runs, indent=1))
        benchmark.print_tables()


if __name__ == "__main__":
    main()
