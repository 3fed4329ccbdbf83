"""Transactions through stock clients and Kafka's tool, on three brokers."""

import asyncio
import contextlib
import subprocess
import sys

import aiokafka
import kafka
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import ROOT, running_cluster, wait_until
from metrics_reference import samples
from skips import needs

sys.path.append(str(ROOT / "tests/conformance"))

import real  # noqa: E402

PARTITIONS = 6
SECONDS = 60


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(controllers=1, brokers=3) as cluster:
        yield cluster


def create(cluster, topic, **configs):
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(topic, PARTITIONS, config=configs)])[topic].result()


def producer_of(cluster, name, **settings):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": name, **settings})
    producer.init_transactions(SECONDS)
    return producer


def write(producer, topic, value):
    """Begins a transaction with this value in every partition."""
    producer.begin_transaction()
    for partition in range(PARTITIONS):
        producer.produce(topic, value, partition=partition)
    assert producer.flush(SECONDS) == 0


def read(cluster, topic, isolation="read_committed"):
    """The values of each partition."""
    settings = {"group.id": "reader", "isolation.level": isolation, "enable.partition.eof": True, "fetch.wait.max.ms": 50}
    values, unfinished = [[] for _ in range(PARTITIONS)], set(range(PARTITIONS))
    with contextlib.closing(Consumer({"bootstrap.servers": cluster.bootstrap, **settings})) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in unfinished])
        while unfinished:
            message = consumer.poll(SECONDS)
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF
                unfinished.discard(message.partition())
            else:
                values[message.partition()].append(message.value())
    return values


def wait_for_values(cluster, topic, *values):
    """Markers are written after the commit is acknowledged."""
    expected = [list(values)] * PARTITIONS
    with contextlib.suppress(AssertionError):
        wait_until(lambda: read(cluster, topic) == expected, "the committed values")
    assert read(cluster, topic) == expected


def open_transactions(cluster):
    pages = "".join(cluster.http("broker", number, "/metrics") for number in (1, 2, 3))
    return sum(value for name, _, value in samples(pages) if name == "millrace_partition_transactions_open")


@pytest.mark.parametrize("configs", [{}, {"write.caching": "true"}, {"compression.type": "zstd"}], ids=["flushed", "cached", "zstd"])
def test_a_reader_sees_only_committed_transactions(cluster, topic, configs):
    create(cluster, topic, **configs)
    producer, values = producer_of(cluster, topic), [b"%d" % number for number in range(30)]
    for number, value in enumerate(values):
        write(producer, topic, value)
        (producer.commit_transaction if number % 3 else producer.abort_transaction)(SECONDS)
    write(producer, topic, b"open")
    wait_for_values(cluster, topic, *(value for number, value in enumerate(values) if number % 3))
    assert read(cluster, topic, "read_uncommitted") == [[*values, b"open"]] * PARTITIONS
    wait_until(lambda: open_transactions(cluster) == PARTITIONS, "the metric of open transactions")
    producer.abort_transaction(SECONDS)
    wait_until(lambda: open_transactions(cluster) == 0, "the transactions to end")


def test_the_python_clients_commit_and_abort(cluster, topic):
    create(cluster, topic)
    producer = kafka.KafkaProducer(bootstrap_servers=cluster.bootstrap, transactional_id=topic)
    producer.init_transactions()
    for value, end in [(b"aborted", producer.abort_transaction), (b"kafka-python", producer.commit_transaction)]:
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.send(topic, value, partition=partition).get(SECONDS)
        end()
    producer.close()

    async def work():
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=cluster.bootstrap, transactional_id=topic) as producer:
            for value, end in [(b"aborted", producer.abort_transaction), (b"aiokafka", producer.commit_transaction)]:
                await producer.begin_transaction()
                for partition in range(PARTITIONS):
                    await producer.send_and_wait(topic, value, partition=partition)
                await end()

    asyncio.run(asyncio.wait_for(work(), SECONDS))
    wait_for_values(cluster, topic, b"kafka-python", b"aiokafka")


def test_a_successor_fences_its_predecessor_and_drops_its_offsets(cluster, topic):
    create(cluster, topic)
    with contextlib.closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": topic})) as consumer:

        def begin(value, offset):
            producer = producer_of(cluster, topic)
            write(producer, topic, value)
            producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], consumer.consumer_group_metadata(), SECONDS)
            return producer

        zombie, successor = begin(b"zombie", 9), begin(b"successor", 4)
        with pytest.raises(KafkaException) as refused:
            zombie.commit_transaction(SECONDS)
        assert refused.value.args[0].code() == KafkaError._FENCED
        successor.commit_transaction(SECONDS)
        assert consumer.committed([TopicPartition(topic, 0)], SECONDS)[0].offset == 4
    wait_for_values(cluster, topic, b"successor")


def test_an_abandoned_transaction_times_out(cluster, topic):
    create(cluster, topic)
    abandoned, other = producer_of(cluster, topic, **{"transaction.timeout.ms": 5000}), producer_of(cluster, f"{topic}-other")
    write(abandoned, topic, b"abandoned")
    write(other, topic, b"behind it")
    other.commit_transaction(SECONDS)
    wait_for_values(cluster, topic, b"behind it")
    with pytest.raises(KafkaException):
        abandoned.commit_transaction(SECONDS)


@needs("javac", "mvn")
def test_kafkas_tool_lists_describes_and_aborts(cluster, topic):
    def tool(*words):
        command = real.java("org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", cluster.bootstrap, *words)
        done = subprocess.run(command, capture_output=True, text=True, timeout=5 * SECONDS, check=False)
        assert done.returncode == 0, done
        return [line.split() for line in done.stdout.splitlines()[1:]]

    create(cluster, topic)
    producer = producer_of(cluster, topic, **{"transaction.timeout.ms": 600_000})
    write(producer, topic, b"open")
    assert [row[-1] for row in tool("list") if row[0] == topic] == ["Ongoing"]
    (described,) = tool("describe", "--transactional-id", topic)
    assert set(described[-1].split(",")) == {f"{topic}-{partition}" for partition in range(PARTITIONS)}
    partition = ("--topic", topic, "--partition", 0)
    for broker in (1, 2, 3):
        assert [row[-1] for row in tool("describe-producers", *partition, "--broker-id", broker)] == ["0"]
    assert tool("find-hanging", "--broker-id", 1) == []
    tool("abort", *partition, "--start-offset", 0)
    assert [row[-1] for row in tool("describe-producers", *partition)] == ["None"]
    producer.abort_transaction(SECONDS)


def test_an_open_transaction_outlives_every_process(cluster, topic):
    create(cluster, topic)
    producer = producer_of(cluster, topic, **{"transaction.timeout.ms": 600_000})
    write(producer, topic, b"aborted")
    producer.abort_transaction(SECONDS)
    write(producer, topic, b"kept")
    processes = [("controller", 1), ("broker", 1), ("broker", 2), ("broker", 3)]
    for action in (cluster.kill, cluster.start, cluster.wait_ready):
        for process in processes:
            action(*process)
    assert read(cluster, topic) == [[]] * PARTITIONS
    producer.commit_transaction(SECONDS)
    wait_for_values(cluster, topic, b"kept")
