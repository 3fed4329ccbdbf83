"""Measures keyed producers over many partitions, for Millrace and Apache Kafka in interleaved runs (`scripts/bench --keyed`).

Four idempotent producers send 1,000-byte records to random partitions with acks=all and a linger of 5 ms. Beside throughput, latency and
CPU, each run counts the writes to the device of the temporary directory, so nothing else should use that device."""

import argparse
import contextlib
import itertools
import json
import math
import os
import signal
import statistics
import sys
from pathlib import Path
from typing import Any

import disk
import lines
import servers
from generator import RECORD_BYTES, Generator, Report
from lines import Line

SERVERS = ["millrace", "millrace-cached", "kafka", "kafka-flushed"]
WARM_UP_PARTITIONS = 100
# A server that falls behind the fixed rate is a result, and not a failure of the benchmark.
OVERLOAD = "the broker cannot keep up"
COLUMNS = {
    "MB/s": "megabytes_per_second",
    "p50 ms": "p50_ms",
    "p99 ms": "p99_ms",
    "p99.9 ms": "p999_ms",
    "CPU s/GB": "server_cpu_seconds_per_gigabyte",
    "Device writes/s": "device_writes_per_second",
    "Write amplification": "write_amplification",
}


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"expected a positive integer, not '{text}'")
    return int(text)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench --keyed", description=__doc__)
    add = parser.add_argument
    add("--keyed", action="store_true", help=argparse.SUPPRESS)
    add("--only", action="append", type=lines.parse, metavar="LINE", help=f"{lines.GRAMMAR}; may be repeated")
    add("--server", action="append", choices=[*SERVERS, "millrace-epoll"], help="measure only this server; may be repeated")
    add("--baseline", type=Path, metavar="DIR", help="also measure the Millrace programs in this directory, flushed")
    add("--rounds", type=positive, default=3, metavar="N", help="runs for each server (default: %(default)s)")
    add("--seconds", type=positive, default=10, metavar="N", help="duration of a run (default: %(default)s)")
    add("--lead-in-seconds", type=positive, default=2, metavar="N", help="unmeasured load before each run (default: %(default)s)")
    add("--warm-up-seconds", type=positive, default=60, metavar="N", help="load on Kafka before its first run (default: %(default)s)")
    add("--megabytes-per-second", type=positive, default=10, metavar="N", help="the fixed rate (default: %(default)s)")
    add("--port", type=positive, metavar="P", help="use ports from P to P+3000 (default: free ports)")
    add("--out", type=Path, default=Path(__file__).absolute().parents[2] / "bench-results", metavar="DIR", help="where keyed.json goes")
    options = parser.parse_args()
    options.only = list(dict.fromkeys(options.only or map(lines.parse, lines.DEFAULT_NAMES)))
    options.server = list(dict.fromkeys(options.server or SERVERS)) + (["baseline"] if options.baseline else [])
    if options.baseline and not (options.baseline / "millrace-broker").is_file():
        parser.error(f"--baseline: {options.baseline} has no millrace-broker")
    if not disk.statistics_file().exists():
        parser.error("the temporary directory is not on a block device; set TMPDIR")
    if any(line.limited for line in options.only):
        try:
            with disk.limited([]):
                pass
        except OSError as error:
            parser.error(f"cannot limit the disk with a cgroup: {error}; run as root, or choose other benchmarks with --only")
    return options


class Benchmark:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.programs = Path(os.environ["MILLRACE_BIN"])
        self.generator = Generator(self.programs / "millrace-bench", options.megabytes_per_second * 1_000_000 // RECORD_BYTES)
        # By line and server.
        self.runs: dict[str, dict[str, list[Report]]] = {}

    def servers_of(self, line: Line) -> list[str]:
        """Kafka at its defaults would not feel a limit that leaves the page cache alone."""
        escapes = line.limited and not disk.limits_page_cache()
        return [name for name in self.options.server if not (escapes and name == "kafka")]

    def measure_lines(self, brokers: int, chosen: list[Line]) -> None:
        with contextlib.ExitStack() as stack:
            kafka = None
            for line in chosen:
                names = self.servers_of(line)
                if names != self.options.server:
                    progress(f"{line.name}: skipping kafka, because cgroup v1 does not limit the write-back of the page cache")
                if not any(name.startswith("kafka") for name in names):
                    self.measure_line(line, None)
                    continue
                if kafka is None:
                    kafka = servers.Kafka(stack, self.options.port, brokers)
                    self.warm_up(kafka, brokers)
                with kafka.topic(line, self.generator):
                    self.measure_line(line, kafka)

    def warm_up(self, kafka: servers.Kafka, brokers: int) -> None:
        """Runs every code path that is measured later, so that the JVM has compiled it."""
        progress(f"warming up Kafka for {self.options.warm_up_seconds} s")
        phases = list(itertools.product((False, True), repeat=2))
        seconds = math.ceil(self.options.warm_up_seconds / len(phases))
        with kafka.topic(Line("warm-up", WARM_UP_PARTITIONS, brokers, brokers, limited=False, peak=False), self.generator):
            for flush, peak in phases:
                kafka.set_flush(flush)
                if error := self.generator.run(kafka.target.bootstrap, kafka.target.pids, seconds, peak)["error"]:
                    progress(f"a warm-up run ended early: {error}")

    def measure_line(self, line: Line, kafka: servers.Kafka | None) -> None:
        names = self.servers_of(line)
        runs = self.runs[line.name] = {name: [] for name in names}
        for number in range(self.options.rounds):
            for name in reversed(names) if number % 2 else names:
                with self.serve(name, line, kafka) as target:
                    runs[name].append(self.measure_run(line, target))
                progress(f"round {number + 1}: {table_row(line.name, name, runs[name][-1:])}")

    def serve(self, name: str, line: Line, kafka: servers.Kafka | None) -> contextlib.AbstractContextManager[servers.Target]:
        if kafka and name.startswith("kafka"):
            kafka.set_flush(name == "kafka-flushed")
            return contextlib.nullcontext(kafka.target)
        programs = self.options.baseline.absolute() if name == "baseline" else self.programs
        configs = {"write.caching": "true"} if name == "millrace-cached" else {}
        os.environ["MILLRACE_IO"] = "epoll" if name == "millrace-epoll" else "uring"
        return servers.millrace(programs, self.options.port, line, configs, self.generator)

    def measure_run(self, line: Line, target: servers.Target) -> Report:
        with disk.limited(target.broker_pids) if line.limited else contextlib.nullcontext():
            self.generator.run(target.bootstrap, target.pids, self.options.lead_in_seconds, line.peak, line.bulk)
            before, journal_before = disk.writes(), target.journal_bytes()
            run = self.generator.run(target.bootstrap, target.pids, self.options.seconds, line.peak, line.bulk)
            if not run["bytes"]:
                return run
            after, journal_after = disk.writes(), target.journal_bytes()
        run.update({f"{quantile}_ms": value for quantile, value in run["latency_ms"].items()})
        run["device_writes"], run["device_bytes"] = after.operations - before.operations, after.bytes - before.bytes
        run["device_writes_per_second"] = run["device_writes"] / run["seconds"]
        # What the journal has gained must still be written to segments. Leaving it out would flatter short runs. The journal's
        # padding is not written again, so no more counts than the replicas stored.
        run["journal_growth_bytes"] = journal_after - journal_before
        deferred_bytes = max(0, min(run["journal_growth_bytes"], run["bytes"] * line.replicas))
        run["write_amplification"] = (run["device_bytes"] + deferred_bytes) / run["bytes"]
        return run


def table_row(line: str, server: str, runs: list[Report]) -> str:
    cells = []
    for key in COLUMNS.values():
        values: list[Any] = [run[key] for run in runs if run.get(key) is not None]
        median = statistics.median(values) if values else None
        cells.append("" if median is None else f"{median:,.{0 if median >= 100 else 1}f}")
    notes = {run["error"] for run in runs if run["error"]}
    if any((run.get("client_cores_busy") or 0) >= 0.95 for run in runs):
        notes.add("the client's core was saturated")
    return f"| {line} | {server} | {' | '.join(cells)} | {'; '.join(sorted(notes))} |"


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def main() -> None:
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    # Exit through the `finally` blocks, which stop the servers and remove the cgroup.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("terminated"))
    benchmark = Benchmark(options)
    try:
        for brokers in sorted({line.brokers for line in options.only}):
            benchmark.measure_lines(brokers, [line for line in options.only if line.brokers == brokers])
    finally:
        (options.out / "keyed.json").write_text(json.dumps(benchmark.runs, indent=1))
        print(f"| Benchmark | Server | {' | '.join(COLUMNS)} | Notes |\n{'|---' * (len(COLUMNS) + 3)}|")
        for line, by_server in benchmark.runs.items():
            for server, runs in by_server.items():
                print(table_row(line, server, runs))
    errors = [run["error"] for by_server in benchmark.runs.values() for runs in by_server.values() for run in runs if run["error"]]
    if failures := [error for error in errors if OVERLOAD not in error]:
        sys.exit(f"{len(failures)} runs failed, the first with: {failures[0]}")


if __name__ == "__main__":
    main()
