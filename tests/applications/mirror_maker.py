"""MirrorMaker 2: migrates two topics and a group from a real Kafka, with the configuration and commands of the migration page."""

import os
import re
import subprocess
import textwrap
import time
from functools import partial
from pathlib import Path

from confluent_kafka import Producer, TopicPartition

import real
from applications import jvm, polling
from applications.client import PARTITIONS, Client, Record, latest
from cluster import ROOT, Cluster, free_port

PAGE = ROOT / "docs/use/migrate.md"
SECTION = "## Copy topics and offsets with MirrorMaker 2\n"
MIRROR_MAKER = "org.apache.kafka.connect.mirror.MirrorMaker"
KAFKA_SETTINGS = "transaction.state.log.num.partitions=1\nlog.cleaner.dedupe.buffer.size=2097152\n"
GROUP = "billing"
# Older than the default retention, which would delete these rows if the copy were not compacted.
ROW_AGE_MS = 30 * 86_400_000
# The group has not read this many records at the end of partition 0.
UNREAD = 10


def code_blocks(kafka: str, millrace: str, heading: str = SECTION) -> list[str]:
    """The code blocks of a section of the page, with the addresses of the two clusters."""
    section = PAGE.read_text().split(heading)[1].split("\n## ")[0]
    section = section.replace("kafka-1:9092", kafka).replace("millrace-1:9092", millrace)
    return [textwrap.dedent(block) for block in re.findall(r"^ *```\w+\n(.*?)^ *```", section, re.MULTILINE | re.DOTALL)]


def shell(cluster: Cluster, commands: str) -> str:
    """The output of commands from the page. A failure is an `OSError`, so polling repeats them."""
    environment = {**os.environ, "PATH": f"{cluster.binary('millrace').parent}:{os.environ['PATH']}"}
    environment |= {"MILLRACE_CONTROLLERS": ",".join(cluster.controller_addresses()), "MILLRACE_SECRET_FILE": str(cluster.secret_file)}
    done = subprocess.run(["bash", "-ec", commands], env=environment, capture_output=True, text=True, timeout=polling.SECONDS_MAX)
    if done.returncode != 0:
        raise OSError(f"{commands}exited with status {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def orders(first: int, count: int) -> list[Record]:
    numbers = range(first, first + count)
    return [Record(b"order%d" % n, b"amount %d" % n, partition=n % PARTITIONS, headers=[("trace", b"%d" % n)]) for n in numbers]


def customers() -> list[Record]:
    """500 old rows, of which every second is updated and every fifth is deleted."""
    timestamp = int(time.time() * 1000) - ROW_AGE_MS
    changes = [(1, b"created"), (2, b"updated"), (5, None)]
    return [Record(b"customer%d" % n, value, timestamp + n) for step, value in changes for n in range(0, 500, step)]


def abort_orders(kafka: Client) -> None:
    """Aborted records must not be copied. They and their markers also make the offsets of the two clusters differ."""
    producer = Producer({**kafka.config, "transactional.id": "aborted"})
    producer.init_transactions(polling.SECONDS_MAX)
    producer.begin_transaction()
    for record in orders(10_000, 60):
        producer.produce("orders", **record._asdict())
    producer.flush(polling.SECONDS_MAX)
    producer.abort_transaction(polling.SECONDS_MAX)
    polling.wait_for("the abort markers", lambda: sum(kafka.end_offsets("orders").values()), 60 + PARTITIONS)


def commit(kafka: Client, unread: int) -> None:
    ends = kafka.end_offsets("orders")
    ends[0] -= unread
    with kafka.consumer(GROUP) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", *position) for position in ends.items()], asynchronous=False)


def fill(kafka: Client) -> None:
    kafka.create("orders", {"retention.ms": "86400000"})
    kafka.create("customers", {"cleanup.policy": "compact"})
    abort_orders(kafka)
    kafka.produce("orders", orders(0, 450))
    kafka.produce("customers", customers())
    polling.retry(partial(commit, kafka, 0))


def check_copy(kafka: Client, millrace: Client) -> int:
    """Returns how many records the group reads again."""
    topics = kafka.admin.list_topics(timeout=polling.SECONDS_MAX).topics
    assert {topic for topic in topics if not topic.startswith("__")} == {"orders", "customers"}, "MirrorMaker created topics in Kafka"
    assert millrace.topic_config("orders", "retention.ms") == "86400000"
    copied = millrace.read("orders")
    assert len(copied) == 900 and copied == kafka.read("orders"), "the copy of orders differs"
    assert millrace.end_offsets("orders") != kafka.end_offsets("orders"), "the offsets need no translation"

    unread, resumed = kafka.read("orders", GROUP), millrace.read("orders", GROUP)
    assert len(unread) == UNREAD and resumed[-UNREAD:] == unread, "the group skips records"

    millrace.compact(["customers"])
    rows = latest(millrace.read("customers"))
    assert len(rows) == 500 and rows == latest(kafka.read("customers")), "the copy of customers differs"
    assert sum(row.value is None for row in rows.values()) == 100, "tombstones are missing"
    return len(resumed) - UNREAD


def migrate(kafka: Client, cluster: Cluster, directory: Path, blocks: list[str]) -> None:
    properties, start, describe_topic, compare_ends, describe_group = blocks
    script, file = start.split()
    assert script == "connect-mirror-maker.sh"
    (directory / file).write_text(properties)
    millrace = Client(cluster.bootstrap)

    def offsets_are_translated() -> bool:
        # Only the partition with unread records may resume early, and not before the first commit, which is 150 records behind.
        lag = millrace.lag(GROUP, "orders")
        return lag.keys() == {0} and lag[0] <= 150

    with jvm.running("mirror-maker", directory / "mirror-maker.log", MIRROR_MAKER, file) as program:
        program.wait_for("the compacted topic", lambda: bool(re.search(r"cleanup\.policy\W+compact", shell(cluster, describe_topic))))
        program.wait_for("the existing records", lambda: len(millrace.read("orders")), 450)
        kafka.produce("orders", orders(450, 450))
        commit(kafka, UNREAD)
        program.wait_for("the last records", partial(shell, cluster, compare_ends), "")
        program.wait_for("the group's offsets", offsets_are_translated)
        assert "orders" in shell(cluster, describe_group)
    # MirrorMaker only logs it when the target rejects a topic, a config or an offset.
    rejected = re.findall(r".*(?:Could not (?:create|alter)|Unable to sync).*", program.log.read_text())
    assert not rejected, "\n".join(rejected)


def run(cluster: Cluster, directory: Path) -> str:
    with real.Kafka(free_port(0, 2), jvm.OPTIONS, KAFKA_SETTINGS, heap="400m") as source:
        kafka = Client(source.bootstrap)
        fill(kafka)
        migrate(kafka, cluster, directory, code_blocks(source.bootstrap, cluster.bootstrap))
        repeated = check_copy(kafka, Client(cluster.bootstrap))
    return f"copied 900 orders, 400 old rows and 100 tombstones; the group skips no record and repeats {repeated}"
