"""Dead letters and the offsets topic follow the rules and configs of their topics, as Produce does."""

import contextlib
import os
import sys

import pytest

import millrace_command
from cluster import ROOT, running_cluster, wait_until
from libraries import alter_topic
from test_offsets_topic import TOPIC as OFFSETS_TOPIC
from test_offsets_topic import Offsets

sys.path.append(str(ROOT / "tests" / "conformance"))

import records  # noqa: E402
from broker import Broker  # noqa: E402
from share_client import ShareGroup  # noqa: E402

MIB = 1 << 20
WAITS = "millrace_share_dead_letter_waits"
DEAD_LETTERS = {"errors.deadletterqueue.group.enable": "true"}


@pytest.fixture(scope="module")
def cluster():
    with running_cluster("--shards", 2, controllers=1, brokers=2) as started:
        yield started


def connect(cluster, number=1):
    return contextlib.closing(Broker(cluster.listen_address("broker", number), "writers"))


def stored(cluster, topic, leader=1):
    """The batches of partition 0, or None while that broker does not serve it."""
    batches = []
    wanted = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": MIB}
    with connect(cluster, leader) as broker:
        while True:
            partition = broker.do("Fetch", topics=[{"topic": topic, "partitions": [wanted]}])["responses"][0]["partitions"][0]
            if partition["error_code"]:
                return None
            if not partition["records"]:
                return batches
            batches += records.read_batches(partition["records"])
            wanted["fetch_offset"] = batches[-1]["base_offset"] + batches[-1]["count"]


def values(batches):
    return [record["value"] for batch in batches or [] for record in batch["records"]]


def create(cluster, topic, leader, configs):
    placed = {"num_partitions": -1, "replication_factor": -1, "assignments": [{"partition_index": 0, "broker_ids": [leader]}]}
    settings = [{"name": name, "value": str(value)} for name, value in configs.items()]
    with connect(cluster) as broker:
        response = broker.do("CreateTopics", topics=[{"name": topic, "configs": settings, **placed}], timeout_ms=30_000)
    assert response["topics"][0]["error_code"] == 0, response
    wait_until(lambda: stored(cluster, topic, leader) is not None, f"a leader of {topic}")


def reject(cluster, topic, jobs):
    """A share group rejects these values on broker 1. Its dead letters go to `dlq.TOPIC`."""
    create(cluster, topic, 1, {"max.message.bytes": 16 * MIB})
    with connect(cluster) as broker:
        group = ShareGroup(broker, topic, {"a": topic}, lambda *_: None)
        group.configure(errors_deadletterqueue_topic_name=f"dlq.{topic}", errors_deadletterqueue_copy_record_enable="true")
        group.alter_offsets(a0=0)
        broker.produce(topic, records.batch(*jobs))
        member = group.consumer("p")
        member.await_records(add="a0")
        member.acknowledge(f"a0 0-{len(jobs) - 1} reject")


@pytest.mark.parametrize("leader", [1, 2], ids=["same-broker", "other-broker"])
def test_a_dead_letter_has_its_record_if_that_fits_the_topic(cluster, topic, leader):
    create(cluster, f"dlq.{topic}", leader, DEAD_LETTERS | {"max.message.bytes": 16 * MIB})
    jobs = [os.urandom(size) for size in [10, 2 * MIB, 10, 9 * MIB]]
    reject(cluster, topic, jobs)
    expected = list(map(records.shown, jobs))
    wait_until(lambda: values(stored(cluster, f"dlq.{topic}", leader)) == expected, "the letters", every=0.5)


def test_dead_letters_follow_the_topics_codec_and_wait_at_its_size_limit(cluster, topic):
    create(cluster, f"dlq.{topic}", 2, DEAD_LETTERS | {"max.message.bytes": 4000, "compression.type": "snappy"})
    # The sizes cross the limit, also where only the codec's framing exceeds it.
    jobs = [os.urandom(size) for size in [*range(3400, 4000, 7), 10]]
    reject(cluster, topic, jobs)
    wait_until(lambda: cluster.metric(WAITS) and values(stored(cluster, f"dlq.{topic}", 2)), "a letter that waits")
    assert len(values(stored(cluster, f"dlq.{topic}", 2))) < len(jobs)
    millrace_command.output("topic", "alter", f"dlq.{topic}", "--set", "max.message.bytes=5000", "--bootstrap", cluster.bootstrap)
    wait_until(lambda: len(values(stored(cluster, f"dlq.{topic}", 2))) == len(jobs), "the letters")
    batches = stored(cluster, f"dlq.{topic}", 2)
    assert {batch["attributes"] for batch in batches} == {records.CODECS["snappy"][0]}
    assert values(batches) == list(map(records.shown, jobs))


def test_a_dead_letter_waits_for_its_topic(cluster, topic):
    reject(cluster, topic, [b"job"])
    wait_until(lambda: f"topic dlq.{topic} does not exist" in cluster.log(), "the refusal")
    assert cluster.metric("millrace_share_dropped_dead_letters_total") == 0
    create(cluster, f"dlq.{topic}", 1, DEAD_LETTERS)
    wait_until(lambda: values(stored(cluster, f"dlq.{topic}")) == ["job"], "the letter")
    wait_until(lambda: cluster.metric(WAITS) == 0, "the wait to end")


def test_a_mirror_gets_no_dead_letters():
    with running_cluster(controllers=1) as source, running_cluster(controllers=1) as copy:
        create(source, "dlq.jobs", 1, DEAD_LETTERS)
        target = ["--controllers", *copy.controller_addresses(), "--secret-file", copy.data / "secret"]
        millrace_command.output("mirror", "create", "move", "--source", source.bootstrap, *target)
        wait_until(lambda: stored(copy, "dlq.jobs") == [], "the mirrored topic")
        reject(copy, "jobs", [b"job"])
        wait_until(lambda: copy.metric(WAITS) == 1, "a letter that waits")
        with connect(source) as broker:
            broker.produce("dlq.jobs", records.batch(b"original"))
        assert wait_until(lambda: values(stored(copy, "dlq.jobs")), "the copy") == ["original"]


def test_the_offsets_topic_follows_its_codec_and_size_limit():
    with running_cluster(controllers=1) as cluster:
        offsets = Offsets(cluster.bootstrap)
        create(cluster, "input", 1, {})
        offsets.enable()
        wait_until(lambda: stored(cluster, OFFSETS_TOPIC) == [], "the topic")
        alter_topic(cluster.bootstrap, OFFSETS_TOPIC, max_message_bytes=500, compression_type="zstd")
        offsets.commit("a-long-one", "input", 0, 1, "metadata" * 100)
        for number in range(30):
            offsets.commit(f"group-{number}", "input", 0, number)
        wait_until(lambda: len(values(stored(cluster, OFFSETS_TOPIC))) == 30, "the offsets")
        assert cluster.metric("millrace_offsets_topic_failures_total") >= 1

        # A new writer reads the compressed batches, and so repeats none of them.
        cluster.restart("broker")
        offsets.commit("last", "input", 0, 1)
        wait_until(lambda: len(values(stored(cluster, OFFSETS_TOPIC))) == 31, "one more offset")
        assert {batch["attributes"] for batch in stored(cluster, OFFSETS_TOPIC)} == {records.CODECS["zstd"][0]}
