"""Three brokers, one of which coordinates a group: it is killed, and held up, while the members of the group work."""

import os
import signal
import time

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import wait_until
from members import PARTITIONS, SECONDS, Group, ask_coordinator, set_sessions
from test_replicas import BROKERS, cluster  # noqa: F401 (the fixture)


@pytest.fixture
def group(cluster, topic):  # noqa: F811
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    new = NewTopic(topic, num_partitions=PARTITIONS, replication_factor=BROKERS)
    admin.create_topics([new])[topic].result(SECONDS)
    group = Group(cluster.bootstrap, topic)
    yield group
    for member in group.members:
        if member.process.poll() is None:
            member.end(signal.SIGKILL)


def committed(group):
    consumer = Consumer({"bootstrap.servers": group.bootstrap, "group.id": group.name})
    wanted = [TopicPartition(group.topic, number) for number in range(PARTITIONS)]
    partitions = ask_coordinator(lambda: consumer.committed(wanted, SECONDS))
    consumer.close()
    return [partition.offset for partition in partitions]


def wait_until_committed(group):
    """Members commit all that was produced."""
    try:
        wait_until(lambda: committed(group) == [group.produced] * PARTITIONS, "every record to be committed")
    except AssertionError:
        print(f"of {group.produced} records of each partition are committed: {committed(group)}")
        print(*(member.said[-8:] for member in group.members), sep="\n")
        raise


def changes(members, since):
    return [said for member, start in zip(members, since) for said in member.said[start:] if "owns" in said]


@pytest.mark.parametrize("kind", ["eager", "cooperative", "consumer-protocol"])
def test_members_keep_what_they_have_when_their_coordinator_is_killed(cluster, group, kind):  # noqa: F811
    # Their sessions are longer than anything here takes on a busy machine.
    options = {"session_timeout_ms": 20_000}
    if kind == "consumer-protocol":
        set_sessions(cluster, options.pop("session_timeout_ms"))
    members = [group.add(kind, **options) for _ in range(2)]
    group.settle(*members)
    group.produce()
    group.finish()
    for _ in range(2):
        since = [len(member.said) for member in members]
        killed = group.coordinator()
        cluster.kill("broker", killed)
        begun = time.monotonic()
        group.produce()
        group.finish()
        wait_until_committed(group)
        print(f"{time.monotonic() - begun:.1f} s until everything was processed and committed")
        assert changes(members, since) == []
        cluster.start("broker", killed)
        cluster.wait_ready("broker", killed)
    # The next one notices who goes.
    members[0].end(signal.SIGKILL)
    group.settle(members[1])


def test_a_coordinator_that_was_held_up_does_no_harm(cluster, group):  # noqa: F811
    members = [group.add("eager"), group.add("eager")]
    group.settle(*members)
    group.produce()
    group.finish()
    held = cluster.pid("broker", group.coordinator())
    os.kill(held, signal.SIGSTOP)
    try:
        third = group.add("eager")
        group.settle(*members, third)
        group.produce()
        group.finish()
    finally:
        os.kill(held, signal.SIGCONT)
    lows = [0] * PARTITIONS
    for _ in range(20):
        now = committed(group)
        assert all(low <= offset for low, offset in zip(lows, now)), f"{lows} went back to {now}"
        lows = now
        time.sleep(0.1)
    group.settle(*members, third)
    group.produce()
    group.finish()
    wait_until_committed(group)
