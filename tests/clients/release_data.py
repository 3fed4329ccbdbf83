"""Fills a cluster with known data, reads all of it back through a Kafka client, and packs its directories into an archive."""

import hashlib
import json
import signal
import subprocess
import time
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ConfigSource, NewPartitions, NewTopic

from cluster import wait_until
from release_cluster import CONTROLLERS, SECONDS_MAX, ReleaseCluster
from wire import INCREMENTAL_ALTER_CONFIGS, Connection, array, header, i8, string

GROUPS = ["billing", "grüppe 2"]
# Requested when no majority is left, so it may or may not exist after a restart.
UNCOMMITTED = "uncommitted"
# Releases before bb3ee3d let clients create it.
RESERVED = "__consumer_offsets"
DYNAMIC = {ConfigSource.DYNAMIC_TOPIC_CONFIG, ConfigSource.DYNAMIC_BROKER_CONFIG, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG}
SET, APPEND = AlterConfigOpType.SET, AlterConfigOpType.APPEND


def finish(futures: dict[Any, Future]) -> list[Any]:
    return [future.result(SECONDS_MAX) for future in futures.values()]


def alter(admin: AdminClient, kind: str, name: str, *changes: tuple[AlterConfigOpType, str, str]) -> dict[Any, Future]:
    entries = [ConfigEntry(key, value, incremental_operation=operation) for operation, key, value in changes]
    return admin.incremental_alter_configs([ConfigResource(kind, name, incremental_configs=entries)])


def set_default(cluster: ReleaseCluster, key: str, value: str) -> None:
    """The client library cannot name the resource of all brokers."""
    resource = i8(4) + string("") + array(string(key) + i8(0) + string(value))
    with Connection(cluster) as connection:
        response = connection.exchange(header(INCREMENTAL_ALTER_CONFIGS, 0) + array(resource) + i8(0))
    assert (response.take("i"), response.take("i"), response.take("h")) == (0, 1, 0)


def produce(bootstrap: str, topic: str, partitions: int, count: int, size: int = 40, compression: str = "none") -> None:
    producer = Producer(
        {"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.size": 100_000, "compression.type": compression}
    )
    errors: list[KafkaError | None] = []
    for number in range(partitions * count):
        value = f"{topic} {number} ".encode().ljust(size, b".")
        producer.produce(topic, value, b"key", number % partitions, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SECONDS_MAX) == 0 and not any(errors), errors


def commit(bootstrap: str, group: str, *offsets: TopicPartition) -> None:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group})
    consumer.commit(offsets=list(offsets), asynchronous=False)
    consumer.close()


def contents(cluster: ReleaseCluster) -> dict[str, Any]:
    """Every topic's configs and, for each partition, its replicas, a hash of its records and the committed offsets."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})

    def led_topics() -> dict[str, Any] | None:
        topics = {name: topic for name, topic in admin.list_topics(timeout=SECONDS_MAX).topics.items() if name != UNCOMMITTED}
        return topics if all(it.leader > 0 for topic in topics.values() for it in topic.partitions.values()) else None

    found: dict[str, Any] = {}
    places = []
    for name, topic in wait_until(led_topics, "topics that have leaders").items():
        (configs,) = finish(admin.describe_configs([ConfigResource("topic", name)]))
        found[name] = {key: entry.value for key, entry in configs.items() if ConfigSource(entry.source) in DYNAMIC}
        for number, partition in topic.partitions.items():
            found[f"{name}/{number}"] = {"replicas": partition.replicas, "offsets": [], "hash": ""}
            places.append(TopicPartition(name, number, OFFSET_BEGINNING))
    for group in GROUPS:
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group})
        for it in consumer.committed(places, timeout=SECONDS_MAX):
            found[f"{it.topic}/{it.partition}"][group] = [it.offset, it.metadata or ""]
        consumer.close()

    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 20}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **settings})
    consumer.assign([TopicPartition(it.topic, it.partition, OFFSET_BEGINNING) for it in places])
    unread = {f"{it.topic}/{it.partition}" for it in places}
    while unread:
        message = consumer.poll(SECONDS_MAX)
        assert message is not None, f"{unread} are not served"
        place = f"{message.topic()}/{message.partition()}"
        if error := message.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            unread.discard(place)
            continue
        partition = found[place]
        record = (partition["hash"], message.offset(), message.timestamp(), message.key(), message.value())
        partition["hash"] = hashlib.sha256(repr(record).encode()).hexdigest()
        partition["offsets"] = [*(partition["offsets"][:1] or [message.offset()]), message.offset()]
    consumer.close()
    return found


def record(cluster: ReleaseCluster, archive: Path) -> None:
    """Controller 1 has no snapshot, and the others have theirs at different indexes. At the end one controller is behind, and the leader
    has an entry that no other has. Broker 2 is stopped cleanly, and all other processes are killed."""
    for number, snapshot_bytes in enumerate([1 << 24, 300, 1700], 1):
        cluster.start("controller", number, "--snapshot-log-bytes", str(snapshot_bytes), "--log-entries-kept", "1")
    cluster.start_all()
    bootstrap = cluster.bootstrap
    admin = AdminClient({"bootstrap.servers": bootstrap})

    def create(name: str, partitions: int, **configs: str) -> dict[Any, Future]:
        settings = {key.replace("_", "."): value for key, value in configs.items()}
        return admin.create_topics([NewTopic(name, partitions, config={"retention.ms": "-1", "segment.bytes": "1048576", **settings})])

    # Replicas must stay where they were recorded. Releases before d2308648 lack this command.
    cluster.run("controller", "balancer", "mode", "off")
    # With more replicas, the kills would lead to the unclean elections that the brokers allow.
    set_default(cluster, "default.replication.factor", "1")
    set_default(cluster, "num.partitions", "3")
    set_default(cluster, "log.retention.bytes", "123456789012")
    finish(alter(admin, "broker", "2", (SET, "log.roll.jitter.ms", "5")))
    for broker in ("1", "2"):
        finish(alter(admin, "broker", broker, (SET, "unclean.leader.election.enable", "true")))
    reserved = [] if create(RESERVED, 1)[RESERVED].exception(SECONDS_MAX) else [(RESERVED, 1)]
    # 95020d4 rejects a limit above 16 MiB.
    wait(create("large", 1, max_message_bytes="50000000").values())
    finish(create("segments", 2) | create("default.count", -1) | create("deleted", 1) | create("empty", 1))
    finish(create("stamped", 2, message_timestamp_type="LogAppendTime"))
    finish(admin.create_topics([NewTopic("assigned", 2, replica_assignment=[[2], [2]], config={"retention.ms": "-1"})]))
    # A release may log a request that it rejects.
    wait((create("default_count", 1) | create("too-small", 1, segment_bytes="5") | create("empty", 9)).values())
    wait(alter(admin, "topic", "empty", (SET, "flush.ms", "7"), (SET, "segment.ms", "0")).values())
    # From level 10 on, an unclean election after one of the kills would be stored as a loss.
    configs = {"retention.ms": "-1", "segment.bytes": "1048576", "unclean.leader.election.enable": "false"}
    wait(admin.create_topics([NewTopic("replicated", 1, 2, config=configs)]).values())
    produce(bootstrap, "segments", 2, 80, 16_000)
    commit(bootstrap, GROUPS[0], TopicPartition("segments", 0, 7, "note"), TopicPartition("deleted", 0, 0))
    finish(admin.delete_topics(["deleted"]))
    finish(admin.create_partitions([NewPartitions("stamped", 3)]))
    finish(alter(admin, "topic", "empty", (SET, "segment.ms", "86400000"), (APPEND, "cleanup.policy", "delete")))
    # These raise leader epochs and move coordinators.
    cluster.stop("broker", 1)
    cluster.start_all()
    cluster.stop("broker", 2, signal.SIGKILL)
    cluster.start_all()
    for offset in range(8):
        commit(bootstrap, GROUPS[1], TopicPartition("default.count", offset % 3, offset))

    leader = wait_until(lambda: meta_leader(cluster), "a leader")
    followers = [number for number in range(1, CONTROLLERS + 1) if number != leader]
    cluster.stop("controller", followers[0], signal.SIGKILL)
    finish(create("late", 2))
    for topic, partitions in [("segments", 2), ("stamped", 3), ("assigned", 2), ("late", 2), *reserved]:
        produce(bootstrap, topic, partitions, 5)
    produce(bootstrap, "default.count", 3, 10, compression="gzip")
    commit(bootstrap, GROUPS[0], TopicPartition("late", 1, 4))
    (cluster.data / "expected.json").write_text(json.dumps(contents(cluster), indent=1, sort_keys=True))

    cluster.stop("broker", 2)
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.list_topics(timeout=SECONDS_MAX)
    cluster.stop("controller", followers[1], signal.SIGKILL)
    pending = create(UNCOMMITTED, 1)
    time.sleep(0.5)
    cluster.stop("controller", leader, signal.SIGKILL)
    cluster.stop("broker", 1, signal.SIGKILL)
    assert all(not it.done() or isinstance(it.exception(), KafkaException) for it in pending.values())
    names = sorted(path.name for path in cluster.data.iterdir() if path.suffix != ".log")
    subprocess.run(["tar", "--sparse", "--owner=0", "--group=0", "-I", "gzip -9", "-cf", archive, "-C", cluster.data, *names], check=True)


def meta_leader(cluster: ReleaseCluster) -> int | None:
    numbers = range(1, CONTROLLERS + 1)
    return next(
        (it for it in numbers if 'millrace_raft_leader{group="meta"} 1' in (cluster.http("controller", it, "/metrics") or "")), None
    )
