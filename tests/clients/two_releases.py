"""`scripts/soak --upgrade`: rolls a cluster of the last release's programs to this build, back, and forward again, under load.

The last release must be built first, so the test suite leaves this file out."""

import os
import signal
import threading
import time
from pathlib import Path

import confluent_kafka
import pytest

from launcher import wait_until
from libraries import create_topic
from release_cluster import ReleaseCluster, current_programs
from test_crash import PARTITIONS, Load, check_acknowledged_are_there, check_each_once_and_in_order, read_all
from test_upgrade import NOW, SNAPSHOT_BYTES, Metadata

RELEASED_LEVEL = 12
CONTROLLERS = [("controller", number) for number in (1, 2, 3)]
BROKERS = [("broker", number) for number in (1, 2, 3)]
SECONDS_MAX = 120


class MixedCluster(ReleaseCluster):
    """Each server runs the programs that were chosen when it started."""

    @property
    def bootstrap(self) -> str:
        return ",".join(self.listen_address(*broker) for broker in BROKERS)

    def replace(self, kind: str, number: int, programs: Path, how: signal.Signals) -> None:
        self.stop(kind, number, how)
        self.programs = programs
        self.spawn(kind, number)
        self.wait_ready(kind, number)


class Transactions:
    """Commits the even numbers and aborts the odd ones, until it is stopped."""

    def __init__(self, cluster: MixedCluster, topic: str) -> None:
        self.topic = topic
        self.committed: list[int] = []
        self.faults: list[Exception] = []
        self.producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic})
        self.producer.init_transactions(SECONDS_MAX)
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.work, daemon=True)
        self.thread.start()

    def work(self) -> None:
        number = 0
        try:
            while not self.stopping.wait(0.02):
                self.producer.begin_transaction()
                self.producer.produce(self.topic, b"%d" % number, partition=0)
                self.producer.flush(SECONDS_MAX)
                if number % 2:
                    self.producer.abort_transaction(SECONDS_MAX)
                else:
                    self.producer.commit_transaction(SECONDS_MAX)
                    self.committed.append(number)
                number += 1
        except confluent_kafka.KafkaException as fault:
            self.faults.append(fault)

    def wait_for_more(self) -> None:
        mark = len(self.committed) + 2
        wait_until(lambda: self.faults or len(self.committed) >= mark, "transactions", seconds=SECONDS_MAX)
        assert not self.faults, self.faults

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()
        assert not self.faults, self.faults


def read_committed(cluster: MixedCluster, topic: str) -> list[int]:
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "enable.partition.eof": True})
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    numbers = []
    while (message := consumer.poll(SECONDS_MAX)).error() is None:
        numbers.append(int(message.value()))
    consumer.close()
    return numbers


def is_in_sync(cluster: MixedCluster, topic: str) -> bool:
    admin = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap})
    partitions = admin.list_topics(topic, timeout=SECONDS_MAX).topics[topic].partitions.values()
    return len(partitions) > 0 and all(len(it.isrs) == len(BROKERS) for it in partitions)


def finalized(cluster: MixedCluster) -> set[int]:
    return {row["finalized"] for row in cluster.ask("features")}


def test_a_cluster_of_the_last_release_rolls_forward_and_back_and_loses_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SNAPSHOT_BYTES, "8192")
    old = Path(os.environ["MILLRACE_RELEASE_BIN"])
    new = current_programs()
    with MixedCluster(old, tmp_path, brokers=len(BROKERS)) as cluster:
        for server in CONTROLLERS + BROKERS:
            cluster.spawn(*server)
        for server in CONTROLLERS + BROKERS:
            cluster.wait_ready(*server)
        for topic in ["records", "transactions"]:
            create_topic(cluster.bootstrap, topic, partitions=PARTITIONS, replicas=3, min_insync_replicas=2)
        load = Load(cluster, "records", idempotent=True)
        metadata = Metadata(cluster, "records")
        transactions = Transactions(cluster, "transactions")
        clients = [load, metadata, transactions]

        def roll(servers: list[tuple[str, int]], programs: Path, how: signal.Signals) -> None:
            for server in servers:
                started = time.monotonic()
                cluster.replace(*server, programs, how)
                for client in clients:
                    client.wait_for_more()
                wait_until(lambda: is_in_sync(cluster, "records") and is_in_sync(cluster, "transactions"), "full ISRs", every=0.5)
                print(*server, "runs", programs, f"after {how.name} and {time.monotonic() - started:.1f} s")

        roll(CONTROLLERS + BROKERS, new, signal.SIGTERM)
        assert finalized(cluster) == {RELEASED_LEVEL}
        roll(BROKERS + CONTROLLERS, old, signal.SIGTERM)
        # The manual's order is controllers first. Nothing may be lost in the other order either.
        roll(BROKERS + CONTROLLERS, new, signal.SIGKILL)
        raised = cluster.run("controller", "features", "--raise", NOW)
        assert raised.returncode == 0, raised
        wait_until(lambda: finalized(cluster) == {NOW}, "the level everywhere")
        roll(CONTROLLERS + BROKERS, new, signal.SIGKILL)
        for client in clients:
            client.stop()

        found = read_all(cluster, "records")
        check_acknowledged_are_there(load, found)
        check_each_once_and_in_order(load, found)
        assert read_committed(cluster, "transactions") == transactions.committed
        consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "upgrade"})
        assert set(metadata.created) <= set(consumer.list_topics(timeout=30).topics)
        assert consumer.committed([confluent_kafka.TopicPartition("records", 0)], timeout=30)[0].offset == metadata.committed
        consumer.close()
        print(f"{load.count()} records, {len(transactions.committed)} transactions and {len(metadata.created)} topics are there")
    cluster.remove()
