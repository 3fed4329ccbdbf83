"""Three brokers, every record on all of them: whoever leads is killed while a client produces, and nothing acknowledged is lost."""

import contextlib
import ctypes
import os
import shutil
import signal
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType,
)

from cluster import Cluster, forget_memory, wait_until
from wire import Connection
from test_crash import PARTITIONS, Load, check_acknowledged_are_there, check_each_once_and_in_order, read_all

BROKERS = 3
KILLS = 3
PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT = 17, 0x4206, 0x4207


class Replicated(Cluster):
    """Whichever broker is dead, another one says where everything is."""

    @property
    def bootstrap(self):
        return ",".join(f"127.0.0.1:{self.port + number}" for number in range(BROKERS))


@pytest.fixture(scope="module")
def cluster():
    started = Replicated(controllers=1, brokers=BROKERS)
    try:
        started.run()
        yield started
    finally:
        print("\n".join(started.log_tails()))
        started.stop()
        started.remove()


def test_a_killed_leader_takes_nothing_acknowledged_with_it(cluster, topic):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    config = {"min.insync.replicas": "2"}
    new = NewTopic(topic, num_partitions=PARTITIONS, replication_factor=BROKERS, config=config)
    admin.create_topics([new])[topic].result(30)

    def partitions():
        return admin.list_topics(topic, timeout=20).topics[topic].partitions

    def all_in_sync():
        return all(len(partition.isrs) == BROKERS for partition in partitions().values())

    load = Load(cluster, topic, idempotent=True)
    load.wait_for_more()
    for _ in range(KILLS):
        leader = partitions()[0].leader
        cluster.kill("broker", leader)
        wait_until(lambda: partitions()[0].leader not in (leader, -1), "another leader")
        load.wait_for_more()
        cluster.start("broker", leader)
        wait_until(all_in_sync, "the broker that came back to be in sync")
    load.stop()
    found = read_all(cluster, topic)
    check_acknowledged_are_there(load, found)
    check_each_once_and_in_order(load, found)


@contextlib.contextmanager
def stuck(pid, name):
    """One thread of a process does not run, as under a debugger."""
    thread = next(int(task.name) for task in Path(f"/proc/{pid}/task").iterdir() if (task / "comm").read_text() == f"{name}\n")

    def ptrace(request):
        return ctypes.CDLL(None).ptrace(request, thread, None, None) == 0
    if not ptrace(PTRACE_SEIZE):
        pytest.skip("this user may not trace a process")
    assert ptrace(PTRACE_INTERRUPT)
    try:
        yield
    finally:
        wait_until(lambda: ptrace(PTRACE_DETACH), "the thread to be let go")


def test_a_broker_with_a_stuck_shard_says_so_and_leaves_its_partitions_to_others(cluster, topic):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(topic, num_partitions=1, replica_assignment=[[3, 1, 2]])])[topic].result(30)

    def in_sync():
        with Connection(cluster, broker=1) as connection:
            return sorted(connection.describe_partition(topic)[1])

    with stuck(cluster.pid("broker", 3), "shard-0"):
        wait_until(lambda: in_sync() == [1, 2], "the broker to be fenced")
        assert cluster.http("broker", 3, "/healthz") is None
        assert "\nmillrace_shards_stuck 1\n" in cluster.http("broker", 3, "/metrics")
    wait_until(lambda: in_sync() == [1, 2, 3], "it to be in sync again")
    assert cluster.http("broker", 3, "/healthz")


@pytest.mark.parametrize("in_sync_min", [1, 2])
def test_a_broker_that_lost_its_disk_does_not_lead_what_it_lacks(cluster, topic, in_sync_min):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    config = {"min.insync.replicas": str(in_sync_min)}
    new = NewTopic(topic, num_partitions=1, replica_assignment=[[2, 3]], config=config)
    admin.create_topics([new])[topic].result(30)

    def partition():
        return admin.list_topics(topic, timeout=20).topics[topic].partitions[0]

    producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    for number in range(100):
        producer.produce(topic, f"record {number}".encode() + bytes(2000), partition=0)
    assert producer.flush(30) == 0
    wait_until(lambda: sorted(partition().isrs) == [2, 3], "both replicas to be in sync")
    # In order, so that it knows later how far consumers could see.
    os.kill(cluster.pid("broker", 3), signal.SIGTERM)
    wait_until(lambda: not cluster.is_running("broker", 3), "the broker to end")
    wait_until(lambda: partition().isrs == [2], "one replica to be in sync alone")
    cluster.kill("broker", 2)
    forget_memory(cluster.data / "broker-2")
    shutil.rmtree(cluster.data / "broker-2")
    cluster.start("broker", 2)
    cluster.start("broker", 3)

    def records_kept():
        segments = (cluster.data / "broker-3" / "topics").glob(f"{topic}-*/0/*.log")
        return sum(segment.read_bytes().count(b"record ") for segment in segments)

    wait_until(lambda: len(admin.list_topics(topic, timeout=20).brokers) == BROKERS, "all brokers to be back")
    if in_sync_min == 2:
        # Nothing was acknowledged without the other one, so it may lead.
        wait_until(lambda: sorted(partition().isrs) == [2, 3], "the lost replica to be made again")
        assert (partition().leader, records_kept()) == (3, 100)
        return
    # The one that had everything for sure has lost it, and whether the other one has it nobody knows.
    assert (partition().leader, partition().isrs) == (-1, [])

    give_up = ConfigEntry("unclean.leader.election.enable", "true", incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[give_up])
    admin.incremental_alter_configs([resource])[resource].result(30)
    wait_until(lambda: sorted(partition().isrs) == [2, 3], "the operator's word to be taken")
    assert partition().leader == 3
    assert records_kept() == 100


def test_who_may_lead_without_being_in_sync_is_shown(cluster, topic):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    config = {"min.insync.replicas": "2"}
    new = NewTopic(topic, num_partitions=1, replica_assignment=[[1, 2, 3]], config=config)
    admin.create_topics([new])[topic].result(30)

    def described():
        with Connection(cluster, broker=1) as connection:
            return connection.describe_partition(topic)

    assert described() == ([1, 2, 3], [1, 2, 3], [])
    # Two are enough, so the first that is gone may lack what comes. From the second on nothing comes.
    cluster.kill("broker", 2)
    wait_until(lambda: described() == ([1, 2, 3], [1, 3], []), "the first to be out of sync")
    cluster.kill("broker", 3)
    wait_until(lambda: described() == ([1, 2, 3], [1], [3]), "the second to be eligible")
    cluster.start("broker", 2)
    cluster.start("broker", 3)
    wait_until(lambda: described() == ([1, 2, 3], [1, 2, 3], []), "all to be in sync again")
