"""Measures transactions of librdkafka and the Java client on Millrace and Apache Kafka, interleaved (`scripts/bench --transactions`).

Millrace flushes every step, and Kafka none. Each producer commits transactions back to back, to one partition.

A client takes BOOTSTRAP TOPIC PARTITIONS PRODUCERS RECORDS RECORD_BYTES and prints `ready` once each producer has committed. It measures
between two bytes on its standard input, and then prints the latency of each transaction in microseconds."""

import argparse
import contextlib
import itertools
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import confluent_kafka
import real
import servers
from cluster import Cluster
from confluent_kafka import admin
from main import positive, progress
from servers import Target

HERE = Path(__file__).absolute().parent
SERVERS, CLIENTS, PRODUCERS = ["millrace", "kafka"], ["librdkafka", "java"], [1, 32]
PARTITIONS, RECORDS, RECORD_BYTES = 8, 100, 100
# The Java client's own JVM needs time to compile.
LEAD_IN_SECONDS = {"librdkafka": 0.5, "java": 4.0}
COLUMNS = {"Transactions/s": "per_second", "p50 ms": "p50_ms", "p99 ms": "p99_ms", "Server CPU µs/transaction": "cpu_micros"}

Run = dict[str, float]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench --transactions", description=__doc__.split("\n\nA client")[0])
    add = parser.add_argument
    add("--only", action="append", choices=CLIENTS, help="run only this client; may be repeated")
    add("--server", action="append", choices=SERVERS, help="measure only this server; may be repeated")
    add("--producers", action="append", type=positive, metavar="N", help="producers in a run; may be repeated (default: 1 and 32)")
    add("--rounds", type=positive, default=3, metavar="N", help="runs for each server (default: %(default)s)")
    add("--seconds", type=positive, default=4, metavar="N", help="duration of each run (default: %(default)s)")
    add("--warm-up-seconds", type=positive, default=150, metavar="N", help="load on Kafka before its first run (default: %(default)s)")
    add("--port", type=positive, metavar="P", help="use ports from P to P+3000 (default: free ports)")
    add("--out", type=Path, default=HERE.parents[1] / "bench-results", metavar="DIR", help="where transactions.json goes")
    return parser.parse_args()


def compile_client(client: str, folder: Path) -> list[str]:
    """Returns the command that runs it."""
    if client == "java":
        subprocess.run(["javac", "-d", folder, "-cp", f"{real.jars()}/*", HERE / "Producers.java"], check=True)
        return ["java", "-Xmx1g", "-XX:+UseSerialGC", *real.QUICK, "-cp", f"{folder}:{real.jars()}/*", "Producers"]
    # The system's headers, and the newer library that the Python client brings.
    libraries = Path(confluent_kafka.__file__).parents[1] / "confluent_kafka.libs"
    (library,) = libraries.glob("librdkafka*")
    program = folder / "producers"
    subprocess.run(["cc", "-O2", "-pthread", "-o", program, HERE / "producers.c", library, f"-Wl,-rpath,{libraries}"], check=True)
    return [str(program)]


def cpu_seconds(pids: list[int]) -> float:
    fields = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(row[11]) + int(row[12]) for row in fields) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def millrace(port: int | None) -> Iterator[Target]:
    cluster = Cluster(controllers=1, brokers=1)
    cluster.port = port or cluster.port
    try:
        with servers.on_server_cores():
            cluster.run()
        yield Target(cluster.bootstrap, [cluster.pid("broker")], [cluster.pid("broker"), cluster.pid("controller")])
    finally:
        try:
            if (cluster.data / "cluster.env").exists():
                cluster.stop()
        finally:
            cluster.remove()


class Benchmark:
    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.options, self.log = options, folder / "client.log"
        self.commands = {client: compile_client(client, folder) for client in options.only or CLIENTS}
        self.lines = list(itertools.product(self.commands, options.producers or PRODUCERS))
        self.topics = (f"transactions-{number}" for number in itertools.count())
        # By line and server.
        self.runs: dict[str, dict[str, list[Run]]] = {}

    def run(self) -> None:
        names = self.options.server or SERVERS
        with contextlib.ExitStack() as stack:
            kafka = servers.Kafka(stack, self.options.port, 1).target if "kafka" in names else None
            if kafka:
                progress(f"warming up Kafka for {self.options.warm_up_seconds} s")
                for client in self.commands:
                    run = self.measure(kafka, client, max(PRODUCERS), self.options.warm_up_seconds / len(self.commands))
                    progress(f"warm-up: {table_row(client, 'kafka', [run])}")
            for number, (client, producers) in itertools.product(range(self.options.rounds), self.lines):
                for name in reversed(names) if number % 2 else names:
                    with contextlib.nullcontext(kafka) if kafka and name == "kafka" else millrace(self.options.port) as target:
                        run = self.measure(target, client, producers, self.options.seconds)
                    line = f"{client}, {producers}"
                    self.runs.setdefault(line, {}).setdefault(name, []).append(run)
                    progress(f"round {number + 1}: {table_row(line, name, [run])}")

    def measure(self, target: Target, client: str, producers: int, seconds: float) -> Run:
        topic, administrator = next(self.topics), servers.connect(target.bootstrap)
        administrator.create_topics([admin.NewTopic(topic, PARTITIONS, 1)])[topic].result()
        os.sync()
        command = [*self.commands[client], *map(str, [target.bootstrap, topic, PARTITIONS, producers, RECORDS, RECORD_BYTES])]
        with self.log.open("w") as log, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log) as process:
            try:
                assert process.stdin and process.stdout
                if b"ready\n" not in process.stdout:
                    raise RuntimeError(f"the client did not start:\n{self.log.read_text()[-2000:]}")
                time.sleep(LEAD_IN_SECONDS[client])
                start, cpu = time.monotonic(), cpu_seconds(target.pids)
                os.write(process.stdin.fileno(), b"\n")
                time.sleep(seconds)
                os.write(process.stdin.fileno(), b"\n")
                seconds, cpu = time.monotonic() - start, cpu_seconds(target.pids) - cpu
                latencies = sorted(int(line) / 1000 for line in process.stdout if line.strip().isdigit())
                if process.wait() or not latencies:
                    raise RuntimeError(f"the client failed:\n{self.log.read_text()[-2000:]}")
            finally:
                process.kill()
        count = len(latencies)
        percentiles = {"p50_ms": latencies[count // 2], "p99_ms": latencies[count * 99 // 100]}
        return {"per_second": count / seconds, **percentiles, "cpu_micros": cpu / count * 1e6}

    def print_table(self) -> None:
        print(f"\n| Client, producers | Server | {' | '.join(COLUMNS)} |\n{'|---' * (len(COLUMNS) + 2)}|")
        for line, by_server in self.runs.items():
            for server, runs in by_server.items():
                print(table_row(line, server, runs))


def table_row(line: str, server: str, runs: list[Run]) -> str:
    medians = (statistics.median(run[key] for run in runs) for key in COLUMNS.values())
    return f"| {' | '.join([line, server, *(f'{value:,.{0 if value >= 100 else 2}f}' for value in medians)])} |"


def main() -> None:
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    # Exit through the `finally` blocks, which stop the servers.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory(prefix="millrace-transactions-") as folder:
        benchmark = Benchmark(options, Path(folder))
        try:
            benchmark.run()
        finally:
            (options.out / "transactions.json").write_text(json.dumps(benchmark.runs, indent=1))
            benchmark.print_table()


if __name__ == "__main__":
    main()
