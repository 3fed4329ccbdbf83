"""With `offsets.topic.enable`, `__consumer_offsets` follows the committed offsets, in the format that Kafka's own tools read."""

import contextlib
import json
import subprocess
import sys
import time

import pytest

import java_clients
import millrace_command
from cluster import ROOT, running_cluster, wait_until
from release_cluster import ReleaseCluster, current_programs, unpack
from test_release_data import wait_healthy

sys.path += [str(ROOT / "tests"), str(ROOT / "tests" / "conformance")]

import real  # noqa: E402
import records  # noqa: E402
from applications import polling  # noqa: E402
from applications.client import Client  # noqa: E402
from broker import Broker, Closed  # noqa: E402
from group_client import Group  # noqa: E402
from three_brokers import BROKER, config_change  # noqa: E402

TOPIC = "__consumer_offsets"
# Two of the leader's rounds.
ROUNDS_SECONDS = 11
UNKNOWN_TOPIC_OR_PARTITION, INVALID_TOPIC_EXCEPTION, GROUP_ID_NOT_FOUND = 3, 17, 69

pytestmark = [pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing())), pytest.mark.timeout(900)]


class Offsets:
    """Changes and reads the offsets of groups without members, through one broker."""

    def __init__(self, bootstrap):
        self.bootstrap, self.client, self.groups = bootstrap, Client(bootstrap), set()

    def request(self, api, **fields):
        with contextlib.closing(Broker(self.bootstrap, "")) as broker:
            return broker.do(api, **fields)

    def enable(self):
        response = self.request("IncrementalAlterConfigs", resources=config_change(BROKER, "", {"offsets.topic.enable": "true"}))
        assert response["responses"][0]["error_code"] == 0, response

    def metadata(self):
        return self.request("Metadata", topics=[{"name": TOPIC}], allow_auto_topic_creation=False)["topics"][0]

    def coordinated(self, group, api, version, succeeded, **fields):
        """Repeats a request to the group's coordinator until it succeeds."""

        def attempt():
            with contextlib.suppress(Closed, OSError, AssertionError), contextlib.closing(Broker(self.bootstrap, "")) as broker:
                with contextlib.closing(Group(broker, group, {}, print)) as coordinator:
                    response = coordinator.exchange(api, version, **fields)
                    return succeeded(response) and response

        return wait_until(attempt, f"{api} of {group}")

    def commit(self, group, topic, partition, offset, metadata=""):
        self.groups.add(group)
        partitions = [{"partition_index": partition, "committed_offset": offset, "committed_metadata": metadata}]
        self.coordinated(group, "OffsetCommit", 9, partition_succeeded, group_id=group, topics=[{"name": topic, "partitions": partitions}])

    def delete_offset(self, group, topic, partition):
        topics = [{"name": topic, "partitions": [{"partition_index": partition}]}]
        self.coordinated(group, "OffsetDelete", 0, partition_succeeded, group_id=group, topics=topics)

    def delete_group(self, group):
        def gone(response):
            return response["results"][0]["error_code"] in (0, GROUP_ID_NOT_FOUND)

        self.coordinated(group, "DeleteGroups", 2, gone, groups_names=[group])

    def fetched(self):
        """The offset and metadata of each group, topic and partition, from OffsetFetch."""
        found = {}
        for group in self.groups:
            wanted = [{"group_id": group, "topics": None}]
            response = self.coordinated(group, "OffsetFetch", 9, lambda response: response["groups"][0]["error_code"] == 0, groups=wanted)
            for topic in response["groups"][0]["topics"]:
                for one in topic["partitions"]:
                    found[group, topic["name"], one["partition_index"]] = one["committed_offset"], one["metadata"]
        return found

    def formatted(self, partition=0):
        """The key and value of each record, as Kafka's `OffsetsMessageFormatter` prints them."""
        count = sum(record.partition == partition for record in polling.retry(lambda: self.client.read(TOPIC)))
        if not count:
            return []
        arguments = f"--bootstrap-server {self.bootstrap} --topic {TOPIC} --partition {partition} --offset earliest --max-messages {count}"
        arguments += " --timeout-ms 30000 --formatter org.apache.kafka.tools.consumer.OffsetsMessageFormatter"
        command = real.java("org.apache.kafka.tools.consumer.ConsoleConsumer", *arguments.split())
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stdout + done.stderr
        return list(json_objects(done.stdout))

    def await_topic(self):
        """Waits until the topic has the offsets that OffsetFetch gives. Returns each key's last value, or None for a tombstone."""
        values = {}

        def agrees():
            values.clear()
            values.update((key_of(record), record["value"]) for record in self.formatted())
            live = {key: (value["data"]["offset"], value["data"]["metadata"]) for key, value in values.items() if value}
            return set(live.items()) ^ set(self.fetched().items())

        polling.wait_for("the topic to agree with OffsetFetch", agrees, set())
        return values


def partition_succeeded(response):
    return [one["error_code"] for topic in response["topics"] for one in topic["partitions"]] == [0]


def json_objects(text):
    """The formatter prints its objects without a separator."""
    decoder, position = json.JSONDecoder(), 0
    while (position := text.find('{"key"', position)) >= 0:
        found, position = decoder.raw_decode(text, position)
        yield found


def key_of(record):
    assert record["key"]["type"] == 1, record
    key = record["key"]["data"]
    return key["group"], key["topic"], key["partition"]


def now_ms():
    return time.time_ns() // 1_000_000


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(controllers=3, brokers=3) as started:
        yield started
        print(*started.log_tails(), sep="\n")


@pytest.fixture(scope="module")
def offsets(cluster):
    """The group `early` commits before the topic is enabled, between the two times in `early_ms`."""
    offsets = Offsets(cluster.bootstrap)
    offsets.client.create("input")
    before = now_ms()
    offsets.commit("early", "input", 0, 1)
    offsets.early_ms = before, now_ms()
    assert offsets.metadata()["error_code"] == UNKNOWN_TOPIC_OR_PARTITION
    offsets.enable()
    wait_until(lambda: [one["error_code"] for one in offsets.metadata()["partitions"]] == [0], "the topic")
    return offsets


def test_the_topic_is_internal_compacted_and_read_only(cluster, offsets):
    topic = offsets.metadata()
    assert topic["is_internal"]
    assert offsets.client.topic_config(TOPIC, "cleanup.policy") == "compact"
    leader = Offsets(cluster.listen_address("broker", topic["partitions"][0]["leader_id"]))
    wait_until(lambda: leader.metadata()["error_code"] == 0, "the leader to know the topic")
    data = [{"name": TOPIC, "partition_data": [{"index": 0, "records": records.batch(b"value")}]}]
    produced = leader.request("Produce", acks=-1, timeout_ms=10_000, topic_data=data)
    assert produced["responses"][0]["partition_responses"][0]["error_code"] == INVALID_TOPIC_EXCEPTION
    grown = offsets.request("CreatePartitions", topics=[{"name": TOPIC, "count": 2, "assignments": None}], timeout_ms=10_000)
    assert grown["results"][0]["error_code"] != 0
    assert len(offsets.metadata()["partitions"]) == 1


def test_kafkas_formatter_reads_commits_and_tombstones(offsets):
    offsets.client.create("deleted")
    removed = [("kept", "input", 1), ("kept", "deleted", 0), ("deleted", "input", 0), ("deleted", "input", 2)]
    for key in removed:
        offsets.commit(*key, 5)
    offsets.commit("kept", "input", 0, 6)
    offsets.commit("kept", "input", 0, 1 << 40, "später")
    values = offsets.await_topic()
    assert {value["version"] for value in values.values() if value} == {3}
    assert offsets.early_ms[0] <= values["early", "input", 0]["data"]["commitTimestamp"] <= offsets.early_ms[1]

    offsets.delete_offset("kept", "input", 1)
    offsets.delete_group("deleted")
    # The deletion of a topic must reach the copy also if no group changes with it.
    offsets.await_topic()
    offsets.client.admin.delete_topics(["deleted"])["deleted"].result()
    wait_until(lambda: not offsets.fetched().keys() & removed, "the offsets to be deleted")
    values = offsets.await_topic()
    assert [values[key] for key in removed] == [None] * len(removed)

    millrace_command.output("topic", "undelete", "deleted", "--as", "returned", "--bootstrap", offsets.bootstrap)
    wait_until(lambda: ("kept", "returned", 0) in offsets.fetched(), "the offset to return")
    assert offsets.await_topic()["kept", "returned", 0]["data"]["offset"] == 5


def test_unchanged_offsets_are_not_appended_again(offsets):
    """Two commits that reach the topic one after the other show that the leader has made two rounds."""
    offsets.await_topic()
    end = offsets.client.end_offsets(TOPIC)[0]
    for offset in (1, 2):
        offsets.commit("marker", "input", 0, offset)
        polling.wait_for("the commit", lambda appended=end + offset: offsets.client.end_offsets(TOPIC)[0] >= appended)
    assert [key_of(record) for record in offsets.formatted()[-2:]] == [("marker", "input", 0)] * 2
    assert offsets.client.end_offsets(TOPIC)[0] == end + 2


@pytest.mark.parametrize("kind", ["broker", "controller"])
def test_the_topic_catches_up_after_a_leader_is_killed(cluster, offsets, kind):
    leader = offsets.metadata()["partitions"][0]["leader_id"]
    survivor = Offsets(cluster.listen_address("broker", leader % 3 + 1))
    survivor.groups = offsets.groups
    groups = [f"{kind}-{name}" for name in ("before", "after", "kept")]
    for group in groups:
        for partition in (0, 1):
            survivor.commit(group, "input", partition, 1)
    early = survivor.await_topic()["early", "input", 0]

    survivor.commit(groups[2], "input", 2, 2)
    survivor.delete_group(groups[0])
    victim = leader if kind == "broker" else cluster.raft_leader("offsets")
    cluster.kill(kind, victim)
    try:
        survivor.commit(groups[2], "input", 0, 3)
        survivor.delete_offset(groups[2], "input", 1)
        survivor.delete_group(groups[1])
        assert survivor.await_topic()["early", "input", 0] == early
    finally:
        cluster.start(kind, victim)
        cluster.wait_ready(kind, victim)


def test_a_users_topic_of_that_name_stays_an_ordinary_topic(tmp_path):
    """Only early releases let users create it."""
    unpack("95020d4", tmp_path)
    with ReleaseCluster(current_programs(), tmp_path) as cluster:
        cluster.start_archive("95020d4")
        wait_healthy(cluster)
        cluster.ask("features", "--raise", cluster.ask("features")[0]["supports"].split()[-1])
        offsets = Offsets(cluster.bootstrap)
        before = polling.retry(lambda: offsets.client.read(TOPIC))
        assert before
        offsets.enable()
        offsets.commit("group", "segments", 0, 1)
        time.sleep(ROUNDS_SECONDS)
        assert not offsets.metadata()["is_internal"]
        assert offsets.client.topic_config(TOPIC, "cleanup.policy") == "delete"
        assert offsets.client.read(TOPIC) == before
