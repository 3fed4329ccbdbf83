"""Measures SASL_SSL, ACLs and quotas, for Millrace and Apache Kafka in interleaved runs (`scripts/bench --security`).

The client is franz-go with SCRAM-SHA-256 and acks=all. `millrace` acknowledges after the flush, `millrace-cached` (write.caching=true) from
shared memory, and `kafka` from the page cache."""

import argparse
import contextlib
import json
import os
import signal
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import secured_brokers
from main import positive, progress
from secure import Authority
from secured_brokers import Broker, Kafka, Millrace, Report, Setup

SERVERS = ["millrace", "millrace-cached", "kafka"]
# A flush would hide what ACLs and handshakes cost. The quota's target is about Millrace's shards.
SERVERS_BY_BENCHMARK = {"throughput": SERVERS, "acls": SERVERS[1:], "handshakes": SERVERS[1:], "quota": ["millrace-cached"]}
CONNECTIONS = 4
LEAD_IN_SECONDS = 0.5
BULK = {"connections": CONNECTIONS, "record_bytes": 10_000, "buffered_records": 800}
ONE_RECORD_PER_REQUEST = {"connections": 8, "record_bytes": 100, "buffered_records": 1}
STEADY = {"partitions": 1, "rate": 1000, "record_bytes": 1000}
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

Run = dict[str, Any]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench --security", description=__doc__)
    add = parser.add_argument
    add("--only", action="append", choices=list(COLUMNS), help="run only this benchmark; may be repeated")
    add("--server", action="append", choices=SERVERS, help="measure only this server; may be repeated")
    add("--rounds", type=positive, default=3, metavar="N", help="runs for each server (default: %(default)s)")
    add("--seconds", type=positive, default=4, metavar="N", help="duration of each load (default: %(default)s)")
    add("--warm-up-seconds", type=positive, default=45, metavar="N", help="load on Kafka before its first run (default: %(default)s)")
    add("--acls", type=positive, default=10_000, metavar="N", help="ACLs beside the client's own (default: %(default)s)")
    add("--logins-per-second", type=positive, default=500, metavar="N", help="TLS handshakes with a login (default: %(default)s)")
    add("--quota-seconds", type=positive, default=10, metavar="N", help="duration of the load under a quota (default: %(default)s)")
    add("--megabytes-per-second", type=positive, default=20, metavar="N", help="the produce and the fetch quota (default: %(default)s)")
    add("--port", type=positive, metavar="P", help="use ports from P to P+3000 (default: free ports)")
    add("--out", type=Path, default=Path(__file__).absolute().parents[2] / "bench-results", metavar="DIR", help="where security.json goes")
    options = parser.parse_args()
    chosen = options.server or SERVERS
    plan = {name: [server for server in SERVERS_BY_BENCHMARK[name] if server in chosen] for name in options.only or COLUMNS}
    for name in options.only or []:
        if not plan[name]:
            parser.error(f"{name} measures only {' and '.join(SERVERS_BY_BENCHMARK[name])}")
    options.plan = {name: names for name, names in plan.items() if names}
    return options


def measure_throughput(broker: Broker, options: argparse.Namespace) -> Run:
    reports = {"produce": broker.load("produce", **BULK, lead_in_seconds=LEAD_IN_SECONDS, seconds=options.seconds)}
    # Otherwise the write-back of the page cache would slow down the fetch.
    os.sync()
    reports["fetch"] = broker.load("fetch", connections=CONNECTIONS, seconds=options.seconds)
    run: Run = {"reports": reports}
    for name, report in reports.items():
        run[f"{name}_megabytes_per_second"] = report["bytes"] / report["seconds"] / 1e6
        run[f"{name}_cpu_seconds_per_gigabyte"] = report["server_cpu_seconds"] / report["bytes"] * 1e9
        run[f"{name}_client_cores"] = report["client_cpu_seconds"] / report["seconds"]
    return run


def measure_acls(broker: Broker, options: argparse.Namespace) -> Run:
    """The loads with many ACLs lie between those with few, so that a drift of the machine's speed cancels out."""

    def produce() -> Report:
        return broker.load("produce", **ONE_RECORD_PER_REQUEST, lead_in_seconds=LEAD_IN_SECONDS, seconds=options.seconds / 2)

    def micros(*reports: Report) -> float:
        return 1e6 * sum(report["server_cpu_seconds"] for report in reports) / sum(report["count"] for report in reports)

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
    assert isinstance(broker, Millrace)
    quota = options.megabytes_per_second * 1_000_000
    stored = 0
    while stored < 1.5 * quota * options.quota_seconds:
        stored += broker.load("produce", **BULK, seconds=1)["bytes"]
    broker.set_byte_rates(quota)
    with ThreadPoolExecutor(2) as clients:
        pending = {mode: clients.submit(broker.load, mode, **BULK, seconds=options.quota_seconds) for mode in ("produce", "fetch")}
        time.sleep(options.quota_seconds / 2)
        run: Run = {"connections_min": min(map(broker.connections, range(QUOTA_SHARDS)))}
    run["reports"] = {mode: future.result() for mode, future in pending.items()}
    return run | {f"{mode}_ratio": report["bytes"] / report["seconds"] / quota for mode, report in run["reports"].items()}


MEASURE = {"throughput": measure_throughput, "acls": measure_acls, "handshakes": measure_handshakes, "quota": measure_quota}


class Benchmark:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        # By benchmark and server.
        self.runs: dict[str, dict[str, list[Run]]] = {}

    def run(self) -> None:
        with contextlib.ExitStack() as stack:
            ca = Authority(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="millrace-keys-"))))
            setup = Setup(Path(os.environ["MILLRACE_SECURITY_CLIENT"]), ca, ca.issue("broker"), self.options.port)
            kafka = None
            if with_kafka := [name for name, names in self.options.plan.items() if "kafka" in names]:
                kafka = Kafka(stack, setup)
                self.warm_up(kafka, with_kafka)
            for name, names in self.options.plan.items():
                for number in range(self.options.rounds):
                    for server in reversed(names) if number % 2 else names:
                        run = self.measure(name, kafka) if kafka and server == "kafka" else self.measure_millrace(name, server, setup)
                        self.runs.setdefault(name, {}).setdefault(server, []).append(run)
                        progress(f"round {number + 1}: {table_row(name, server, [run])}")

    def warm_up(self, kafka: Kafka, names: list[str]) -> None:
        """Runs every code path that is measured later, so that the JVM has compiled it."""
        progress(f"warming up Kafka for at least {self.options.warm_up_seconds} s")
        deadline = time.monotonic() + self.options.warm_up_seconds
        while True:
            for name in names:
                # The JVM uses the processor's AES-GCM instructions only from its last tier of compilation.
                for _ in range(3 if name == "throughput" else 1):
                    progress(f"warm-up: {table_row(name, 'kafka', [self.measure(name, kafka)])}")
            if time.monotonic() > deadline:
                return

    def measure_millrace(self, name: str, server: str, setup: Setup) -> Run:
        shards = QUOTA_SHARDS if name == "quota" else 1
        with secured_brokers.millrace(setup, server == "millrace-cached", shards) as broker:
            return self.measure(name, broker)

    def measure(self, name: str, broker: Broker) -> Run:
        with broker.topic():
            os.sync()
            return MEASURE[name](broker, self.options)

    def print_tables(self) -> None:
        for name, by_server in self.runs.items():
            print(f"\n| Benchmark | Server | {' | '.join(COLUMNS[name])} | Cipher |\n{'|---' * (len(COLUMNS[name]) + 3)}|")
            for server, runs in by_server.items():
                print(table_row(name, server, runs))


def table_row(name: str, server: str, runs: list[Run]) -> str:
    medians = (statistics.median(run[key] for run in runs) for key in COLUMNS[name].values())
    cells = [f"{value:,.{0 if value >= 100 or isinstance(value, int) else 2}f}" for value in medians]
    ciphers = sorted({report["cipher"] for run in runs for report in run["reports"].values()})
    return f"| {' | '.join([name, server, *cells, '; '.join(ciphers)])} |"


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
        (options.out / "security.json").write_text(json.dumps(benchmark.runs, indent=1))
        benchmark.print_tables()


if __name__ == "__main__":
    main()
