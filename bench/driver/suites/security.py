"""`scripts/bench --security`."""

import argparse
import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from driver import lab, report
from driver.options import Parser
from driver.rounds import Run
from driver.servers import Kafka, Millrace, Server
from driver.suites.base import Suite
from driver.suites.secured_brokers import PARTITIONS, TOPIC, Broker, SecuredLab
from driver.warm_up import Loads

SERVERS = ["millrace", "millrace-cached", "kafka"]
# A flush would hide what ACLs and handshakes cost. The quota's target is about Millrace's shards.
SERVERS_BY_BENCHMARK = {"throughput": SERVERS, "acls": SERVERS[1:], "handshakes": SERVERS[1:], "quota": ["millrace-cached"]}
CONNECTIONS = 4
LEAD_IN_SECONDS = 0.5
BULK: dict[str, Any] = {"connections": CONNECTIONS, "record_bytes": 10_000, "buffered_records": 800}
ONE_RECORD_PER_REQUEST: dict[str, Any] = {"connections": 8, "record_bytes": 100, "buffered_records": 1}
STEADY: dict[str, Any] = {"partitions": 1, "rate": 1000, "record_bytes": 1000, "buffered_records": 1000}
QUOTA_SHARDS = 2
COLUMNS = {
    "throughput": {
        "Produce MB/s": "produce_megabytes_per_second",
        "Produce CPU s/GB": "produce_cpu_seconds_per_gigabyte",
        "Client cores, produce": "produce_client_cores",
        "Fetch MB/s": "fetch_megabytes_per_second",
        "Fetch CPU s/GB": "fetch_cpu_seconds_per_gigabyte",
        "Client cores, fetch": "fetch_client_cores",
    },
    "acls": {"CPU µs/request, no other ACLs": "few_micros", "CPU µs/request, many ACLs": "many_micros", "Ratio": "ratio"},
    "handshakes": {
        "p99 ms, alone": "alone_p99_ms",
        "p99 ms, with logins": "busy_p99_ms",
        "Ratio": "ratio",
        "Logins/s": "logins_per_second",
    },
    "quota": {
        "Produced / quota": "produce_ratio",
        "Fetched / quota": "fetch_ratio",
        "Connections on the shard with fewer": "connections_min",
    },
}


def measure_throughput(broker: Broker, options: argparse.Namespace) -> Run:
    reports = {"produce": broker.load("produce", **BULK, lead_in_seconds=LEAD_IN_SECONDS, seconds=options.seconds)}
    # Otherwise the write-back of the page cache would slow down the fetch.
    os.sync()
    reports["fetch"] = broker.load("fetch", connections=CONNECTIONS, seconds=options.seconds)
    run: Run = {"reports": reports}
    for name, load in reports.items():
        run[f"{name}_megabytes_per_second"] = load["megabytes_per_second"]
        run[f"{name}_cpu_seconds_per_gigabyte"] = load["cpu_seconds_per_gigabyte"]
        run[f"{name}_client_cores"] = load["client_cpu_seconds"] / load["seconds"]
    return run


def measure_acls(broker: Broker, options: argparse.Namespace) -> Run:
    """The loads with many ACLs lie between those with few, so that a drift of the machine's speed cancels out."""

    def produce() -> Run:
        return broker.load("produce", **ONE_RECORD_PER_REQUEST, lead_in_seconds=LEAD_IN_SECONDS, seconds=options.seconds / 2)

    def micros(*reports: Run) -> float:
        return 1e6 * sum(load["server_cpu_seconds"] for load in reports) / sum(load["count"] for load in reports)

    reports = {"before": produce()}
    broker.set_acls(options.acls)
    reports |= {"first": produce(), "second": produce()}
    broker.set_acls(0)
    reports["after"] = produce()
    few, many = micros(reports["before"], reports["after"]), micros(reports["first"], reports["second"])
    return {"few_micros": few, "many_micros": many, "ratio": many / few, "reports": reports}


def measure_handshakes(broker: Broker, options: argparse.Namespace) -> Run:
    """Both clients share a core. The one that logs in has idle priority, so that it does not delay the other by itself."""
    timing = {"lead_in_seconds": LEAD_IN_SECONDS, "seconds": options.seconds}
    alone = broker.load("produce", **STEADY, **timing)
    with ThreadPoolExecutor(1) as other:
        pending = other.submit(broker.load, "log-in", rate=options.logins_per_second, **timing)
        busy, logins = broker.load("produce", **STEADY, **timing), pending.result()
    run = {"alone_p99_ms": alone["p99_ms"], "busy_p99_ms": busy["p99_ms"], "ratio": busy["p99_ms"] / alone["p99_ms"]}
    return run | {"logins_per_second": logins["count"] / logins["seconds"], "reports": {"alone": alone, "busy": busy, "logins": logins}}


def measure_quota(broker: Broker, options: argparse.Namespace) -> Run:
    """Producers and consumers run at once, from their first request on, so the figures include the burst."""
    assert isinstance(broker.server, Millrace)
    metric = partial(broker.server.cluster.metric, "millrace_connections_open")
    quota = options.megabytes_per_second * 1_000_000
    stored = 0
    while stored < 1.5 * quota * options.quota_seconds:
        stored += broker.load("produce", **BULK, seconds=1)["bytes"]
    broker.set_byte_rates(quota)
    with ThreadPoolExecutor(2) as clients:
        pending = {mode: clients.submit(broker.load, mode, **BULK, seconds=options.quota_seconds) for mode in ("produce", "fetch")}
        time.sleep(options.quota_seconds / 2)
        run: Run = {"connections_min": min(int(metric(shard=str(shard))) for shard in range(QUOTA_SHARDS))}
    run["reports"] = {mode: future.result() for mode, future in pending.items()}
    return run | {f"{mode}_ratio": load["bytes"] / load["seconds"] / quota for mode, load in run["reports"].items()}


MEASURE = {"throughput": measure_throughput, "acls": measure_acls, "handshakes": measure_handshakes, "quota": measure_quota}


class Security(Suite):
    """Measures SASL_SSL, ACLs and quotas, for Millrace and Apache Kafka in interleaved runs.

    The client is franz-go with SCRAM-SHA-256 and acks=all. `millrace` acknowledges after the flush, `millrace-cached`
    (write.caching=true) from shared memory, and `kafka` from the page cache."""

    name = "security"
    lab_class = SecuredLab
    lab: SecuredLab

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(list(COLUMNS), "benchmark")
        parser.servers(SERVERS)
        parser.baseline()
        parser.rounds(3, warm_up_seconds=45)
        parser.number("--seconds", 4, "duration of each load")
        parser.number("--acls", 10_000, "ACLs beside the client's own")
        parser.number("--logins-per-second", 500, "TLS handshakes with a login")
        parser.number("--quota-seconds", 10, "duration of the load under a quota")
        parser.number("--megabytes-per-second", 20, "the produce and the fetch quota")
        options = parser.parse_args(arguments)
        chosen = options.server or SERVERS
        plan = {name: [server for server in SERVERS_BY_BENCHMARK[name] if server in chosen] for name in options.only or COLUMNS}
        for name in options.only or []:
            if not plan[name]:
                parser.error(f"{name} measures only {' and '.join(SERVERS_BY_BENCHMARK[name])}")
        if options.baseline and "throughput" in plan:
            plan["throughput"].append("baseline")
        options.plan = {name: names for name, names in plan.items() if names}
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        def load(benchmark: str) -> float:
            # The JVM uses the processor's AES-GCM instructions only from its last tier of compilation.
            runs = [self.measure_on(kafka, {}, benchmark) for _ in range(3 if benchmark == "throughput" else 1)]
            loads = runs[-1]["reports"].values()
            return float(1e6 * sum(load["server_cpu_seconds"] for load in loads) / sum(load["count"] for load in loads))

        return {benchmark: partial(load, benchmark) for benchmark, names in self.options.plan.items() if "kafka" in names}

    def run(self) -> None:
        for benchmark, names in self.options.plan.items():
            self.lab.shards = QUOTA_SHARDS if benchmark == "quota" else 1
            self.compare(benchmark, names, COLUMNS[benchmark], partial(self.measure, benchmark))

    def measure(self, benchmark: str, name: str) -> Run:
        with self.lab.single_run(name):
            return self.measure_on(self.lab.server(name), lab.SERVERS[name].configs, benchmark)

    def measure_on(self, server: Server, configs: dict[str, str], benchmark: str) -> Run:
        broker = Broker(server, self.lab.ca)
        server.use_topic(PARTITIONS, 1, configs, TOPIC)
        os.sync()
        run = MEASURE[benchmark](broker, self.options)
        server.drop_topic()
        return run

    def tables(self) -> str:
        def row(benchmark: str, server: str, runs: list[Run]) -> list[str]:
            ciphers = sorted({load["cipher"] for run in runs for load in run["reports"].values()})
            return [benchmark, server, *report.medians(runs, COLUMNS[benchmark]), "; ".join(ciphers)]

        return "\n\n".join(
            report.table(["Benchmark", "Server", *COLUMNS[benchmark], "Cipher"], (row(benchmark, *item) for item in by_server.items()))
            for benchmark, by_server in self.runs.items()
        )
