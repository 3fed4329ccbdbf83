"""How each kind of server starts and stops, and the topic that it is measured with."""

import contextlib
import itertools
import os
import signal
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from unittest import mock

import real
from cluster import wait_until
from confluent_kafka import admin

from driver import host
from driver.clients import generator
from driver.report import progress

# Kafka's controller refuses an operation of more than 10,000 records.
PARTITIONS_PER_REQUEST = 5000
ADMIN_SECONDS = 300
TIMEOUTS = {"operation_timeout": ADMIN_SECONDS, "request_timeout": ADMIN_SECONDS}
# By default Kafka removes the files of a deleted topic a minute later, which would be during another run.
KAFKA_SETTINGS = "log.segment.delete.delay.ms=100\nlog.initial.task.delay.ms=1000\nauto.create.topics.enable=false\n"
# A server is calm when it uses less than this share of a core.
CALM_CORES = 0.2

TOPIC_NUMBERS = itertools.count(1)


class Topic(NamedTuple):
    name: str
    partitions: int
    replicas: int
    configs: dict[str, str]


class Server:
    """A running cluster, which has at most one topic of the driver's. Subclasses register their cleanup with an `ExitStack`."""

    brokers = 1
    calm_seconds_max = 20

    def __init__(self, port: int) -> None:
        self.port, self.bootstrap = port, f"127.0.0.1:{port}"
        self.topic: Topic | None = None

    @property
    def broker_pids(self) -> list[int]:
        raise NotImplementedError

    @property
    def pids(self) -> list[int]:
        """Kafka's first broker is also its controller, so Millrace's controller counts too."""
        return self.broker_pids

    @property
    def topic_name(self) -> str:
        assert self.topic, "the server has no topic"
        return self.topic.name

    def window(self) -> host.Window:
        return host.Window(self.broker_pids, self.pids)

    def metrics(self, *names: str) -> list[float]:
        """The sums of Millrace's metrics over all brokers and labels. Other servers report zeros."""
        return [0.0] * len(names)

    def connect(self) -> Any:
        """The client logs only errors, and not the disconnection when its cluster is stopped."""
        return admin.AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 3})

    def use_topic(self, partitions: int, replicas: int, configs: dict[str, str], name: str | None = None) -> None:
        """Keeps the current topic if it fits, and replaces it otherwise. Every partition of a new topic gets a first record."""
        if self.topic and (self.topic.partitions, self.topic.replicas) == (partitions, replicas) and self.reconfigure(configs):
            return
        self.drop_topic()
        name, client = name or f"bench-{next(TOPIC_NUMBERS)}", self.connect()
        wait_until(lambda: len(client.list_topics(timeout=ADMIN_SECONDS).brokers) == self.brokers, "all brokers to register")
        count, settings = min(partitions, PARTITIONS_PER_REQUEST), {"min.insync.replicas": str(min(2, replicas)), **configs}
        client.create_topics([admin.NewTopic(name, count, replicas, config=settings)], **TIMEOUTS)[name].result()
        self.topic = Topic(name, partitions, replicas, configs)
        self.open_partitions(count)
        while count < partitions:
            count = min(partitions, count + PARTITIONS_PER_REQUEST)
            client.create_partitions([admin.NewPartitions(name, count)], **TIMEOUTS)[name].result()
            self.open_partitions(count)

    def open_partitions(self, count: int) -> None:
        generator.open_partitions(self.bootstrap, self.topic_name, count)

    def reconfigure(self, configs: dict[str, str]) -> bool:
        """Whether the current topic has these configs afterwards."""
        return self.topic is not None and self.topic.configs == configs

    def drop_topic(self) -> None:
        """Returns when the files are gone, so that neither their deletion nor deferred writes count against the next run."""
        if self.topic:
            name, self.topic = self.topic.name, None
            self.delete_topic(name)

    def delete_topic(self, name: str) -> None:
        client = self.connect()
        client.delete_topics([name], **TIMEOUTS)[name].result()
        wait_until(lambda: not self.has_files(name), "the topic's files to be deleted", 600, 0.1)
        self.wait_until_calm()

    def has_files(self, topic: str) -> bool:
        return False

    def empty_cache(self) -> None:
        """Afterwards all records of the topic come from the disk. They must be synced."""
        raise NotImplementedError

    def wait_until_calm(self) -> None:
        deadline = time.monotonic() + self.calm_seconds_max
        while time.monotonic() < deadline:
            window = self.window()
            time.sleep(0.1)
            if window.close()["server_cores"] < CALM_CORES:
                return


class Millrace(Server):
    def __init__(self, stack: contextlib.ExitStack, cluster: Any, environment: dict[str, str]) -> None:
        """`cluster` is a `Cluster` of the tests that has not run yet. Its brokers have one shard for each of this thread's cores."""
        super().__init__(cluster.port)
        self.cluster, self.brokers, self.environment = cluster, cluster.brokers, environment
        self.cores = sorted(os.sched_getaffinity(0))
        stack.callback(cluster.remove)
        stack.push(self.stop)
        with self.launching():
            cluster.run()

    @contextlib.contextmanager
    def launching(self) -> Iterator[None]:
        with host.on_cores(self.cores), mock.patch.dict(os.environ, self.environment):
            yield

    def end_broker(self, number: int) -> None:
        """A clean shutdown would write a checkpoint for every partition. An instrumented build needs it to write its profile."""
        if "LLVM_PROFILE_FILE" not in os.environ:
            os.kill(self.cluster.pid("broker", number), signal.SIGKILL)
            return
        self.shut_down(number)

    def shut_down(self, number: int) -> None:
        os.kill(self.cluster.pid("broker", number), signal.SIGTERM)
        wait_until(lambda: not self.cluster.is_running("broker", number), "the broker to shut down", 120, 0.1)

    def empty_cache(self) -> None:
        """The tail does not outlast a clean stop."""
        for number in range(1, self.brokers + 1):
            self.shut_down(number)
            with self.launching():
                self.cluster.start("broker", number)

    def stop(self, _: object, failure: BaseException | None, __: object) -> None:
        if isinstance(failure, Exception):
            progress("\n".join(self.cluster.log_tails(10)))
        for number in range(1, self.brokers + 1):
            with contextlib.suppress(OSError, KeyError):
                self.end_broker(number)
        try:
            with self.launching():
                self.cluster.stop()
        except AssertionError:
            # There is nothing to stop if the start failed early.
            if (self.cluster.data / "cluster.env").exists():
                raise

    @property
    def broker_pids(self) -> list[int]:
        return [self.cluster.pid("broker", number) for number in range(1, self.brokers + 1)]

    @property
    def pids(self) -> list[int]:
        return [*self.broker_pids, self.cluster.pid("controller")]

    def metrics(self, *names: str) -> list[float]:
        pages = (wait_until(lambda n=n: self.cluster.http("broker", n, "/metrics"), "the metrics") for n in range(1, self.brokers + 1))
        lines = "".join(pages).splitlines()
        return [sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{"))) for name in names]

    def operate(self, program: str, *arguments: object) -> str:
        """The output of a command of `millrace-PROGRAM`, or of `millrace` if that is empty."""
        done = self.cluster.execute(program, *arguments)
        if done.returncode != 0:
            raise RuntimeError(f"{arguments} failed: {done.stderr}")
        return str(done.stdout)

    def delete_topic(self, name: str) -> None:
        # The programs of a baseline may be too old to retain deleted topics.
        setting = ["cluster", "config", "--set", "deleted.topic.retention.ms=0", "-b", self.bootstrap]
        self.cluster.execute("", *setting)
        super().delete_topic(name)

    def has_files(self, topic: str) -> bool:
        return any(self.cluster.data.glob(f"broker-*/topics/{topic}-*"))


class Kafka(Server):
    # Its compiler threads can stay busy for much longer.
    calm_seconds_max = 3

    def __init__(self, stack: contextlib.ExitStack, port: int, brokers: int, settings: Callable[[int], str]) -> None:
        super().__init__(port)
        self.brokers, self.nodes = brokers, []
        for index in range(brokers):
            role = real.BROKER_ONLY_SETTINGS + f"node.id={index + 1}\n" if index else ""
            node = real.Kafka(port + index, real.AS_INSTALLED, KAFKA_SETTINGS + role + settings(port + index), controller=port + brokers)
            self.nodes.append(stack.enter_context(node))

    @property
    def broker_pids(self) -> list[int]:
        return [node.process.pid for node in self.nodes]

    def has_files(self, topic: str) -> bool:
        return any(any(node.data.glob(f"log/{topic}-*")) for node in self.nodes)

    def empty_cache(self) -> None:
        for path in (path for node in self.nodes for path in node.data.glob(f"log/{self.topic_name}-*/*.log")):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def reconfigure(self, configs: dict[str, str]) -> bool:
        """Changes `flush.messages` in place, because Kafka takes minutes to replace a topic of 10,000 partitions."""
        assert self.topic
        if configs != self.topic.configs:
            client, value = self.connect(), configs.get("flush.messages")
            operation = admin.AlterConfigOpType.SET if value else admin.AlterConfigOpType.DELETE
            change = admin.ConfigEntry("flush.messages", value, incremental_operation=operation)
            resource = admin.ConfigResource("topic", self.topic.name, incremental_configs=[change])
            client.incremental_alter_configs([resource])[resource].result()

            def is_applied() -> bool:
                return (client.describe_configs([resource])[resource].result()["flush.messages"].value == "1") == (value == "1")

            wait_until(is_applied, "flush.messages to change")
            self.topic = self.topic._replace(configs=configs)
        return True
