"""`scripts/bench --mirror`."""

import argparse
import contextlib
import os
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import real
from applications import jvm, mirror_maker
from confluent_kafka import KafkaException, TopicPartition, admin

from driver import host, report
from driver.clients import generator
from driver.lab import Lab
from driver.options import Parser, unique
from driver.ratios import CPU, RATE, Ratio
from driver.rounds import Run, interleaved
from driver.servers import Kafka, Millrace, Server
from driver.suites.base import Suite
from driver.warm_up import Loads
from driver.workloads import RECORD_BYTES

COPIERS = ["millrace", "mirror-maker"]
CASES = ["copy", "partitions"]
# The Java producer's default.
BATCH_BYTES = 16 << 10
# The heap that connect-mirror-maker.sh sets.
MIRROR_MAKER_OPTIONS = (*real.AS_INSTALLED, "-Xms256m", "-Xmx2g", "-XX:-UsePerfData")
INTERNAL_TOPICS = ["checkpoints.topic", "heartbeats.topic", "offset-syncs.topic", "offset.storage", "status.storage", "config.storage"]
STALL_SECONDS_MAX = 180
COLUMNS = {"MB/s": RATE, "CPU s/GB": CPU, "Cores": "server_cores", "Broker's peak MB": "peak_memory_megabytes"}
RATIOS = [Ratio("copy", RATE, 2, "mirror-maker"), Ratio("copy", CPU, 0.2, "mirror-maker")]
Ends = dict[TopicPartition, admin.OffsetSpec]


class MirrorLab(Lab):
    def millrace_environment(self, stack: contextlib.ExitStack, port: int) -> dict[str, str]:
        return {"MILLRACE_MEMORY": f"{self.options.memory}MiB"}


class Mirror(Suite):
    """Copies a preloaded topic into Millrace with `millrace mirror` and with MirrorMaker 2, in interleaved runs.

    The CPU time is that of the destination and MirrorMaker. The destination flushes every batch in both cases."""

    name = "mirror"
    lab_class = MirrorLab
    server_cores = host.CORES

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(CASES, "case")
        parser.servers(COPIERS)
        parser.add_argument("--source", choices=["kafka", "millrace"], default="kafka", help="the source (default: %(default)s)")
        parser.rounds(3, warm_up_seconds=30)
        parser.number("--megabytes", 5000, "measured part of the copy")
        parser.number("--lead-in-megabytes", 1000, "copied before the measurement, so that MirrorMaker is warm")
        parser.number("--partitions", 5000, "the `partitions` case copies a topic with this many, and one with a tenth", 10)
        parser.number("--memory", 512, "the destination's memory budget in MiB")
        options = parser.parse_args(arguments)
        options.only, options.server = unique(options.only or CASES), unique(options.server or COPIERS)
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        kafka.use_topic(8, 1, {})
        fill(kafka, 200)

        def fetch() -> float:
            window = kafka.window()
            if error := generator.run(kafka.bootstrap, kafka.topic_name, [], "consume")["error"]:
                raise RuntimeError(error)
            return float(window.close()["server_cpu_seconds"])

        return {"fetch": fetch}

    def run(self) -> None:
        options, lab = self.options, self.lab
        source = lab.server("kafka") if options.source == "kafka" else lab.start(lab.stack, "millrace-second", 1)
        if "copy" in options.only:
            source.use_topic(8, 1, {})
            fill(source, options.lead_in_megabytes + options.megabytes)
            for number, copier in interleaved(options.server, options.rounds):
                self.record("copy", copier, number, self.measure(source, options.lead_in_megabytes, copier), COLUMNS)
        if "partitions" in options.only:
            for partitions in (options.partitions // 10, options.partitions):
                source.use_topic(partitions, 1, {})
                fill(source, options.lead_in_megabytes)
                self.compare(f"partitions-{partitions}", ["millrace"], COLUMNS, partial(self.measure, source, 0))

    def measure(self, source: Server, lead_in_megabytes: int, copier: str) -> Run:
        """Each run has a new destination."""
        assert source.topic
        ends = {TopicPartition(source.topic_name, number): admin.OffsetSpec.latest() for number in range(source.topic.partitions)}
        total = count_records(source.connect(), ends)
        with self.lab.single_run("millrace"):
            destination = self.lab.server("millrace")
            assert isinstance(destination, Millrace)
            with copying(copier, source, destination, self.lab.scratch) as pids:
                lead_in = lead_in_megabytes * 1_000_000 // RECORD_BYTES
                first = wait_for_records(destination, ends, lead_in) if lead_in else 0
                window = host.Window(destination.broker_pids, destination.pids + pids)
                last = wait_for_records(destination, ends, total)
                run = window.close()
            peak = destination.cluster.resident_bytes("broker", 1, peak=True)
        os.sync()
        if first >= total or last != total:
            return {"error": f"the copy had {first} of {total} records after the lead-in, and {last} at the end"}
        megabytes = (last - first) * RECORD_BYTES / 1e6
        figures = {RATE: megabytes / run["seconds"], CPU: 1000 * run["server_cpu_seconds"] / megabytes}
        return run | figures | {"megabytes": megabytes, "peak_memory_megabytes": peak / 1e6}

    def tables(self) -> str:
        verdicts = (ratio.cells(self.runs) for ratio in RATIOS if ratio.workload in self.runs)
        rows = ([case, name, *report.medians(runs, COLUMNS)] for case, by_copier in self.runs.items() for name, runs in by_copier.items())
        targets = report.table(["Millrace", "Result", "Rounds", "Target", "Status"], verdicts)
        return f"{targets}\n\n{report.table(['Case', 'Copier', *COLUMNS], rows)}"


def fill(server: Server, megabytes: int) -> None:
    assert server.topic
    # `--bytes` includes the headers of records and batches, which are under 2%.
    shape = ["--batch-bytes", BATCH_BYTES, "--partitions", server.topic.partitions, "--bytes", megabytes * 1_020_000]
    if error := generator.run(server.bootstrap, server.topic_name, [], *generator.PRODUCE, *shape)["error"]:
        raise RuntimeError(f"cannot fill the topic: {error}")
    os.sync()
    server.wait_until_calm()


def count_records(client: admin.AdminClient, ends: Ends) -> int:
    return sum(end.result().offset for end in client.list_offsets(ends, request_timeout=10).values())


def wait_for_records(server: Server, ends: Ends, count: int) -> int:
    client, latest, changed_at, failure = server.connect(), 0, time.monotonic(), None
    while time.monotonic() - changed_at < STALL_SECONDS_MAX:
        try:
            if (current := count_records(client, ends)) >= count:
                return current
            if current > latest:
                latest, changed_at = current, time.monotonic()
        except KafkaException as error:
            # The topic does not exist yet, or its logs are being opened. librdkafka would keep that in its cache.
            client, failure = server.connect(), error
        time.sleep(0.1)
    raise RuntimeError(f"the copy has stopped at {latest} of {count} records") from failure


@contextlib.contextmanager
def copying(copier: str, source: Server, destination: Millrace, directory: Path) -> Iterator[list[int]]:
    """Starts a copy, and yields the processes that it needs besides the two clusters."""
    if copier == "millrace":
        mirror_maker.shell(destination.cluster, f"millrace mirror create bench --source {source.bootstrap} --topic {source.topic_name}")
        yield []
        return
    # The migration page's configuration, with one replica and one task for each core.
    page = mirror_maker.code_blocks(source.bootstrap, destination.bootstrap)[0]
    changes = {"kafka->millrace.topics": source.topic_name, "replication.factor": 1, "tasks.max": len(host.CORES)}
    changes |= {f"{topic}.replication.factor": 1 for topic in INTERNAL_TOPICS}
    file = directory / "mm2.properties"
    file.write_text(page + "".join(f"{key} = {value}\n" for key, value in changes.items()))
    with contextlib.ExitStack() as stack:
        with host.on_cores(host.CORES):
            running = jvm.running("mirror-maker", directory / "mm2.log", mirror_maker.MIRROR_MAKER, file, options=MIRROR_MAKER_OPTIONS)
            program = stack.enter_context(running)
        yield [program.process.pid]
