"""Scenarios that run on three brokers, Kafka's or Millrace's: what they can ask of the cluster, and how its brokers stop and start."""

import contextlib
import os
import signal
import uuid
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from broker import Broker, scenario
from cluster import Cluster, wait_until
from group_client import Group

Response = dict[str, Any]

BROKER_IDS = (1, 2, 3)
TOPIC, BROKER = 2, 4
SET, DELETE = 0, 1
ADMIN_TIMEOUT_MS = 20_000

# The names of the scenarios that need three brokers.
CLUSTER_SCENARIOS: set[str] = set()


class Servers(Protocol):
    """Broker n listens on `port + n - 1`. Broker 1 never stops."""

    port: int

    def stop_broker(self, number: int) -> None:
        """Sends SIGTERM and waits for the process to exit."""

    def start_broker(self, number: int) -> None: ...


class Millrace:
    """A running Millrace cluster, configured like `real.KafkaCluster`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.port = cluster, cluster.port
        rebalance_at_once(cluster.bootstrap)

    def stop_broker(self, number: int) -> None:
        os.kill(self.cluster.pid("broker", number), signal.SIGTERM)
        wait_until(lambda: not self.cluster.is_running("broker", number), f"broker {number} to stop")

    def start_broker(self, number: int) -> None:
        self.cluster.start("broker", number)


def rebalance_at_once(bootstrap: str) -> None:
    """Turns off Millrace's initial rebalance delay. Kafka has that setting in its properties file."""
    with contextlib.closing(Broker(bootstrap, "")) as broker:
        resources = config_change(BROKER, "", {"group.initial.rebalance.delay.ms": "0"})
        response = broker.do("IncrementalAlterConfigs", resources=resources)["responses"][0]
        assert response["error_code"] == 0, response


def config_change(kind: int, name: str, configs: dict[str, str | None]) -> list[Response]:
    changes = [{"name": key, "config_operation": DELETE if value is None else SET, "value": value} for key, value in configs.items()]
    return [{"resource_type": kind, "resource_name": name, "configs": changes}]


def cluster_scenario(play: Callable[["ThreeBrokers"], None]) -> Callable[["ThreeBrokers"], None]:
    CLUSTER_SCENARIOS.add(f"{play.__module__.removeprefix('scenarios.')}.{play.__name__}")
    return scenario(play)


class ThreeBrokers(Broker):
    """The cluster during one scenario. Requests go to broker 1, or through `at` to another one."""

    def __init__(self, servers: Servers, name: str) -> None:
        super().__init__(f"127.0.0.1:{servers.port}", name)
        self.servers = servers
        self.normal.brokers = len(BROKER_IDS)
        self.stopped: set[int] = set()
        self.peers: dict[int, Broker] = {}
        self.cleanup = contextlib.ExitStack()

    def at(self, number: int) -> Broker:
        if number not in self.peers:
            peer = self.peers[number] = Broker(f"127.0.0.1:{self.servers.port + number - 1}", self.prefix)
            peer.transcript, peer.normal = self.transcript, self.normal
        return self.peers[number]

    def finish(self) -> None:
        """Leaves the cluster as the next scenario expects it, also after a failure."""
        for number in sorted(self.stopped):
            self.start(number)
        self.cleanup.close()
        for peer in self.peers.values():
            peer.close()
        self.close()

    def stop(self, number: int) -> None:
        self.at(number).close()
        self.servers.stop_broker(number)
        self.stopped.add(number)
        self.await_brokers()

    def start(self, number: int) -> None:
        self.servers.start_broker(number)
        self.stopped.remove(number)
        self.await_brokers()

    def running(self) -> list[int]:
        return [number for number in BROKER_IDS if number not in self.stopped]

    def await_brokers(self) -> None:
        def listed(number: int) -> list[int]:
            metadata = self.at(number).do("Metadata", topics=[])
            return sorted(broker["node_id"] for broker in metadata["brokers"]) if metadata else []

        wait_until(lambda: all(listed(number) == self.running() for number in self.running()), "all brokers to list each other")

    # --- Topics

    def create(self, name: str, *replicas: Sequence[int], **configs: object) -> str:
        """Creates a topic with one partition for each list of replicas, and waits until the leaders serve it."""
        topic = self.fresh(name)
        assignments = [{"partition_index": index, "broker_ids": brokers} for index, brokers in enumerate(replicas)]
        settings = [{"name": key.replace("_", "."), "value": str(value)} for key, value in configs.items()]
        wanted = {"name": topic, "num_partitions": -1, "replication_factor": -1, "assignments": assignments, "configs": settings}
        created = self.do("CreateTopics", topics=[wanted], timeout_ms=ADMIN_TIMEOUT_MS)["topics"][0]
        assert created["error_code"] == 0, created
        self.normal.know("id", created["topic_id"], f"id of {topic}")
        self.await_partitions(topic, len(replicas))
        for index, brokers in enumerate(replicas):
            self.await_leader(topic, brokers[0], index)
        return topic

    def fresh(self, name: str) -> str:
        """The name of a topic that does not exist, and that is deleted when the scenario ends."""
        topic = f"{self.prefix}-{name}"
        self.remove(topic)
        self.cleanup.callback(self.remove, topic)
        return topic

    def partitions(self, topic: str, number: int = 1) -> list[Response]:
        """The partitions in one broker's metadata. The order of an ISR has no meaning, so it is sorted."""
        partitions = self.at(number).do("DescribeTopicPartitions", topics=[{"name": topic}])["topics"][0]["partitions"]
        return [{**partition, "isr_nodes": sorted(partition["isr_nodes"])} for partition in partitions]

    def await_partitions(self, topic: str, count: int) -> list[Response]:
        self.until(f"{count} partitions", lambda: all(len(self.partitions(topic, number)) == count for number in self.running()))
        return self.partitions(topic)

    def await_leader(self, topic: str, number: int, partition: int = 0) -> None:
        self.until(f"broker {number} to serve {topic}", lambda: self.at(number).end(topic, partition) >= 0)

    def state(self, case: str, topic: str, **expected: object) -> None:
        """Records partition 0 once every broker shows the expected fields. If that never happens, the record shows the difference."""

        def reached() -> bool:
            return all(expected.items() <= self.partitions(topic, number)[0].items() for number in self.running())

        with contextlib.suppress(AssertionError):
            self.until(case, reached)
        self.note(f"DescribeTopicPartitions: {case}", self.partitions(topic)[0])

    def configure(self, case: str, kind: int, name: str, configs: dict[str, str | None]) -> None:
        """Sets configs, or deletes those whose value is None. A broker's configs are sent to that broker and end with the scenario."""
        broker = self.at(int(name) if kind == BROKER else 1)
        response = broker.do("IncrementalAlterConfigs", resources=config_change(kind, name, configs))["responses"][0]
        self.note(f"IncrementalAlterConfigs: {case}", {"error_code": response["error_code"]})
        if kind == BROKER:
            self.cleanup.callback(broker.do, "IncrementalAlterConfigs", resources=config_change(kind, name, dict.fromkeys(configs)))

    def reassign(self, case: str, topic: str, replicas: list[int] | None, **fields: object) -> None:
        """Reassigns partition 0, or cancels its reassignment."""
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "replicas": replicas}]}]
        response = self.do("AlterPartitionReassignments", topics=topics, **fields)["responses"][0]["partitions"][0]
        self.note(f"AlterPartitionReassignments: {case}", {"error_code": response["error_code"]})

    def reassignments(self, case: str, topic: str) -> None:
        self.ask("ListPartitionReassignments", 0, case, topics=[{"name": topic, "partition_indexes": [0]}])

    def elect(self, case: str, topic: str, unclean: bool = False) -> None:
        self.ask("ElectLeaders", 2, case, election_type=int(unclean), topic_partitions=[{"topic": topic, "partitions": [0]}])

    # --- Groups

    def group(self, topics: dict[str, str]) -> Group:
        """A new group whose responses are recorded."""
        group = Group(self, f"{self.prefix}-{uuid.uuid4().hex}", topics, self.note)
        self.cleanup.callback(group.close)
        return group

    def group_topics(self) -> dict[str, str]:
        """Topic `a` with three partitions and topic `b` with one."""
        return {"a": self.create("a", [1], [1], [1]), "b": self.create("b", [1])}
