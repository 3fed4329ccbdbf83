"""Follows the migration page from a loaded three-broker Kafka over SASL_SSL, while leaders are killed on both sides."""

import contextlib
import itertools
import re
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka import admin as requests

import real
from applications import polling, streams
from applications.client import PARTITIONS, Client, Record
from applications.mirror_maker import code_blocks, customers, orders, shell
from cluster import Cluster, free_port, running_cluster
from members import Member
from secure_keys import Authority

VERSIONS = ["4.4.0", "3.9.2"]
SECTIONS = ["## Start the mirror\n", "## Cut over\n"]
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
LIBRARIES = ["java", "confluent-kafka", "franz-go"]
EXACTLY_ONCE = {"processing.guarantee": "exactly_once_v2", "consumer.session.timeout.ms": 6000, "consumer.heartbeat.interval.ms": 1000}
LISTENERS = """listeners=PLAINTEXT://127.0.0.1:{{port}},SASL_SSL://127.0.0.1:{secure}{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{{port}},SASL_SSL://127.0.0.1:{secure}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.sasl_ssl.connections.max.reauth.ms=20000
ssl.keystore.type=PEM
ssl.keystore.location={keystore}
log.cleaner.backoff.ms=500
broker.session.timeout.ms=5000
broker.heartbeat.interval.ms=1000
"""
# What the page asks for.
PERMISSIONS = [
    ("TOPIC", "*", "READ"),
    ("TOPIC", "*", "DESCRIBE_CONFIGS"),
    ("GROUP", "*", "DESCRIBE"),
    ("BROKER", "kafka-cluster", "DESCRIBE"),
    ("BROKER", "kafka-cluster", "DESCRIBE_CONFIGS"),
]


def add_mirror_user(kafka: Client) -> None:
    credential = requests.ScramCredentialInfo(requests.ScramMechanism.SCRAM_SHA_512, 4096)
    kafka.admin.alter_user_scram_credentials([requests.UserScramCredentialUpsertion("mirror", credential, b"secret")])["mirror"].result()
    acls = [requests.AclBinding(kind, name, "LITERAL", "User:mirror", "*", operation, "ALLOW") for kind, name, operation in PERMISSIONS]
    for created in kafka.admin.create_acls(acls).values():
        created.result()


def transact(producer: Any, first: int, commits: bool) -> None:
    producer.begin_transaction()
    for record in orders(first, 30):
        producer.produce("payments", **record._asdict())
    producer.flush(polling.SECONDS_MAX)
    (producer.commit_transaction if commits else producer.abort_transaction)(polling.SECONDS_MAX)


def write_until(kafka: Client, is_over: threading.Event) -> None:
    """Writes orders in every codec, and payments in transactions of which every third aborts."""
    plain = [Producer({**kafka.config, "enable.idempotence": True, "compression.type": codec}) for codec in CODECS]
    transactional = None
    for number in itertools.count():
        for record in orders(100 * number, 100):
            plain[number % len(plain)].produce("orders", **record._asdict())
        try:
            if transactional is None:
                transactional = Producer({**kafka.config, "transactional.id": "payer", "compression.type": "lz4"})
                transactional.init_transactions(polling.SECONDS_MAX)
            transact(transactional, 30 * number, commits=number % 3 != 1)
        except KafkaException:
            transactional = None
        if is_over.wait(0.1) and number > len(plain) and transactional is not None:
            break
    assert not any(producer.flush(polling.SECONDS_MAX) for producer in plain)


@contextlib.contextmanager
def load(kafka: Client) -> Iterator[None]:
    is_over = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write_until, kafka, is_over)
        try:
            yield
        finally:
            is_over.set()
        writing.result()


def delete_records(kafka: Client, before: int) -> None:
    def request() -> None:
        # librdkafka keeps sending DeleteRecords to a former leader until something else refreshes its metadata.
        kafka.admin.list_topics("orders", polling.SECONDS_MAX)
        for deleted in kafka.admin.delete_records([TopicPartition("orders", 0, before)]).values():
            deleted.result()

    polling.retry(request)


def consume(client: Client, earlier: dict[str, list[tuple[int, int]]]) -> None:
    """Each library's group reads the payments to their end. With what it has read earlier, that must be each of them once."""
    expected = sorted((record.partition, offset) for offset, record in polling.retry(partial(client.read_with_offsets, "payments")))
    options = {"isolation_level": "read_committed"}
    members = {name: Member(client.config["bootstrap.servers"], name, "payments", name, options) for name in LIBRARIES}
    try:
        for name, member in members.items():
            has_read_all = partial(lambda it, before: set(it.records + before) >= set(expected), member, earlier[name])
            polling.wait_for(f"{name} to read on", has_read_all)
    finally:
        for member in members.values():
            member.end()
    for name, member in members.items():
        earlier[name] += member.records
        assert sorted(earlier[name]) == expected, f"{name} repeats records"


def count_words(application: streams.Application, directory: Path) -> None:
    directory.mkdir()
    with application.install(directory, EXACTLY_ONCE)(directory / "streams.log") as program:
        application.send_records()
        application.wait_for_result(program)
        program.process.send_signal(signal.SIGTERM)
        program.process.wait(polling.SECONDS_MAX)


def kill_leaders(source: real.KafkaCluster, cluster: Cluster) -> None:
    """Kafka's node 1 is also its only controller, and stays."""
    for theirs, ours in [(2, 1), (3, 2), (2, 3)]:
        time.sleep(2)
        source.nodes[theirs].process.kill()
        source.nodes[theirs].process.wait()
        cluster.kill("broker", ours)
        time.sleep(6)
        cluster.start("broker", ours)
        source.start_broker(theirs)


def compare(kafka: Client, millrace: Client) -> int:
    topics = [name for name in kafka.admin.list_topics(timeout=polling.SECONDS_MAX).topics if not name.startswith("__")]
    count = 0
    for topic in topics:
        original, copy = (polling.retry(partial(client.read_with_offsets, topic)) for client in (kafka, millrace))
        assert copy == original, f"the copy of {topic} differs: {len(copy)} records for {len(original)}"
        assert millrace.end_offsets(topic) == kafka.end_offsets(topic), f"the copy of {topic} ends elsewhere"
        for key in ("cleanup.policy", "retention.ms", "message.timestamp.type"):
            assert millrace.topic_config(topic, key) == kafka.topic_config(topic, key), f"{key} of {topic} differs"
        count += len(copy)
    return count


def migrate(source: real.KafkaCluster, cluster: Cluster, directory: Path, blocks: list[str]) -> str:
    check, create, status, promote, delete = blocks
    kafka, millrace = Client(f"127.0.0.1:{source.port}"), Client(cluster.all_brokers)
    polling.retry(partial(add_mirror_user, kafka))
    kafka.create("orders", {"retention.ms": "86400000", "message.timestamp.type": "LogAppendTime"})
    kafka.create("payments")
    kafka.create("customers", {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"})
    kafka.produce("customers", customers())
    # These are weeks newer than the rows, so they make Kafka roll the segments and clean them.
    kafka.produce("customers", [Record(b"roll%d" % number, b"", partition=number) for number in range(PARTITIONS)])
    polling.wait_for("Kafka's cleaner", lambda: len(kafka.read("customers")), 500 + PARTITIONS)
    with load(kafka):
        pass
    delete_records(kafka, 7)
    read: dict[str, list[tuple[int, int]]] = {name: [] for name in LIBRARIES}
    consume(kafka, read)
    application = streams.Application("word-count", "classic", f"127.0.0.1:{source.port}")
    count_words(application, directory / "before")

    assert re.search(r"user +mirror +not copied", shell(cluster, check))
    with load(kafka):
        # Kafka has an authorizer, and this cluster has none.
        shell(cluster, f"{create.rstrip()} --no-acls")
        kafka.create("added")
        kafka.produce("added", orders(0, 30))
        kill_leaders(source, cluster)
    delete_records(kafka, 50)
    application.send_records()
    polling.wait_for("the copy", lambda: "lag: 0 offsets" in shell(cluster, status))
    assert "promoted" in shell(cluster, promote)
    count = compare(kafka, millrace)

    consume(millrace, read)
    application.client, application.properties["bootstrap.servers"] = millrace, cluster.all_brokers
    count_words(application, directory / "after")
    before = millrace.read("orders")
    for number in range(20):
        millrace.produce("orders", [Record(b"new", b"%d" % number, partition=partition) for partition in range(PARTITIONS)])
    assert len(millrace.read("orders")) == len(before) + 20 * PARTITIONS, "new producers lost records"
    shell(cluster, delete)
    return f"{count} records kept their offsets; groups of {', '.join(LIBRARIES)} and a Streams word count went on exactly"


def run(version: str, _shared: Cluster, directory: Path) -> str:
    authority, port = Authority(directory / "keys"), free_port(0, 7)
    keystore = authority.issue("kafka", "rsa").keystore

    def settings(number: int) -> str:
        controller = ",CONTROLLER://127.0.0.1:{controller}" if number == 1 else ""
        return real.AUTHORIZER + LISTENERS.format(secure=port + 3 + number, controller=controller, keystore=keystore)

    file = directory / "kafka.properties"
    with real.KafkaCluster(port, settings, version) as source, running_cluster(controllers=3, brokers=3) as cluster:
        properties, *blocks = (block for heading in SECTIONS for block in code_blocks(f"127.0.0.1:{port + 4}", cluster.bootstrap, heading))
        file.write_text(properties.replace("/etc/millrace/kafka-ca.pem", str(authority.cert)))
        blocks = [block.replace("/etc/millrace/kafka.properties", str(file)) for block in blocks]
        try:
            return migrate(source, cluster, directory, blocks)
        except Exception as error:
            error.add_note("\n".join(cluster.log_tails()))
            raise
