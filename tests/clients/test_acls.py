"""ACL behaviour that takes several requests or processes to show. test_acl_matrix.py compares single responses with Kafka's."""

import contextlib
import select
import signal
import uuid

import pytest

from cluster import wait_until
from secure import Closed, SecureCluster, acl, records

LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, COORDINATOR_NOT_AVAILABLE, COORDINATOR_NOT_READY = 5, 6, 15, (14, 15, 16)
TOPIC_DENIED, CLUSTER_DENIED, FETCH_SESSION_ID_NOT_FOUND, LISTENER_NOT_FOUND = 29, 31, 70, 72
LISTENERS = {"CLIENT": "SASL_PLAINTEXT", "OPEN": "PLAINTEXT"}
DENIALS = "millrace_authorization_denials_total"


@pytest.fixture(scope="module")
def secured():
    with SecureCluster(LISTENERS, authorizer=True, shards=2) as cluster:
        cluster.add_users("alice", "bob")
        yield cluster


@pytest.fixture
def admin(secured):
    with secured.admin() as client:
        yield client


@pytest.fixture
def alice(secured):
    with secured.connect(user="alice") as client:
        yield client


@pytest.fixture
def bob(secured):
    with secured.connect(user="bob") as client:
        yield client


def fetch_request(topic, partitions=(0,), offset=0, **fields):
    wanted = [{"partition": number, "fetch_offset": offset, "partition_max_bytes": 1 << 20} for number in partitions]
    return {"replica_id": -1, "topics": [{"topic": topic, "partitions": wanted}], **fields}


def fetched(response):
    """The error code of each partition, and whether it has records."""
    return [(it["error_code"], bool(it["records"])) for topic in response["responses"] for it in topic["partitions"]]


def test_a_revocation_takes_effect_in_an_open_fetch_session(admin, alice, topic):
    admin.create_topic(topic)
    admin.create_acls(permission := acl("alice", "Read", "Topic", topic))
    session = alice.call("Fetch", 12, **fetch_request(topic, session_epoch=0))["session_id"]
    assert session and admin.produce(topic, b"value")["error_code"] == 0

    def fetch(epoch):
        return fetched(alice.call("Fetch", 12, replica_id=-1, session_id=session, session_epoch=epoch))

    assert fetch(1) == [(0, True)]
    admin.delete_acls(permission)
    assert fetch(2) == [(TOPIC_DENIED, False)]
    admin.create_acls(permission)
    assert fetch(3) == [(0, True)]


def test_a_parked_fetch_gets_nothing_that_is_produced_after_a_revocation(admin, alice, topic):
    admin.create_topic(topic)
    admin.create_acls(permission := acl("alice", "Read", "Topic", topic))
    parked = alice.send("Fetch", 12, **fetch_request(topic, max_wait_ms=50_000, min_bytes=1))
    assert not select.select([alice.socket], [], [], 0.2)[0]
    admin.delete_acls(permission)
    assert admin.produce(topic, b"secret")["error_code"] == 0
    assert fetched(alice.receive("Fetch", 12, parked)) == [(TOPIC_DENIED, False)]


def test_a_fetch_session_is_unknown_to_another_principal(secured, admin, alice, topic):
    admin.create_topic(topic)
    admin.create_acls(acl("alice", "Read", "Topic", topic))
    session = alice.call("Fetch", 12, **fetch_request(topic, session_epoch=0))["session_id"]
    # Sessions belong to shards, and so do connections.
    with contextlib.ExitStack() as stack:
        for bob in [stack.enter_context(secured.connect(user="bob")) for _ in range(4)]:
            response = bob.call("Fetch", 12, replica_id=-1, session_id=session, session_epoch=1)
            assert (response["error_code"], response["responses"]) == (FETCH_SESSION_ID_NOT_FOUND, [])
            bob.call("Fetch", 12, replica_id=-1, session_id=session, session_epoch=-1)
    assert alice.call("Fetch", 12, replica_id=-1, session_id=session, session_epoch=1)["error_code"] == 0


def test_removing_one_of_three_acls_leaves_two_in_force(admin, alice, bob, topic):
    """CVE-2024-27309."""
    admin.create_topic(topic)
    everybody, not_alice, not_bob = (acl(user, "Write", "Topic", topic, deny=user != "*") for user in ("*", "alice", "bob"))
    admin.create_acls(everybody, not_alice, not_bob)
    assert [it.produce(topic, b"value")["error_code"] for it in (alice, bob)] == [TOPIC_DENIED, TOPIC_DENIED]
    admin.delete_acls(not_alice)
    assert [it.produce(topic, b"value")["error_code"] for it in (alice, bob)] == [0, TOPIC_DENIED]


def test_an_acl_applies_to_its_hosts_only(secured, admin, topic):
    admin.create_topic(topic)
    admin.create_acls(
        acl("alice", "Write", "Topic", topic, host="127.0.0.4/30"), acl("alice", "Write", "Topic", topic, deny=True, host="127.0.0.5")
    )
    for source, expected in [("127.0.0.3", TOPIC_DENIED), ("127.0.0.4", 0), ("127.0.0.5", TOPIC_DENIED)]:
        with secured.connect(user="alice", source=source) as alice:
            assert alice.produce(topic, b"value")["error_code"] == expected, source


class PatternMember:
    """A member of the consumer protocol that subscribes to every topic whose name starts with that of its group."""

    def __init__(self, group):
        self.group, self.id, self.epoch, self.assigned, self.seen = group, uuid.uuid4().hex, 0, [], set()

    def beat(self, client):
        """The ids of the assigned topics. `seen` has all that were ever assigned."""
        fields = {"group_id": self.group, "member_id": self.id, "member_epoch": self.epoch, "topic_partitions": self.assigned}
        if self.epoch == 0:
            fields |= {"rebalance_timeout_ms": 300_000, "subscribed_topic_regex": f"{self.group}.*"}
        response = client.call("ConsumerGroupHeartbeat", 1, **fields)
        if response["error_code"] in COORDINATOR_NOT_READY:
            return None
        assert response["error_code"] == 0, response
        self.epoch = response["member_epoch"]
        if response["assignment"]:
            self.assigned = response["assignment"]["topic_partitions"]
        topics = {it["topic_id"] for it in self.assigned}
        self.seen |= topics
        return topics

    def settle(self, client, *topics):
        wait_until(lambda: self.beat(client) == set(topics), "the assignment", every=0.01)


def test_a_pattern_matches_only_topics_that_its_member_may_describe(admin, alice, bob, topic):
    first, second, hidden = (admin.create_topic(f"{topic}-{name}") for name in ("first", "second", "hidden"))
    admin.create_acls(acl("*", "Read", "Group", topic), permission := acl("alice", "Describe", "Topic", f"{topic}-first"))
    member, other = PatternMember(topic), PatternMember(topic)
    member.settle(alice, first)
    other.settle(bob)
    admin.create_acls(acl("alice", "Read", "Topic", f"{topic}-second"))
    member.settle(alice, first, second)
    described = bob.call("ConsumerGroupDescribe", 1, group_ids=[topic])["groups"][0]
    assert (described["error_code"], described["members"]) == (TOPIC_DENIED, [])
    admin.delete_acls(permission)
    member.settle(alice, second)
    other.settle(bob)
    assert hidden not in member.seen and not other.seen


def test_a_pattern_stays_limited_after_a_restart_of_the_coordinator(secured, topic):
    member = PatternMember(topic)
    with secured.admin() as admin, secured.connect(user="alice") as alice:
        visible, _ = (admin.create_topic(f"{topic}-{name}") for name in ("visible", "hidden"))
        admin.create_acls(acl("alice", "Read", "Group", topic), acl("alice", "Read", "Topic", f"{topic}-visible"))
        member.settle(alice, visible)
    secured.restart_broker()
    with secured.connect(user="alice") as alice:
        member.settle(alice, visible)
        assert [member.beat(alice) for _ in range(3)] == [{visible}] * 3
    assert member.seen == {visible}


def audit_lines(cluster, text):
    return [line for line in cluster.log().splitlines() if "authorization denied" in line and text in line]


def test_a_denial_is_logged_on_one_line_and_counted(secured, admin, topic):
    admin.create_topic(topic)
    admin.create_acls(acl("bob", "Read", "Topic", topic, deny=True))
    before = secured.metric(DENIALS)
    with secured.connect(user="bob", client_id="evil\nforged line") as bob:
        assert topic not in [it["name"] for it in bob.call("Metadata", 12, topics=None)["topics"]]
        assert secured.metric(DENIALS) == before, "a listing is filtered silently"
        assert bob.produce(topic, b"value")["error_code"] == TOPIC_DENIED
        assert fetched(bob.call("Fetch", 12, **fetch_request(topic, partitions=range(3)))) == [(TOPIC_DENIED, False)] * 3
    wait_until(lambda: any("api=Fetch" in it for it in audit_lines(secured, topic)), "the second line")
    write, read = audit_lines(secured, topic)
    for field in ['principal="User:bob"', 'host="127.0.0.1"', 'resource_type="TOPIC"', 'listener="CLIENT"', "forged line"]:
        assert field in write and field in read
    assert 'operation="WRITE"' in write and "api=Produce" in write and 'reason="no_allow_acl"' in write
    assert 'operation="READ"' in read and "api=Fetch" in read and 'reason="deny_acl"' in read
    assert secured.metric(DENIALS) == before + 2


def test_denials_beyond_the_log_s_limit_are_counted(secured, bob, topic):
    before = secured.metric("millrace_audit_lines_suppressed_total")
    response = bob.call("Metadata", 12, topics=[{"name": f"{topic}-{number}"} for number in range(1000)])
    assert {it["error_code"] for it in response["topics"]} == {TOPIC_DENIED}
    suppressed = secured.metric("millrace_audit_lines_suppressed_total") - before
    assert suppressed > 0 and len(audit_lines(secured, topic)) + suppressed == 1000


def test_the_switch_refuses_quorum_and_feature_changes():
    requests = [
        ("UnregisterBroker", 0, {"broker_id": 9}),
        ("AddRaftVoter", 0, {"voter_id": 9}),
        ("RemoveRaftVoter", 0, {"voter_id": 9}),
        ("UpdateFeatures", 1, {"feature_updates": [{"feature": "unknown", "max_version_level": 1}]}),
    ]
    with SecureCluster({}) as cluster:
        with cluster.connect() as client:
            assert CLUSTER_DENIED not in [client.call(api, version, **fields)["error_code"] for api, version, fields in requests]
        cluster.restart_broker(allow_quorum_changes=False)
        with cluster.connect() as client:
            for api, version, fields in requests:
                response = client.call(api, version, **fields)
                assert response["error_code"] == CLUSTER_DENIED and "--allow-quorum-changes" in response["error_message"], api


@pytest.fixture(scope="module")
def pair():
    """Only broker 1 has the listener EXTRA."""
    cluster = SecureCluster(LISTENERS, brokers=2, authorizer=True, allow_everyone_if_no_acl_found=True)
    cluster.listeners[1]["EXTRA"] = "PLAINTEXT"
    with cluster:
        yield cluster


def create_on_second_broker(cluster, topic):
    with cluster.admin(2) as admin:
        new = {"name": topic, "num_partitions": -1, "replication_factor": -1, "assignments": [{"partition_index": 0, "broker_ids": [2]}]}
        created = admin.call("CreateTopics", 7, topics=[new | {"configs": [{"name": "min.insync.replicas", "value": "1"}]}])["topics"][0]
        wait_until(lambda: admin.produce(topic, b"value")["error_code"] == 0, "the leader")
    with cluster.admin(1) as admin:
        wait_until(lambda: admin.fetch(topic)["error_code"] == NOT_LEADER_OR_FOLLOWER, "the first broker to learn of the topic")
    return created["topic_id"]


def ports(nodes, key="node_id"):
    return {node[key]: node["port"] for node in nodes}


def leader_hints(client, topic_id):
    """The endpoints in the responses to Produce and to Fetch."""
    data = [{"topic_id": topic_id, "partition_data": [{"index": 0, "records": records.batch(b"value")}]}]
    produced = client.call("Produce", 13, acks=1, topic_data=data)
    read = client.call("Fetch", 16, topics=[{"topic_id": topic_id, "partitions": [{"partition": 0}]}])
    return [ports(response.get("node_endpoints") or []) for response in (produced, read)]


@pytest.mark.parametrize(("listener", "user"), [("CLIENT", "admin"), ("OPEN", None)])
def test_brokers_are_named_by_the_listener_that_was_asked(pair, topic, listener, user):
    topic_id = create_on_second_broker(pair, topic)
    expected = {number: pair.listener_port(listener, number) for number in (1, 2)}
    with pair.connect(listener, user=user) as client:
        assert ports(client.call("Metadata", 12, topics=[])["brokers"]) == expected
        assert ports(client.call("DescribeCluster", 2)["brokers"], "broker_id") == expected
        assert leader_hints(client, topic_id) == [{2: expected[2]}] * 2
        keys = [f"group-{number}" for number in range(100)]
        wait_until(lambda: ports(client.call("FindCoordinator", 4, coordinator_keys=keys)["coordinators"]) == expected, "coordinators")


def test_a_broker_without_the_listener_is_left_out(pair, topic):
    topic_id = create_on_second_broker(pair, topic)
    expected = {1: pair.listener_port("EXTRA")}
    with pair.connect("EXTRA") as client:
        for version, error in [(5, LEADER_NOT_AVAILABLE), (6, LISTENER_NOT_FOUND)]:
            response = client.call("Metadata", version, topics=[{"name": topic}])
            partition = response["topics"][0]["partitions"][0]
            assert (ports(response["brokers"]), response["controller_id"]) == (expected, 1)
            assert (partition["error_code"], partition["leader_id"], partition["offline_replicas"]) == (error, -1, [2])
        assert ports(client.call("DescribeCluster", 2)["brokers"], "broker_id") == expected
        assert leader_hints(client, topic_id) == [{}, {}]

        def coordinators():
            found = client.call("FindCoordinator", 4, coordinator_keys=[f"group-{number}" for number in range(100)])["coordinators"]
            return {(it["error_code"], it["port"]) for it in found}

        wait_until(lambda: coordinators() == {(0, expected[1]), (COORDINATOR_NOT_AVAILABLE, -1)}, "coordinators")


def test_a_denied_partition_gets_no_leader_hint(pair, topic):
    topic_id = create_on_second_broker(pair, topic)
    pair.create_acls(acl("*", "All", "Topic", topic, deny=True))
    with pair.connect("OPEN") as client:
        assert leader_hints(client, topic_id) == [{}, {}]


def test_a_broker_describes_its_listeners_and_authorizer(pair):
    with pair.admin(2) as admin:
        described = admin.call("DescribeConfigs", 4, resources=[{"resource_type": 4, "resource_name": "2"}])["results"][0]["configs"]
    values = {it["name"]: it["value"] for it in described}
    assert values["listeners"] == values["advertised.listeners"] == ",".join(f"{it}://{pair.address(it, 2)}" for it in LISTENERS)
    assert values["listener.security.protocol.map"] == "CLIENT:SASL_PLAINTEXT,OPEN:PLAINTEXT"
    assert values["authorizer.class.name"].endswith(".StandardAuthorizer")


def test_a_broker_that_starts_with_stale_metadata_grants_nothing_that_was_revoked(pair, topic):
    create_on_second_broker(pair, topic)
    pair.create_acls(permission := acl("ANONYMOUS", "Read", "Topic", topic), acl("other", "Read", "Topic", topic))
    with pair.connect("OPEN", 2) as client:
        assert client.fetch(topic)["records"]
    pair.kill("broker", 2, signal.SIGTERM)
    assert b"User:ANONYMOUS" in (pair.data / "broker-2" / "metadata.image").read_bytes(), "the broker has stored the permission"
    pair.delete_acls(permission)
    pair.kill("controller")
    pair.start("broker", 2, wait=False)

    def connect():
        with contextlib.suppress(ConnectionError):
            return pair.connect("OPEN", 2)

    with wait_until(connect, "the broker to listen") as client:
        waiting = client.send("Fetch", 12, **fetch_request(topic))
        # Time for a broker that trusts its stored metadata to respond.
        select.select([client.socket], [], [], 2)
        pair.start("controller")
        # The broker closes the connection if the controller takes long.
        with contextlib.suppress(Closed):
            assert fetched(client.receive("Fetch", 12, waiting)) == [(TOPIC_DENIED, False)]
    pair.wait_ready("broker", 2)
    with pair.connect("OPEN", 2) as client:
        assert client.fetch(topic)["error_code"] == TOPIC_DENIED
