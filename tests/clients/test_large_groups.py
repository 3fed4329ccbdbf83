"""Groups that are far larger than one command or one response of the control plane, also across a change of coordinator."""

import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raw_members import MEMBER_ID_REQUIRED, SESSION_MS, Classic, Consumer, assignment, coordinator, settle, subscription
from wire import INCREMENTAL_ALTER_CONFIGS, array, header, i8, string

MEMBERS = 1_000
NAMES = [f"{number:x>249}" for number in range(1_000)]
GROUP_MAX_SIZE_REACHED = 81

# A debug build stores and loads 250 MB here, while four other test files share the processors.
pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def connect(cluster, topic):
    """Opens connections to the coordinator of the group that has the topic's name."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with ExitStack() as connections:
        yield lambda: connections.enter_context(coordinator(cluster, topic))


def lengthen_sessions(connection):
    """The members send no heartbeats while the others join, however long that takes on a busy machine."""
    change = string("group.consumer.session.timeout.ms") + i8(0) + string(str(SESSION_MS))
    answer = connection.exchange(header(INCREMENTAL_ALTER_CONFIGS, 0) + array(i8(4) + string("") + array(change)) + i8(0))
    assert (answer.take("i"), answer.take("i"), answer.take("h")) == (0, 1, 0)


def test_a_consumer_group_of_a_thousand_members_with_a_thousand_names(cluster, connect, topic):
    connection = connect()
    lengthen_sessions(connection)
    assert connection.create_topic(NAMES[0], partitions=10) == connection.create_topic(topic) == 0
    old = Consumer(connection, topic, [topic])
    settle([old], [1])
    first_epoch = old.epoch
    members = [Consumer(connect(), topic, NAMES) for _ in range(MEMBERS)]
    with ThreadPoolExecutor(100) as pool:
        assert set(pool.map(Consumer.beat, members)) == {0}
    members.append(old)
    counts = [1] * 11 + [0] * (MEMBERS - 10)
    settle(members, counts, full=False)
    before = [member.assigned for member in members]

    cluster.restart("broker")
    connection = connect()
    for member in members:
        member.connection = connection
    assert old.commit(topic, first_epoch) == 0
    settle(members, counts, full=False)
    assert [member.assigned for member in members] == before
    assert {member.beat(-1, full=False) for member in members} == {0}


def test_a_classic_group_of_a_thousand_members_with_a_thousand_names(cluster, connect, topic):
    protocols = {"range": subscription(NAMES)}
    leader, static = Classic(connect(), topic, protocols), Classic(connect(), topic, protocols, instance="static")
    assert leader.join() == leader.sync() == 0
    others = [Classic(connect(), topic, {"range": b""}) for _ in range(MEMBERS - 2)]
    # The rebalance waits for every member that was given an id.
    for member in others:
        member.send_join()
        assert member.receive_join() == MEMBER_ID_REQUIRED
        member.protocols = protocols
    members = [static, leader, *others]
    for member in members:
        member.send_join()
    assert {member.receive_join() for member in members} == {0}
    assert list(leader.members.values()) == [len(protocols["range"])] * MEMBERS
    assignments = [assignment(name) for name in NAMES[:MEMBERS]]
    assert leader.sync({member.id: assigned for member, assigned in zip(members, assignments, strict=True)}) == 0
    static.id = ""
    assert static.join() == 0

    cluster.restart("broker")
    connection = connect()
    for member in members:
        member.connection = connection
    assert {member.heartbeat() for member in members} == {member.sync() for member in members} == {0}
    assert [member.assignment for member in members] == assignments
    # The stored subscription is intact, or joining with it would begin a rebalance.
    assert (others[-1].join(), others[-1].generation) == (0, leader.generation)


def test_a_member_that_can_never_be_stored_gets_an_error_and_the_group_goes_on(connect, topic):
    connection = connect()
    assert connection.create_topic(topic) == 0
    old = Consumer(connection, topic, [topic])
    settle([old], [1])
    # The request is just within the limit, and the stored form is not.
    names = [f"{number:x>249}" for number in range(33_000)]
    assert Consumer(connection, topic, names).beat() == GROUP_MAX_SIZE_REACHED
    settle([old, Consumer(connection, topic, [topic])], [1, 0])
