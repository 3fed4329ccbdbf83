"""Keyed load over many partitions goes through the journal, and SIGKILL loses nothing. MILLRACE_KILLS sets the number of kills."""

import os
import random
import shutil
import subprocess
import time

import confluent_kafka
import pytest
import test_crash
from cluster import SCRIPTS, forget_memory, running_cluster, wait_until
from libraries import create_topic
from test_crash import Load, check_acknowledged_are_there, check_each_once_and_in_order, number_of
from wire import NONE, Connection, batch

KILLS = int(os.environ.get("MILLRACE_KILLS", "4"))
PARTITIONS = 64


@pytest.fixture(autouse=True)
def many_partitions(monkeypatch):
    monkeypatch.setattr(test_crash, "PARTITIONS", PARTITIONS)


def metric(cluster, name):
    lines = (cluster.http("broker", 1, "/metrics") or "").splitlines()
    return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith(name + "{"))


def wait_until_journaled(cluster, load):
    wait_until(lambda: load.faults or metric(cluster, "millrace_journal_used_bytes") > 0, "records in the journal")
    load.wait_for_more()


def read_all(cluster, topic):
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "unused", "enable.partition.eof": True})
    consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    found, ended = {partition: [] for partition in range(PARTITIONS)}, set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(60)
        if message.error():
            assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF
            ended.add(message.partition())
        else:
            assert message.offset() == len(found[message.partition()])
            found[message.partition()].append(number_of(message.value()))
    consumer.close()
    return found


def broker_log(cluster):
    return (cluster.data / "logs/broker-1.log").read_text()


def test_the_journal_grows_under_many_partitions_and_is_replayed_after_a_power_loss(topic, monkeypatch):
    partitions, value = 500, bytes(20_000)
    monkeypatch.setenv("MILLRACE_SHARDS", "1")
    with running_cluster(controllers=1) as cluster, Connection(cluster) as connection:
        assert connection.create_topic(topic, partitions) == NONE
        initial_bytes = wait_until(lambda: metric(cluster, "millrace_journal_size_bytes"), "the journal")
        producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "linger.ms": 0})
        results = []

        def holds_more_than_at_first():
            for partition in range(partitions):
                producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: results.append(error))
            assert producer.flush(120) == 0
            return metric(cluster, "millrace_journal_used_bytes") > initial_bytes

        wait_until(holds_more_than_at_first, "the journal to grow", 180, every=1)
        assert set(results) == {None}
        cluster.kill("broker")
        forget_memory(cluster.data)
        cluster.start("broker")
        command = ["kcat", "-q", "-b", cluster.bootstrap, "-t", topic, "-C", "-e", "-X", "check.crcs=true", "-f", "%S\n"]
        sizes = subprocess.run(command, capture_output=True, check=True, timeout=180).stdout.split()
        assert sizes == [b"%d" % len(value)] * len(results)
        assert "cannot replay" not in broker_log(cluster)


def test_kills_lose_nothing_with_or_without_shared_memory(topic):
    with running_cluster(controllers=1) as cluster:
        create_topic(cluster.bootstrap, topic, partitions=PARTITIONS)
        load = Load(cluster, topic, idempotent=True, pause=0.001, padding_bytes=1000)
        for kill in range(KILLS):
            wait_until_journaled(cluster, load)
            time.sleep(random.random() / 4)
            cluster.kill("broker")
            if kill % 2:
                # As after a reboot: only the journal has the newest records.
                forget_memory(cluster.data)
            cluster.start("broker")
        load.wait_for_more()
        load.stop()
        found = read_all(cluster, topic)
        check_acknowledged_are_there(load, found)
        check_each_once_and_in_order(load, found)
        assert broker_log(cluster).count("recovered unwritten records") == KILLS
        assert "cannot replay" not in broker_log(cluster)
        cluster.stop()
        assert not list(cluster.data.glob("broker-1/journal-*.active"))


@pytest.mark.parametrize(("shards", "open_files"), [(1, 120), (8, 256)])
def test_a_restart_needs_few_file_descriptors(topic, monkeypatch, shards, open_files):
    partitions = 600
    monkeypatch.setenv("MILLRACE_SHARDS", str(shards))
    with running_cluster(controllers=1) as cluster:
        create_topic(cluster.bootstrap, topic, partitions=partitions)
        wait_until(lambda: metric(cluster, "millrace_journal_size_bytes"), "the journal")
        producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
        for partition in range(partitions):
            producer.produce(topic, b"x", partition=partition)
        assert producer.flush(120) == 0
        # A shard uses its journal only while several logs append at once. One request for all partitions ensures that on a slow machine.
        with Connection(cluster, wait_seconds=120) as connection:
            assert connection.produce_to_each(topic, batch([b"x"]), range(partitions), wait_ms=120_000) == [NONE] * partitions
        cluster.kill("broker")
        subprocess.run(["prlimit", f"--nofile={open_files}", SCRIPTS / "start", "broker", "1", "--data", cluster.data], check=True)
        assert "recovered unwritten records" in broker_log(cluster)
        assert "cannot open the partition's log yet" not in broker_log(cluster)
        command = ["kcat", "-q", "-b", cluster.bootstrap, "-t", topic, "-C", "-e"]
        assert subprocess.run(command, capture_output=True, check=True, timeout=180).stdout.split() == [b"x"] * 2 * partitions


def test_a_journal_on_another_disk_is_used_and_its_loss_is_reported(topic, tmp_path, monkeypatch):
    monkeypatch.setenv("MILLRACE_JOURNAL_DIR", str(tmp_path / "fast"))
    with running_cluster(controllers=1) as cluster:
        create_topic(cluster.bootstrap, topic, partitions=PARTITIONS)
        load = Load(cluster, topic, idempotent=True, pause=0.001)
        wait_until_journaled(cluster, load)
        load.stop()
        cluster.kill("broker")
        assert list((tmp_path / "fast").glob("*.journal"))
        assert not (cluster.data / "broker-1/journal").exists()
        forget_memory(cluster.data)
        shutil.rmtree(tmp_path / "fast")
        with pytest.raises(AssertionError):
            cluster.start("broker")
        assert "Mount its disk" in broker_log(cluster)
        (tmp_path / "fast").mkdir()
        cluster.start("broker")
        assert "cannot replay all of a journal" in broker_log(cluster)
        wait_until(lambda: metric(cluster, "millrace_replica_events_total") >= PARTITIONS, "reports of incomplete replicas")
