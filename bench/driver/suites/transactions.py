"""`scripts/bench --transactions`."""

import argparse
from functools import partial

from driver import report, workloads
from driver.clients import transactional
from driver.options import Parser, at_least, unique
from driver.rounds import Run
from driver.servers import Kafka
from driver.suites.base import Suite
from driver.warm_up import Loads
from driver.workloads import Workload

SERVERS, CLIENTS, PRODUCERS = ["millrace", "kafka"], ["librdkafka", "java"], [1, 32]
WARM_UP_RUN_SECONDS = 8
COLUMNS = {"Transactions/s": "per_second", "p50 ms": "p50_ms", "p99 ms": "p99_ms", "Server CPU µs/transaction": "cpu_micros"}


class Transactions(Suite):
    """Measures transactions of librdkafka and the Java client, for Millrace and Apache Kafka in interleaved runs.

    Millrace flushes every step, and Kafka none. Each producer commits transactions back to back, to one partition."""

    name = "transactions"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(CLIENTS, "client")
        parser.servers(SERVERS)
        parser.baseline()
        meaning = "producers in a run; may be repeated (default: 1 and 32)"
        parser.add_argument("--producers", action="append", type=at_least(1), metavar="N", help=meaning)
        parser.rounds(3, warm_up_seconds=150)
        parser.number("--seconds", 4, "duration of each run")
        options = parser.parse_args(arguments)
        options.only, options.producers = unique(options.only or CLIENTS), unique(options.producers or PRODUCERS)
        options.server = unique(options.server or SERVERS) + (["baseline"] if options.baseline else [])
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        def load(workload: Workload) -> float:
            kafka.use_topic(workload.partitions, 1, {})
            seconds = min(WARM_UP_RUN_SECONDS, max(1, self.options.warm_up_seconds))
            return float(transactional.measure(kafka, workload, seconds, self.lab.scratch)["cpu_micros"])

        return {client: partial(load, workloads.transactions(client, max(PRODUCERS))) for client in self.options.only}

    def run(self) -> None:
        for client in self.options.only:
            for producers in self.options.producers:
                workload = workloads.transactions(client, producers)
                self.compare(f"{client}, {producers}", self.options.server, COLUMNS, partial(self.measure, workload))

    def measure(self, workload: Workload, name: str) -> Run:
        with self.lab.single_run(name):
            server = self.lab.with_topic(name, workload)
            run = transactional.measure(server, workload, self.options.seconds, self.lab.scratch)
            server.drop_topic()
        return run

    def tables(self) -> str:
        rows = ([line, name, *report.medians(runs, COLUMNS)] for line, by_server in self.runs.items() for name, runs in by_server.items())
        return report.table(["Client, producers", "Server", *COLUMNS], rows)
