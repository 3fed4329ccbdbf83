"""`scripts/bench --against-kafka`."""

import argparse
import functools
import os
import statistics
from functools import partial

import real

from driver import host, report, workloads
from driver.clients import generator, stock
from driver.options import Parser
from driver.rounds import Run, interleaved, median
from driver.servers import Kafka, Server
from driver.suites.base import Suite
from driver.warm_up import Loads
from driver.workloads import RECORD_BYTES

# The name of each server in the results.
TITLES = {
    "kafka": f"Kafka {real.VERSION}",
    "kafka-flushed": f"Kafka {real.VERSION}, `flush.messages=1`",
    "millrace": "Millrace, flushed",
    "millrace-cached": "Millrace, `write.caching`",
}
CLIENTS = ["java", "librdkafka", "millrace-bench"]
EIGHT_PARTITIONS = workloads.bulk(8)
WARM_UP_MEGABYTES = 200
# Shares of the most that Kafka takes from the same client.
LOADS = (0.3, 0.7)
COLUMNS = {"MB/s": "mb_per_second", "CPU s/GB": "cpu_seconds_per_gb"}

Client = stock.Java | stock.Librdkafka


class AgainstKafka(Suite):
    """Compares Millrace with Apache Kafka in interleaved runs, using stock clients at their defaults.

    Servers run on one core and clients on another. Each server is measured twice. Millrace at its defaults and Kafka with
    flush.messages=1 acknowledge after the flush. Kafka at its defaults and Millrace with write.caching acknowledge from memory that
    survives a crash of the broker process."""

    name = "against-kafka"
    server_cores = host.CORES[:1]

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(CLIENTS, "client")
        parser.rounds(5, warm_up_seconds=60)
        parser.number("--megabytes", 1000, "megabytes per run at maximum throughput")
        parser.number("--seconds", 10, "seconds per run at a fixed rate")
        options = parser.parse_args(arguments)
        options.only = options.only or CLIENTS
        if len(host.CORES) < 2:
            parser.error("needs two cores")
        return options

    @functools.cached_property
    def java(self) -> stock.Java:
        return stock.Java(self.lab.stack)

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        """They also warm up the Java client."""
        records = min(self.options.megabytes, WARM_UP_MEGABYTES) * 1_000_000 // RECORD_BYTES

        def load(configs: dict[str, str]) -> float:
            kafka.use_topic(EIGHT_PARTITIONS.partitions, 1, configs)
            return sum(run["cpu_seconds_per_gb"] for run in produce_and_consume(self.java, kafka, records))

        return {"kafka": partial(load, {}), "kafka-flushed": partial(load, {"flush.messages": "1"})}

    def run(self) -> None:
        if "java" in self.options.only:
            self.measure_client(self.java)
        if "librdkafka" in self.options.only:
            self.measure_client(stock.Librdkafka())
        if "millrace-bench" in self.options.only:
            for what, (partitions, arguments) in workloads.GENERATED.items():
                for number, name in interleaved(list(TITLES), self.options.rounds):
                    self.record(what, TITLES[name], number, self.generate(name, partitions, arguments), COLUMNS)

    def measure_client(self, client: Client) -> None:
        records, peak = self.options.megabytes * 1_000_000 // RECORD_BYTES, f"{client.name}, peak produce"
        for number, name in interleaved(list(TITLES), self.options.rounds):
            produced, consumed = produce_and_consume(client, self.lab.with_topic(name, EIGHT_PARTITIONS), records)
            self.record(peak, TITLES[name], number, produced, COLUMNS)
            self.record(f"{client.name}, consume", TITLES[name], number, consumed, COLUMNS)
        most = (median(self.runs[peak][TITLES["kafka"]], "mb_per_second") or 0) * 1e6 / RECORD_BYTES
        for load in LOADS:
            rate = int(most * load)
            records = rate * self.options.seconds
            for number, name in interleaved(list(TITLES), self.options.rounds):
                server = self.lab.with_topic(name, EIGHT_PARTITIONS)
                run = stock.measure(server, records, partial(client.produce, server, records, rate))
                server.drop_topic()
                self.record(f"{client.name}, at {load:.0%} of Kafka's peak", TITLES[name], number, with_own_fields(run), COLUMNS)

    def generate(self, name: str, partitions: int, arguments: str) -> Run:
        """An unmeasured run comes first, because Kafka's warm-up has none of these loads."""
        server = self.lab.with_topic(name, workloads.bulk(partitions))
        for _ in range(2):
            os.sync()
            run = generator.run(server.bootstrap, server.topic_name, server.pids, *arguments.split(), "--seconds", self.options.seconds)
            if run["error"]:
                raise RuntimeError(f"millrace-bench failed against {name}: {run['error']}")
        server.drop_topic()
        return {
            "mb_per_second": run["megabytes_per_second"],
            "cpu_seconds_per_gb": run["server_cpu_seconds_per_gigabyte"],
            "latency_ms": [run["latency_ms"][quantile] for quantile in ("p50", "p99", "p999")],
        }

    def tables(self) -> str:
        def latencies(runs: list[Run]) -> str:
            return ", ".join(f"{statistics.median(column):.1f}" for column in zip(*(run["latency_ms"] for run in runs), strict=True))

        rows = (
            [what, server, *report.medians(runs, COLUMNS), latencies(runs)]
            for what, by_server in self.runs.items()
            for server, runs in by_server.items()
        )
        return report.table(["Workload", "Server", *COLUMNS, "p50, p99, p99.9 in ms"], rows)


def produce_and_consume(client: Client, server: Server, records: int) -> list[Run]:
    runs = [stock.measure(server, records, partial(work, server, records)) for work in (client.produce, client.consume)]
    server.drop_topic()
    return list(map(with_own_fields, runs))


def with_own_fields(run: Run) -> Run:
    """Adds the names that against-kafka.json has for these figures."""
    return run | {
        "mb_per_second": run["megabytes_per_second"],
        "cpu_seconds_per_gb": run["cpu_seconds_per_gigabyte"],
        "latency_ms": [run[key] for key in stock.QUANTILES if key in run],
    }
