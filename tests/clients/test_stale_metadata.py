"""A broker that starts from stored metadata must not call a newer topic unknown, or say that a group has no offset for it."""

import contextlib
import sys
import time
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

import wire
from cluster import running_cluster, wait_until
from wire import NONE, Connection, batch, string

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import broker as conformance  # noqa: E402

UNKNOWN_TOPIC, LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, COORDINATOR_LOAD_IN_PROGRESS = 3, 5, 6, 7, 14


def ask(cluster, api, version, **fields):
    with contextlib.closing(conformance.Connection("127.0.0.1", cluster.port)) as connection:
        return connection.exchange(api, version, fields)


def offset_fetch_error(connection, group, topic):
    """Version 2 ends with the error of the whole group."""
    return int.from_bytes(connection.exchange(wire.fetch_offset_request(group, topic)).content[-2:])


def metadata_error(connection, topic):
    connection.send(wire.frame(wire.metadata_request(topic)))
    content = connection.answer().content
    name = content.rindex(string(topic))
    return int.from_bytes(content[name - 2 : name])


@pytest.fixture(scope="module")
def stale():
    """A broker whose stored metadata lacks the topic `new`, while the only controller is down."""
    with running_cluster(controllers=1) as cluster:
        image = cluster.data / "broker-1" / "metadata.image"
        with Connection(cluster) as connection:
            assert connection.create_topic("old") == NONE
            wait_until(lambda: b"old" in image.read_bytes(), "the stored metadata")
            older = image.read_bytes()
            assert connection.create_topic("new") == NONE
            assert connection.produce("new", batch([b"0", b"1", b"2"]))[0] == NONE
            wait_until(lambda: connection.commit("group", "new", 2) == NONE, "a commit")
        cluster.kill("controller")
        cluster.kill("broker")
        image.write_bytes(older)
        cluster.start("broker")
        yield cluster


def test_every_unknown_is_a_retriable_error(stale):
    with Connection(stale) as connection:
        assert metadata_error(connection, "new") == LEADER_NOT_AVAILABLE
        without_creation = ask(stale, "Metadata", 12, topics=[{"name": "new"}], allow_auto_topic_creation=False)
        assert without_creation["topics"][0]["error_code"] == LEADER_NOT_AVAILABLE
        assert metadata_error(connection, "old") == NONE
        assert connection.fetch("new")[0] == NOT_LEADER_OR_FOLLOWER
        assert connection.list_offsets("new") == NOT_LEADER_OR_FOLLOWER
        assert connection.produce("new", batch([b"x"]))[0] == NOT_LEADER_OR_FOLLOWER
        assert connection.commit("group", "new", 3) == COORDINATOR_LOAD_IN_PROGRESS
        assert offset_fetch_error(connection, "group", "new") == COORDINATOR_LOAD_IN_PROGRESS
        assert connection.set_config("new", "retention.ms", "1") == REQUEST_TIMED_OUT
        assert connection.delete_topic("new") == REQUEST_TIMED_OUT
    resources = [{"resource_type": 2, "resource_name": "old"}, {"resource_type": 4, "resource_name": ""}]
    assert [one["error_code"] for one in ask(stale, "DescribeConfigs", 4, resources=resources)["results"]] == [REQUEST_TIMED_OUT] * 2


def test_replicas_and_producers_are_not_listed_from_stale_metadata(stale):
    assert ask(stale, "DescribeLogDirs", 4, topics=None)["results"][0]["error_code"] == REQUEST_TIMED_OUT
    described = ask(stale, "DescribeProducers", 0, topics=[{"name": "old", "partition_indexes": [0]}])
    assert described["topics"][0]["partitions"][0]["error_code"] == NOT_LEADER_OR_FOLLOWER


@pytest.mark.parametrize("api", ["DescribeUserScramCredentials", "DescribeClientQuotas"])
def test_users_and_quotas_are_not_listed_from_stale_metadata(stale, api):
    assert ask(stale, api, 0)["error_code"] == REQUEST_TIMED_OUT


def test_a_consumer_that_starts_during_the_outage_continues_at_its_offset(stale):
    consumer = Consumer({"bootstrap.servers": stale.bootstrap, "group.id": "group", "auto.offset.reset": "latest"})
    consumer.assign([TopicPartition("new", 0)])
    until = time.monotonic() + 2
    while time.monotonic() < until:
        consumer.poll(0.1)
    stale.start("controller")
    record = wait_until(lambda: (polled := consumer.poll(0.1)) is not None and not polled.error() and [polled], "a record")[0]
    consumer.close()
    assert record.offset() == 2
    with Connection(stale) as connection:
        assert connection.delete_topic("none") == UNKNOWN_TOPIC
        assert offset_fetch_error(connection, "group", "none") == NONE


def test_offset_fetch_without_controllers_gets_the_code_that_librdkafka_retries(stale):
    stale.kill("controller")
    with Connection(stale) as connection:
        assert offset_fetch_error(connection, "group", "new") == COORDINATOR_LOAD_IN_PROGRESS


def test_create_topics_without_controllers_ends_at_its_timeout(stale):
    """The controller is still down. The connection gives up sooner than the broker's own call to the controllers does."""
    topics = [{"name": "late", "num_partitions": 1, "replication_factor": 1}]
    assert ask(stale, "CreateTopics", 7, topics=topics, timeout_ms=1)["topics"][0]["error_code"] == REQUEST_TIMED_OUT


def test_a_broker_without_stored_metadata_gives_no_final_answer(stale):
    """The controller is still down."""
    stale.kill("broker")
    (stale.data / "broker-1" / "metadata.image").unlink()
    stale.start("broker")
    join = {"member_id": "member", "rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["new"], "topic_partitions": []}
    assert ask(stale, "ConsumerGroupHeartbeat", 1, group_id="group", **join)["error_code"] == COORDINATOR_LOAD_IN_PROGRESS
    assert ask(stale, "DescribeCluster", 1)["error_code"] == REQUEST_TIMED_OUT


def test_metadata_names_leaders_whose_logs_are_still_opening():
    """librdkafka caches the first response that has the topic."""
    partitions = 3000
    with running_cluster(controllers=1) as cluster, Connection(cluster) as creator, Connection(cluster) as connection:
        creator.send(wire.frame(wire.create_topic_request("wide", partitions)))
        leaders = wait_until(lambda: connection.topics(wire.all_metadata_request()).get("wide"), "the topic")
        assert leaders == [1] * partitions
