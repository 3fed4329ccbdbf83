"""`scripts/bench --share`."""

import argparse
import itertools
import os
from functools import partial

from share_group import configure_group

from driver import report
from driver.clients import franz, generator
from driver.options import Parser, at_least, unique
from driver.ratios import Ratio
from driver.rounds import Run
from driver.servers import Kafka, Server
from driver.suites.base import Suite
from driver.warm_up import Loads

# Where an acknowledgement is stored when the consumer gets the response.
DURABILITY = {"millrace": "flushed", "kafka": "page cache"}
CONSUMERS = [1, 16]
WARM_UP_RUN_SECONDS = 25
# The Java producer's default.
BATCH_BYTES = 16 << 10
# A run ends before the first partitions are empty, when their consumers would idle.
MEASURED_SHARE = 0.8
# Each consumer fetches twice before the measurement, and a fetch has 500 records.
RECORDS_PER_CONSUMER_MIN = 10_000
COLUMNS = {
    "Acknowledged records/s": "per_second",
    "Server CPU µs/record": "cpu_micros",
    "Server cores": "server_cores",
    "Client core": "client_core_load",
    "Redelivered": "redelivered",
    "Failed acknowledgements": "failed_acknowledgements",
}
RATIOS = [
    Ratio("share-1", "cpu_micros", 0.5, "kafka"),
    Ratio("share-16", "cpu_micros", 0.5, "kafka"),
    Ratio("share-16", "per_second", 1, "kafka"),
]

GROUP_NUMBERS = itertools.count(1)


class Share(Suite):
    """Measures franz-go share consumers that drain a preloaded topic, for Millrace and Apache Kafka in interleaved runs.

    Millrace flushes each acknowledgement before it responds, and Kafka leaves it in the page cache."""

    name = "share"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        meaning = "consumers in a run; may be repeated (default: 1 and 16)"
        parser.add_argument("--consumers", action="append", type=at_least(1), metavar="N", help=meaning)
        parser.servers(list(DURABILITY))
        parser.rounds(3, warm_up_seconds=120)
        parser.number("--records", 5_000_000, "records in the topic")
        parser.number("--record-bytes", 100, "size of a record", 16)
        parser.number("--partitions", 8, "partitions of the topic")
        parser.number("--seconds", 8, f"longest duration of a run; it also ends after {MEASURED_SHARE:.0%}% of the records")
        parser.number("--settle-seconds", 6, "wait for the final assignments of several consumers, who send a heartbeat every 5 s", 0)
        options = parser.parse_args(arguments)
        options.consumers, options.server = unique(options.consumers or CONSUMERS), unique(options.server or DURABILITY)
        if options.records < RECORDS_PER_CONSUMER_MIN * max(options.consumers):
            parser.error(f"--records must be at least {RECORDS_PER_CONSUMER_MIN} for each consumer")
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        """The largest group runs the code of the smaller ones too."""
        self.fill(kafka)
        seconds = min(WARM_UP_RUN_SECONDS, max(1, self.options.warm_up_seconds))
        return {"share": lambda: float(self.drain(kafka, max(self.options.consumers), seconds, settle_seconds=0)["cpu_micros"])}

    def run(self) -> None:
        for name in self.options.server:
            self.fill(self.lab.server(name))
        for consumers in self.options.consumers:
            self.compare(f"share-{consumers}", self.options.server, COLUMNS, partial(self.measure, consumers))

    def fill(self, server: Server) -> None:
        options = self.options
        server.use_topic(options.partitions, 1, {})
        sizes = ["--record-bytes", options.record_bytes, "--batch-bytes", BATCH_BYTES, "--bytes", options.records * options.record_bytes]
        if error := generator.run(server.bootstrap, server.topic_name, [], "produce", "--idempotence", *sizes)["error"]:
            raise RuntimeError(f"cannot fill the topic: {error}")
        os.sync()
        server.wait_until_calm()

    def measure(self, consumers: int, name: str) -> Run:
        server = self.lab.server(name)
        run = self.drain(server, consumers, self.options.seconds, self.options.settle_seconds if consumers > 1 else 0)
        server.wait_until_calm()
        return run

    def drain(self, server: Server, consumers: int, seconds: int, settle_seconds: int) -> Run:
        """Each run has a new group, which starts at the beginning of the same topic."""
        group = f"share-{next(GROUP_NUMBERS)}"
        configure_group(server.bootstrap, group, {"share.auto.offset.reset": "earliest"})
        flags: franz.Flags = {"mode": "share", "group": group, "connections": consumers, "settle": f"{settle_seconds}s"}
        run = franz.measure(server, flags | {"records": int(self.options.records * MEASURED_SHARE)}, seconds)
        return run | {"per_second": run["count"] / run["seconds"], "cpu_micros": 1e6 * run["server_cpu_seconds"] / run["count"]}

    def tables(self) -> str:
        verdicts = ([ratio.workload, *ratio.cells(self.runs)] for ratio in RATIOS if ratio.workload in self.runs)
        rows = (
            [case, name, DURABILITY[name], *report.medians(runs, COLUMNS)]
            for case, by_server in self.runs.items()
            for name, runs in by_server.items()
        )
        targets = report.table(["Case", "Millrace", "Result", "Rounds", "Target", "Status"], verdicts)
        return f"{targets}\n\n{report.table(['Case', 'Server', 'Acknowledgements', *COLUMNS], rows)}"
