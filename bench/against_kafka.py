"""Compares Millrace with Apache Kafka in alternating runs, using stock clients at their defaults (`scripts/bench --against-kafka`).

Servers run on one core and clients on another. Each server is measured twice. Millrace at its defaults and Kafka with `flush.messages=1`
acknowledge after the flush. Kafka at its defaults and Millrace with `write.caching` acknowledge from memory that survives a crash of the
broker process."""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).absolute().parents[1]
sys.path[:0] = [str(ROOT / "tests" / "clients"), str(ROOT / "tests" / "conformance")]

import confluent_kafka  # noqa: E402
import confluent_kafka.admin  # noqa: E402
import real  # noqa: E402
from cluster import free_port, running_cluster, wait_until  # noqa: E402

TOOLS = "org.apache.kafka.tools."
TOPIC = "bench"
PARTITIONS = 8
RECORD_BYTES = 1000
MB = 1e6
WARM_UP_SECONDS = 60
WARM_UP_MEGABYTES = 200
CLIENTS = ("java", "librdkafka", "millrace-bench")
TICKS = os.sysconf("SC_CLK_TCK")
# Shares of what Kafka takes at most from the same client.
LOADS = (0.3, 0.7)
# Of a run, whose latencies are left out: the client starts then.
WARM_UP_SHARE = 0.2
# What stock clients on one core cannot bring about comes from `millrace-bench`: so many partitions, and its arguments.
GENERATED = {
    "200 B a request, peak produce": (PARTITIONS, "produce --record-bytes 200 --batch-bytes 300 --in-flight 5"),
    "64 KiB at 100 MB/s, `acks=1`, until a consumer has it":
        (PARTITIONS, "e2e --record-bytes 65400 --records-per-second 1530 --linger-ms 0 --acks 1"),
    "1,000 producers of 10 records/s, a partition each":
        (1000, "produce --record-bytes 200 --batch-bytes 300 --connections 1000 --records-per-second 10000 --linger-ms 0"),
}


class Server:
    """A broker that runs, and the topic settings that it is measured with."""

    def __init__(self, name, bootstrap, pids, settings=None):
        self.name, self.bootstrap, self.pids, self.settings = name, bootstrap, pids, settings or {}

    def cpu_seconds(self):
        """What its processes have used, the kernel's work for them included."""
        return sum(cpu_seconds(pid) for pid in self.pids)

    @contextlib.contextmanager
    def topic(self, name=TOPIC, partitions=PARTITIONS):
        admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": self.bootstrap})
        topic = confluent_kafka.admin.NewTopic(name, partitions, 1, config=self.settings)
        admin.create_topics([topic])[name].result()
        try:
            yield
        finally:
            admin.delete_topics([name])[name].result()
            wait_until(lambda: name not in admin.list_topics(timeout=10).topics, "the topic to be gone")


def cpu_seconds(pid):
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / TICKS


class Java:
    """Kafka's own performance tools, which are its Java client. They all run in one JVM, so that the warm-up lasts."""

    name = "Java client"
    END = "end-of-tool-output"

    def __enter__(self):
        self.errors = tempfile.TemporaryFile("w+")
        command = real.java(str(ROOT / "bench" / "ToolRunner.java"), self.END, options=real.AS_INSTALLED)
        self.jvm = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.errors, text=True)
        return self

    def __exit__(self, *_):
        self.jvm.kill()
        self.jvm.wait()
        self.errors.close()

    def tool(self, name, *arguments):
        print(TOOLS + name, *arguments, file=self.jvm.stdin, flush=True)
        output = ""
        for line in self.jvm.stdout:
            if line.strip() == self.END:
                return output
            output += line
        self.errors.seek(0)
        raise RuntimeError(f"{name} failed:\n{output}{self.errors.read()[-3000:]}")

    def produce(self, bootstrap, records, per_second=-1):
        said = self.tool("ProducerPerformance", "--bootstrap-server", bootstrap, "--topic", TOPIC, "--num-records", records,
                         "--record-size", RECORD_BYTES, "--throughput", per_second, "--warmup-records", int(records * WARM_UP_SHARE))
        # "... records sent, 81234.5 records/sec (77.47 MB/sec), 3.1 ms avg latency, ..., 2 ms 50th, 9 ms 95th, 12 ms 99th, 20 ms 99.9th."
        words = said.strip().splitlines()[-1].replace(",", " ").split()
        latency = {name: float(words[words.index(name) - 2]) for name in ("50th", "99th", "99.9th.")}
        return float(words[words.index("records/sec") - 1]), list(latency.values())

    def consume(self, bootstrap, records):
        said = self.tool("ConsumerPerformance", "--bootstrap-server", bootstrap, "--topic", TOPIC, "--num-records", records)
        # The last column: records a second once the group has formed.
        return float(said.strip().splitlines()[-1].split(",")[-1]), []


class Librdkafka:
    """Its Python binding produces, and kcat reads."""

    name = "librdkafka"

    def produce(self, bootstrap, records, per_second=-1):
        producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap})
        producer.list_topics(TOPIC, timeout=10)
        value, waited, failed = os.urandom(RECORD_BYTES), [], []

        def answered(error, message):
            (failed if error else waited).append(error or message.latency())
        begun = time.monotonic()
        for number in range(records):
            while per_second > 0 and number > (time.monotonic() - begun) * per_second:
                producer.poll(0.0005)
            while True:
                try:
                    producer.produce(TOPIC, value, on_delivery=answered)
                    break
                except BufferError:
                    producer.poll(0.01)
            if number % 100 == 0:
                producer.poll(0)
        producer.flush()
        seconds = time.monotonic() - begun
        assert not failed and len(waited) == records, failed[:1]
        waited = sorted(waited[int(records * WARM_UP_SHARE):])
        return records / seconds, [waited[int(len(waited) * share)] * 1000 for share in (0.5, 0.99, 0.999)]

    def consume(self, bootstrap, records):
        command = ["kcat", "-C", "-q", "-b", bootstrap, "-t", TOPIC, "-o", "beginning", "-c", str(records)]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


class Measured:
    """What came of all runs, by what was done and by server."""

    def __init__(self):
        self.runs = {}

    def run(self, what, server, work, records):
        """Does the work and notes what the server used for it."""
        # What Kafka has left in the page cache would be written during this run.
        os.sync()
        begun, before = time.monotonic(), server.cpu_seconds()
        per_second, latency = work() or (None, [])
        seconds, used = time.monotonic() - begun, server.cpu_seconds() - before
        gigabytes = records * RECORD_BYTES / 1e9
        self.note(what, server, (per_second or records / seconds) * RECORD_BYTES / MB, used / gigabytes, latency)

    def note(self, what, server, mb_per_second, cpu_seconds_per_gb, latency_ms):
        run = {"mb_per_second": mb_per_second, "cpu_seconds_per_gb": cpu_seconds_per_gb, "latency_ms": latency_ms}
        self.runs.setdefault(what, {}).setdefault(server.name, []).append(run)
        print(f"{what}, {server.name}: {run}", file=sys.stderr, flush=True)

    def median(self, what, server, key):
        return statistics.median(run[key] for run in self.runs[what][server])

    def table(self):
        yield "| | | MB/s | CPU s/GB | p50, p99, p99.9 in ms |"
        yield "|---|---|---|---|---|"
        for what, servers in self.runs.items():
            for server, runs in servers.items():
                latency = ", ".join(f"{statistics.median(column):.1f}" for column in zip(*(run["latency_ms"] for run in runs), strict=True))
                mb, used = (self.median(what, server, key) for key in ("mb_per_second", "cpu_seconds_per_gb"))
                yield f"| {what} | {server} | {mb:.1f} | {used:.2f} | {latency} |"


def measure(servers, clients, rounds, megabytes, seconds):
    measured = Measured()
    records = int(megabytes * MB / RECORD_BYTES)
    for client in clients:
        peak, reading = f"{client.name}, peak produce", f"{client.name}, consume"
        for _ in range(rounds):
            for server in servers:
                with server.topic():
                    measured.run(peak, server, lambda: client.produce(server.bootstrap, records), records)
                    measured.run(reading, server, lambda: client.consume(server.bootstrap, records), records)
        most = measured.median(peak, servers[0].name, "mb_per_second") * MB / RECORD_BYTES
        for load in LOADS:
            rate = int(most * load)
            for _ in range(rounds):
                for server in servers:
                    with server.topic():
                        work = lambda: client.produce(server.bootstrap, rate * seconds, rate)  # noqa: E731
                        measured.run(f"{client.name}, at {load:.0%} of Kafka's peak", server, work, rate * seconds)
    return measured


def generate(server, topic, arguments, seconds):
    """MB/s, CPU s/GB and latencies of a run of `millrace-bench`."""
    os.sync()
    with tempfile.NamedTemporaryFile() as report:
        command = [Path(os.environ["MILLRACE_BIN"]) / "millrace-bench", *arguments.split(), "--bootstrap", server.bootstrap, "--topic", topic,
                   "--create=false", "--seconds", str(seconds), "--pid", ",".join(map(str, server.pids)), "--json", report.name]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
        run = json.load(report)
    return run["megabytes_per_second"], run["server_cpu_seconds_per_gigabyte"], [run["latency_ms"][name] for name in ("p50", "p99", "p999")]


def serves(server, topic):
    """Whether it has opened all partitions. The generator, unlike stock clients, tries nothing again."""
    producer = confluent_kafka.Producer({"bootstrap.servers": server.bootstrap})
    partitions = producer.list_topics(topic, timeout=10).topics[topic].partitions
    for partition in partitions:
        producer.produce(topic, b"first", partition=partition)
    return partitions and producer.flush(60) == 0


def measure_generated(measured, servers, rounds, seconds):
    """Topics stay for all rounds, since many partitions take long to make. A first round warms up."""
    topics = {server: f"{TOPIC}-{number}" for number, server in enumerate(servers)}
    for what, (partitions, arguments) in GENERATED.items():
        with contextlib.ExitStack() as made:
            for server, topic in topics.items():
                made.enter_context(server.topic(topic, partitions))
                wait_until(lambda: serves(server, topic), "all partitions to be served")
                generate(server, topic, arguments, seconds)
            for _ in range(rounds):
                for server, topic in topics.items():
                    measured.note(what, server, *generate(server, topic, arguments, seconds))


def warm_up(servers, java, records, seconds):
    """Kafka and the Java client are slow until the JVM has compiled them. Every server gets at least one turn."""
    end = time.monotonic() + seconds
    while True:
        for server in servers:
            with server.topic():
                java.produce(server.bootstrap, records)
                java.consume(server.bootstrap, records)
        if time.monotonic() >= end:
            return


def main():
    options = argparse.ArgumentParser(prog="scripts/bench --against-kafka", description=__doc__)
    options.add_argument("--rounds", type=int, default=5)
    options.add_argument("--megabytes", type=int, default=1000, help="megabytes per run at maximum throughput")
    options.add_argument("--seconds", type=int, default=10, help="seconds per run at a fixed rate")
    options.add_argument("--warm-up-seconds", type=int, default=WARM_UP_SECONDS, help="seconds of load on Kafka and the Java client at the start")
    options.add_argument("--only", action="append", choices=CLIENTS, help="measure only with this client; may be repeated")
    options.add_argument("--out", type=Path, default=ROOT / "bench-results")
    options = options.parse_args()
    cores = sorted(os.sched_getaffinity(0))
    assert len(cores) > 1, "needs two cores"
    os.sched_setaffinity(0, cores[:1])
    with real.Kafka(free_port(1, 1), real.AS_INSTALLED) as kafka, running_cluster(controllers=1) as ours:
        os.sched_setaffinity(0, cores[1:2])
        pids = [ours.pid("broker"), ours.pid("controller")]
        servers = [
            Server(f"Kafka {real.VERSION}", kafka.bootstrap, [kafka.process.pid]),
            Server(f"Kafka {real.VERSION}, `flush.messages=1`", kafka.bootstrap, [kafka.process.pid], {"flush.messages": "1"}),
            Server("Millrace, flushed", ours.bootstrap, pids),
            Server("Millrace, `write.caching`", ours.bootstrap, pids, {"write.caching": "true"}),
        ]
        chosen = options.only or CLIENTS
        with Java() as java:
            warm_up(servers[:2], java, min(options.megabytes, WARM_UP_MEGABYTES) * 1000, options.warm_up_seconds)
            clients = [client for name, client in (("java", java), ("librdkafka", Librdkafka())) if name in chosen]
            measured = measure(servers, clients, options.rounds, options.megabytes, options.seconds)
        if "millrace-bench" in chosen:
            measure_generated(measured, servers, options.rounds, options.seconds)
    options.out.mkdir(exist_ok=True)
    (options.out / "against-kafka.json").write_text(json.dumps(measured.runs, indent=1))
    print("\n".join(measured.table()))


if __name__ == "__main__":
    main()
