"""Starts the clusters of the keyed benchmarks and creates their topic. Servers get all cores but the last, which is the client's."""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import real
from cluster import Cluster, free_port, wait_until
from confluent_kafka import admin
from generator import TOPIC, Generator
from lines import Line

CORES = sorted(os.sched_getaffinity(0))
SERVER_CORES, CLIENT_CORES = CORES[:-1] or CORES, CORES[-1:]

# Kafka's controller refuses an operation of more than 10,000 records.
PARTITIONS_PER_REQUEST = 5000
ADMIN_SECONDS = 300
# By default Kafka removes the files of a deleted topic a minute later, which would be during another run.
KAFKA_SETTINGS = "log.segment.delete.delay.ms=1000\nlog.initial.task.delay.ms=1000\nauto.create.topics.enable=false\n"
# With --port, Kafka's ports start this far above Millrace's.
KAFKA_PORT_OFFSET = 10


@dataclass(frozen=True)
class Target:
    """A running cluster whose topic is ready."""

    bootstrap: str
    broker_pids: list[int]
    # Kafka's first broker is also its controller, so Millrace's controller counts too.
    pids: list[int]
    # Bytes in Millrace's journals, which the brokers have yet to write to segments.
    journal_bytes: Callable[[], float] = lambda: 0.0


@contextlib.contextmanager
def on_server_cores() -> Iterator[None]:
    """Processes inherit the affinity of the thread that starts them."""
    os.sched_setaffinity(0, SERVER_CORES)
    try:
        yield
    finally:
        os.sched_setaffinity(0, CLIENT_CORES)


def connect(bootstrap: str) -> admin.AdminClient:
    """It logs only errors, and not the disconnection when its cluster is stopped."""
    return admin.AdminClient({"bootstrap.servers": bootstrap, "log_level": 3})


def create_topic(bootstrap: str, line: Line, configs: dict[str, str], generator: Generator) -> None:
    client = connect(bootstrap)
    wait_until(lambda: len(client.list_topics(timeout=ADMIN_SECONDS).brokers) == line.brokers, "all brokers to register")
    timeouts = {"operation_timeout": ADMIN_SECONDS, "request_timeout": ADMIN_SECONDS}
    configs = {"min.insync.replicas": str(min(2, line.replicas)), **configs}
    count = min(line.partitions, PARTITIONS_PER_REQUEST)
    client.create_topics([admin.NewTopic(TOPIC, count, line.replicas, config=configs)], **timeouts)[TOPIC].result()
    generator.open_partitions(bootstrap, count)
    while count < line.partitions:
        count = min(line.partitions, count + PARTITIONS_PER_REQUEST)
        client.create_partitions([admin.NewPartitions(TOPIC, count)], **timeouts)[TOPIC].result()
        generator.open_partitions(bootstrap, count)


@contextlib.contextmanager
def millrace(programs: Path, port: int | None, line: Line, configs: dict[str, str], generator: Generator) -> Iterator[Target]:
    """A new cluster for each run, so that its deferred writes never count against another server."""
    cluster = Cluster(controllers=1, brokers=line.brokers)
    cluster.port = port or cluster.port
    brokers = range(1, line.brokers + 1)

    def journal_bytes() -> float:
        pages = "".join(wait_until(lambda n=n: cluster.http("broker", n, "/metrics"), "the metrics") for n in brokers)
        return sum(float(row.split()[-1]) for row in pages.splitlines() if row.startswith("millrace_journal_used_bytes"))

    try:
        os.environ["MILLRACE_BIN"] = str(programs)
        with on_server_cores():
            cluster.run()
        create_topic(cluster.bootstrap, line, configs, generator)
        pids = [cluster.pid("broker", number) for number in brokers]
        yield Target(cluster.bootstrap, pids, [*pids, cluster.pid("controller")], journal_bytes)
        # A clean shutdown would write a checkpoint for every partition.
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    finally:
        try:
            if (cluster.data / "cluster.env").exists():
                cluster.stop()
        finally:
            cluster.remove()


class Kafka:
    """One cluster for all runs with the same number of brokers, because its JVMs need a warm-up."""

    def __init__(self, stack: contextlib.ExitStack, port: int | None, brokers: int) -> None:
        port = port + KAFKA_PORT_OFFSET if port else free_port(1, 4)
        self.nodes = []
        with on_server_cores():
            for index in range(brokers):
                role = real.BROKER_ONLY_SETTINGS + f"node.id={index + 1}\n" if index else ""
                node = real.Kafka(port + index, real.AS_INSTALLED, KAFKA_SETTINGS + role, controller=port + brokers)
                self.nodes.append(stack.enter_context(node))
        pids = [node.process.pid for node in self.nodes]
        self.target = Target(self.nodes[0].bootstrap, pids, pids)
        self.client = connect(self.target.bootstrap)

    @contextlib.contextmanager
    def topic(self, line: Line, generator: Generator) -> Iterator[None]:
        create_topic(self.target.bootstrap, line, {}, generator)
        yield
        self.client.delete_topics([TOPIC], operation_timeout=ADMIN_SECONDS, request_timeout=ADMIN_SECONDS)[TOPIC].result()
        wait_until(lambda: not any(any(node.data.glob(f"log/{TOPIC}-*")) for node in self.nodes), "Kafka to delete the topic", 600, 0.5)

    def set_flush(self, flush: bool) -> None:
        """Both settings use one topic, since a second topic of 10,000 partitions would double the open files."""
        operation, value = (admin.AlterConfigOpType.SET, "1") if flush else (admin.AlterConfigOpType.DELETE, None)
        change = admin.ConfigEntry("flush.messages", value, incremental_operation=operation)
        resource = admin.ConfigResource("topic", TOPIC, incremental_configs=[change])
        self.client.incremental_alter_configs([resource])[resource].result()

        def is_applied() -> bool:
            configs = self.client.describe_configs([resource])[resource].result()
            return bool(configs["flush.messages"].value == "1") == flush

        wait_until(is_applied, "flush.messages to change")
