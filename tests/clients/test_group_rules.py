"""Rules of the consumer protocol (KIP-848) that take several requests to show. The expected results are those of Kafka 4.4."""

import pytest

from cluster import wait_until
from raw_members import Classic, Consumer, assignment, coordinator, settle, subscription

INCONSISTENT_GROUP_PROTOCOL, UNKNOWN_MEMBER_ID, UNSUPPORTED_VERSION, GROUP_ID_NOT_FOUND = 23, 25, 35, 69
FENCED_MEMBER_EPOCH, UNRELEASED_INSTANCE_ID, STALE_MEMBER_EPOCH, INVALID_REGULAR_EXPRESSION = 110, 111, 113, 128


@pytest.fixture
def connection(cluster, topic):
    """To the coordinator of the group that has the topic's name."""
    with coordinator(cluster, topic) as connected:
        assert connected.create_topic(topic, partitions=2) == 0
        yield connected


def test_a_fenced_member_rejoins_with_its_id(connection, topic):
    member, other = Consumer(connection, topic, [topic]), Consumer(connection, topic, [topic])
    settle([member, other], [1, 1])
    assert other.beat(-1) == 0
    settle([member], [2])
    assert member.beat(member.epoch + 5) == FENCED_MEMBER_EPOCH
    member.assigned = set()
    assert (member.beat(0), len(member.assigned)) == (0, 2)


def test_a_static_member_rejoins_with_its_id_once_it_has_left(connection, topic):
    member = Consumer(connection, topic, [topic], instance="one")
    settle([member], [2])
    assert member.beat(0) == UNRELEASED_INSTANCE_ID
    assert member.beat(-2) == 0
    member.assigned = set()
    assert (member.beat(0), len(member.assigned)) == (0, 2)
    member.fields["instance"] = "unknown"
    assert member.beat() == UNKNOWN_MEMBER_ID


def test_a_commit_from_an_earlier_epoch_is_valid_for_partitions_owned_since(connection, topic):
    later, foreign = f"{topic}-later", f"{topic}-foreign"
    assert connection.create_topic(later) == connection.create_topic(foreign) == 0
    member, other = Consumer(connection, topic, [topic]), Consumer(connection, topic, [foreign])
    settle([member], [2])
    old = member.epoch
    member.subscribe([topic, later])
    settle([member, other], [3, 1])
    assert member.commit(topic, old) == member.commit(foreign, member.epoch) == 0
    stale = [(later, old), (foreign, old), (topic, old - 1), (topic, member.epoch + 1)]
    assert [member.commit(*commit) for commit in stale] == [STALE_MEMBER_EPOCH] * len(stale)
    assert member.commit(topic, member.epoch, version=8) == UNSUPPORTED_VERSION


def test_a_change_of_assignor_takes_effect(connection, topic):
    topics = [f"{topic}-{number}" for number in range(2)]
    assert [connection.create_topic(name) for name in topics] == [0, 0]
    members = [Consumer(connection, topic, topics) for _ in range(2)]
    settle(members, [1, 1])
    members[0].fields["assignor"] = "range"
    settle(members, [2, 0])


def test_a_revoking_member_loses_a_topic_that_it_drops(connection, topic):
    first, second = f"{topic}-1", f"{topic}-2"
    assert connection.create_topic(first) == connection.create_topic(second) == 0
    member = Consumer(connection, topic, [topic, first, second])
    settle([member], [4])
    owned, epoch = member.assigned, member.epoch
    for topics, count in [([first, second], 2), ([second], 1)]:
        member.subscribe(topics)
        assert (member.beat(owned=owned), len(member.assigned), member.epoch) == (0, count, epoch)
    settle([member], [1])


@pytest.mark.parametrize("assigned", [assignment("t", b"tasks"), b"\0\0\0\0\0\1"], ids=["user-data", "malformed"])
def test_a_group_with_a_custom_assignor_is_not_converted(connection, topic, assigned):
    old = Classic(connection, topic, {"custom": subscription([topic])})
    assert old.join() == old.sync({old.id: assigned}) == 0
    assert Consumer(connection, topic, [topic]).beat() == GROUP_ID_NOT_FOUND
    assert old.heartbeat() == 0


def test_classic_members_of_a_mixed_group_need_a_common_assignor(connection, topic):
    member = Consumer(connection, topic, [topic])
    settle([member], [2])

    def classic(*names):
        return Classic(connection, topic, dict.fromkeys(names, subscription([topic])))

    assert classic("a", "b").join() == classic("b", "c").join() == 0
    assert classic("d").join() == classic("a", "c").join() == INCONSISTENT_GROUP_PROTOCOL
    impostor = classic("b")
    impostor.id, impostor.generation = member.id, member.epoch
    assert impostor.heartbeat() == UNKNOWN_MEMBER_ID


def test_patterns_are_those_of_re2j(connection, topic):
    assert connection.create_topic(f"{topic}.orders_2024") == 0
    pattern = rf"\Q{topic}.\E(\w{{11}}|[\w-.]{{100,200}}|{{env}})"
    member = Consumer(connection, topic, pattern=pattern)
    wait_until(lambda: (member.beat(), len(member.assigned)) == (0, 1), "the matching topic", seconds=30)
    for invalid in ["a)|(b", "a++", "(?x)a", r"\p{Letter}"]:
        assert Consumer(connection, topic, pattern=invalid).beat() == INVALID_REGULAR_EXPRESSION
