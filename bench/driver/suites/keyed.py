"""`scripts/bench --keyed`."""

import argparse
import contextlib
import os
from functools import partial

from driver import disk, report, workloads
from driver.clients import generator
from driver.lab import SERVERS, supports
from driver.options import Parser, unique
from driver.rounds import Run
from driver.servers import Kafka, Server
from driver.suites.base import Suite
from driver.warm_up import Loads
from driver.workloads import Workload

DEFAULT_SERVERS = ["millrace", "millrace-cached", "kafka", "kafka-flushed"]
WARM_UP_PARTITIONS, WARM_UP_RUN_SECONDS = 100, 3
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


class Keyed(Suite):
    """Measures keyed producers over many partitions, for Millrace and Apache Kafka in interleaved runs.

    Four idempotent producers send 1,000-byte records to random partitions with acks=all and a linger of 5 ms. Beside throughput, latency
    and CPU, each run counts the writes to the device of the temporary directory, so nothing else should use that device."""

    name = "keyed"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        meaning = f"{workloads.GRAMMAR}; may be repeated"
        parser.add_argument("--only", action="append", type=workloads.parse_keyed, metavar="LINE", help=meaning)
        parser.servers([*DEFAULT_SERVERS, "millrace-epoll"])
        parser.baseline()
        parser.rounds(3, warm_up_seconds=60)
        parser.number("--seconds", 10, "duration of a run")
        parser.number("--lead-in-seconds", 2, "unmeasured load before each run")
        parser.number("--megabytes-per-second", 10, "the fixed rate")
        options = parser.parse_args(arguments)
        options.only = unique(options.only or workloads.KEYED_DEFAULTS)
        options.server = unique(options.server or DEFAULT_SERVERS) + (["baseline"] if options.baseline else [])
        if obstacle := disk.obstacle(any(workload.limited for workload in options.only)):
            parser.error(obstacle)
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        def load(name: str, peak: bool) -> float:
            kafka.use_topic(WARM_UP_PARTITIONS, kafka.brokers, SERVERS[name].configs)
            run = self.produce(kafka, workloads.keyed(WARM_UP_PARTITIONS, peak=peak), WARM_UP_RUN_SECONDS)
            return float(run.get("server_cpu_seconds_per_gigabyte") or "inf")

        names = [name for name in ("kafka", "kafka-flushed") if name in self.options.server]
        return {f"{name}, {'peak' if peak else 'fixed rate'}": partial(load, name, peak) for name in names for peak in (False, True)}

    def run(self) -> None:
        for workload in sorted(self.options.only, key=lambda workload: workload.brokers):
            names = [name for name in self.options.server if supports(name, workload)]
            if names != self.options.server:
                report.progress(f"{workload.name}: skipping kafka, because cgroup v1 does not limit the write-back of the page cache")
            self.compare(workload.name, names, COLUMNS, partial(self.measure, workload), workload.brokers)
            for server in self.lab.servers():
                server.drop_topic()

    def produce(self, server: Server, workload: Workload, seconds: int) -> Run:
        rate = self.options.megabytes_per_second if workload.rate else None
        return generator.produce(server.bootstrap, server.topic_name, server.pids, seconds, rate, workload.keyed)

    def measure(self, workload: Workload, name: str) -> Run:
        def totals() -> tuple[disk.Writes, float]:
            # Buffered writes count too.
            os.sync()
            return disk.writes(), server.metrics("millrace_journal_used_bytes")[0]

        with self.lab.single_run(name):
            server = self.lab.with_topic(name, workload)
            with disk.limited(server.broker_pids) if workload.limited else contextlib.nullcontext():
                self.produce(server, workload, self.options.lead_in_seconds)
                before, journal_before = totals()
                run = self.produce(server, workload, self.options.seconds)
                if not run["bytes"]:
                    return run
                after, journal_after = totals()
        run.update({f"{quantile}_ms": value for quantile, value in run["latency_ms"].items()})
        run["device_writes"], run["device_bytes"] = after.operations - before.operations, after.bytes - before.bytes
        run["device_writes_per_second"] = run["device_writes"] / run["seconds"]
        # What the journal has gained must still be written to segments. Leaving it out would flatter short runs. The journal's
        # padding is not written again, so no more counts than the replicas stored.
        run["journal_growth_bytes"] = journal_after - journal_before
        deferred_bytes = max(0, min(run["journal_growth_bytes"], run["bytes"] * workload.replicas))
        run["write_amplification"] = (run["device_bytes"] + deferred_bytes) / run["bytes"]
        return run

    def failures(self) -> list[str]:
        return [error for error in super().failures() if OVERLOAD not in error]

    def tables(self) -> str:
        rows = (
            [line, server, *report.medians(runs, COLUMNS), notes(runs)]
            for line, by_server in self.runs.items()
            for server, runs in by_server.items()
        )
        return report.table(["Benchmark", "Server", *COLUMNS, "Notes"], rows)


def notes(runs: list[Run]) -> str:
    found = {run["error"] for run in runs if run["error"]}
    if any((run.get("client_cores_busy") or 0) >= 0.95 for run in runs):
        found.add("the client's core was saturated")
    return "; ".join(sorted(found))
