"""Compaction's configs, the requests that a compacted topic rejects, and `millrace topic` on a compacted log."""

import json
import random

import pytest
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient

from cluster import wait_until
from millrace_command import SECONDS_MAX, error, output, result
from release_data import set_default

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
COMPACT = ["-c", "cleanup.policy=compact"]
NO_KEY = "cannot accept message without key"


@pytest.fixture
def bootstrap(cluster, monkeypatch):
    set_default(cluster, "log.cleaner.backoff.ms", "50")
    monkeypatch.setenv("MILLRACE_BOOTSTRAP", cluster.bootstrap)


def delete_records(cluster, topic, before):
    """The error code, or None."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    [future] = admin.delete_records([TopicPartition(topic, 0, before)]).values()
    failure = future.exception(SECONDS_MAX)
    return failure and failure.args[0].code()


def records(topic, *options):
    lines = output("topic", "consume", topic, "--until-end", "--json", *options).splitlines()
    return [(record["offset"], record["key"], record["value"]) for record in map(json.loads, lines)]


def produce(topic, lines, *options):
    output("topic", "produce", topic, "-K", "=", *options, stdin="".join(f"{line}\n" for line in lines).encode())


def configs(topic):
    return {row["config"]: row["value"] for row in result("topic", "describe", topic)["configs"] if row["source"] == "topic"}


@pytest.mark.parametrize("codec", CODECS)
def test_a_batch_with_a_record_without_a_key_is_rejected_whole(bootstrap, topic, codec):
    output("topic", "create", topic, *COMPACT)
    # The broker checks a batch that decompresses to much on another path than a small one.
    for value in [b"small", random.Random(1).randbytes(25_000).hex().encode() * 18]:
        said = error("topic", "produce", topic, "-K", "=", "-z", codec, stdin=value + b"\nkey=value\n")
        assert "INVALID_RECORD" in said and NO_KEY in said
    produce(topic, ["=an empty key is a key"], "-z", codec)
    assert records(topic) == [(0, "", "an empty key is a key")]


def test_the_policy_of_a_live_topic_decides_what_is_rejected(bootstrap, cluster, topic):
    output("topic", "create", topic)
    produce(topic, ["a=1", "b=2", "c=3"])
    output("topic", "alter", topic, "--set", "cleanup.policy=compact")
    assert NO_KEY in error("topic", "produce", topic, stdin=b"no key\n")
    assert delete_records(cluster, topic, 1) == KafkaError.POLICY_VIOLATION

    output("topic", "alter", topic, "--set", "cleanup.policy=delete, compact")
    assert NO_KEY in error("topic", "produce", topic, stdin=b"no key\n")
    assert delete_records(cluster, topic, 2) is None

    output("topic", "alter", topic, "--unset", "cleanup.policy")
    produce(topic, ["no key"])
    assert records(topic) == [(2, "c", "3"), (3, None, "no key")]


def test_retention_applies_only_if_the_policy_includes_delete(bootstrap, topic):
    both = f"{topic}-both"
    for name, policy in [(topic, "compact"), (both, "compact,delete")]:
        output("topic", "create", name, "-c", f"cleanup.policy={policy}", "-c", "retention.ms=1ms", "-c", "segment.ms=1")
        for line in ["a=1", "b=2"]:
            produce(name, [line])
    wait_until(lambda: result("topic", "describe", both)["partitions"][0]["start_offset"] > 0, "retention", every=0.5)
    assert records(topic) == [(0, "a", "1"), (1, "b", "2")]


def test_the_minimum_lag_must_not_exceed_the_maximum(bootstrap, topic):
    conflict = "min.compaction.lag.ms (101) > max.compaction.lag.ms (100)"
    create = ["topic", "create", topic, *COMPACT, "-c", "max.compaction.lag.ms=100"]
    assert conflict in error(*create, "-c", "min.compaction.lag.ms=101")
    output(*create, "-c", "min.compaction.lag.ms=100")
    assert conflict in error("topic", "alter", topic, "--set", "min.compaction.lag.ms=101")
    output("topic", "alter", topic, "--set", "min.compaction.lag.ms=101", "--unset", "max.compaction.lag.ms")
    assert configs(topic) == {"cleanup.policy": "compact", "min.compaction.lag.ms": "101"}


@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_the_command_line_reads_tombstones_gaps_and_an_emptied_end(bootstrap, topic, codec):
    output("topic", "create", topic, *COMPACT)
    for batch in [["a=1"], ["a=2", "b=1", "c=1", "d="], ["a=3"]]:
        produce(topic, batch, "-z", codec)
    produce(topic, ["c="], "-z", codec, "--tombstone")
    output("topic", "alter", topic, "--set", "max.compaction.lag.ms=1")
    live = [(2, "b", "1"), (4, "d", ""), (5, "a", "3")]
    wait_until(lambda: records(topic) == [*live, (6, "c", None)], "compaction", every=0.2)

    output("topic", "alter", topic, "--set", "delete.retention.ms=0")
    wait_until(lambda: records(topic) == live, "the removal of the tombstone", every=0.2)
    for offset in range(8):
        assert records(topic, "-o", offset) == [record for record in live if record[0] >= offset]
    [partition] = result("topic", "describe", topic)["partitions"]
    assert (partition["start_offset"], partition["end_offset"]) == (0, 7)
    assert records(topic, "--group", topic) == live
    assert result("group", "describe", topic)["total_lag"] == 0
