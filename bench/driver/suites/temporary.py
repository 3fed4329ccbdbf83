"""`scripts/bench --temporary`."""

import argparse
import json
import os
import subprocess
import time
from pathlib import Path

from confluent_kafka import KafkaError, Message, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from driver import host, report
from driver.options import Parser
from driver.rounds import Run
from driver.servers import Kafka
from driver.suites.base import Suite
from driver.warm_up import Loads

SECONDS_MAX = 120
TOPIC = "first"
COLUMNS = {
    "Address printed, ms": "ready_ms",
    "First record acknowledged, ms": "first_record_ms",
    "Memory (PSS), MiB": "pss_mebibytes",
    "Without program files, MiB": "anonymous_mebibytes",
    "Stop, ms": "stop_ms",
}


class Temporary(Suite):
    """Measures how soon `millrace dev --temporary` acknowledges its first record, and the memory of all its processes at that moment.

    The clock starts before the command does. Once it has printed its address, librdkafka creates a topic and produces with acks=all."""

    name = "temporary"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.number("--rounds", 10, "starts")
        return parser.parse_args(arguments)

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        return {}

    def run(self) -> None:
        with host.on_cores(host.CORES):
            self.compare("start", ["millrace"], COLUMNS, lambda _: self.measure())

    def measure(self) -> Run:
        command = [str(Path(os.environ["MILLRACE_BIN"], "millrace")), "dev", "--temporary", "--json"]
        environment = {name: value for name, value in os.environ.items() if name != "MILLRACE_DEV_NO_REGISTRY"}
        if self.options.port:
            command.append(f"--port={self.options.port}")
        started_at = time.monotonic()
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as dev:
            try:
                line = dev.stdout.readline() if dev.stdout else b""
                if not line:
                    return {"error": "millrace dev --temporary did not start"}
                run: Run = {"ready_ms": milliseconds_since(started_at)}
                run["first_record_ms"] = 1000 * (produce_one(json.loads(line)["bootstrap"]) - started_at)
                run |= memory(dev.pid)
                stopped_at = time.monotonic()
            finally:
                dev.terminate()
        return run | {"stop_ms": milliseconds_since(stopped_at)}

    def tables(self) -> str:
        runs = self.runs.get("start", {}).get("millrace", [])
        worst = [report.number(max((run[key] for run in runs if key in run), default=None)) for key in COLUMNS.values()]
        return report.table(["", *COLUMNS], [["median", *report.medians(runs, COLUMNS)], ["worst", *worst]])


def milliseconds_since(start: float) -> float:
    return 1000 * (time.monotonic() - start)


def produce_one(bootstrap: str) -> float:
    """Returns the time of the acknowledgement."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(TOPIC, 1, 1)])[TOPIC].result(SECONDS_MAX)
    times = []

    def on_delivery(error: KafkaError | None, _: Message) -> None:
        if error is None:
            times.append(time.monotonic())

    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "linger.ms": 0})
    producer.produce(TOPIC, b"record", on_delivery=on_delivery)
    producer.flush(SECONDS_MAX)
    if not times:
        raise RuntimeError("the first record was not acknowledged")
    return times[0]


def memory(pid: int) -> Run:
    """Of a process and its children. PSS divides a shared page among the processes that map it."""
    pids = [str(pid), *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    rows = [line.split() for each in pids for line in Path(f"/proc/{each}/smaps_rollup").read_text().splitlines()]

    def mebibytes(*names: str) -> float:
        return sum(int(row[1]) for row in rows if row[0] in names) / 1024

    return {"processes": len(pids), "pss_mebibytes": mebibytes("Pss:"), "anonymous_mebibytes": mebibytes("Pss_Anon:", "Pss_Shmem:")}
