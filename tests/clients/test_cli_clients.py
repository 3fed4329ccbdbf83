"""`millrace clients`."""

import contextlib
import json

import pytest

from launcher import wait_until
from millrace_command import error, output, result, run
from secure import SecureCluster, acl

LISTENERS = {"CLIENT": "SASL_PLAINTEXT", "OPEN": "PLAINTEXT"}
TOPIC_DENIED = 29


@pytest.fixture(scope="module")
def secured():
    with SecureCluster(LISTENERS, brokers=2, authorizer=True, shards=2) as cluster:
        cluster.add_users("alice", "bob")
        yield cluster


@pytest.fixture
def flags(secured):
    grant = acl("ANONYMOUS", "DescribeConfigs", "Cluster")
    secured.create_acls(grant)
    yield ["--bootstrap", secured.address("OPEN")]
    secured.delete_acls(grant)


def leader_of(cluster, topic):
    with cluster.admin() as admin:
        admin.create_topic(topic, replicas=1)
        leader = admin.call("Metadata", 12, topics=[{"name": topic}])["topics"][0]["partitions"][0]["leader_id"]
    with cluster.admin(leader) as admin:
        wait_until(lambda: admin.produce(topic, b"first")["error_code"] == 0, "the leader")
    return leader


def test_a_connection_shows_who_it_is_and_what_it_has_done(secured, flags, topic):
    leader = leader_of(secured, topic)
    secured.create_acls(acl("alice", "All", "Topic", topic))
    with secured.connect(broker=leader, user="alice", client_id=topic) as alice:
        alice.call("ApiVersions", 3, client_software_name="demo", client_software_version="1.2")
        for _ in range(3):
            assert alice.produce(topic, b"x" * 100_000)["error_code"] == 0
        assert alice.fetch(topic)["error_code"] == 0
        (row,) = result("clients", "--connections", "--client-id", topic, *flags)
        assert row["address"] == "{}:{}".format(*alice.socket.getsockname())
        assert (row["broker"], row["listener"], row["principal"], row["software"]) == (leader, "CLIENT", "User:alice", "demo 1.2")
        assert (row["requests"], row["errors"], row["last_error"], row["throttled_ms"]) == (5, 0, None, 0)
        assert 300_000 < row["received_bytes"] < 302_000 and 300_000 < row["sent_bytes"] < 302_000
    wait_until(lambda: not result("clients", "--client-id", topic, *flags), "the closed connection to disappear")


def test_errors_count_only_for_the_connection_that_got_them(secured, flags, topic):
    leader = leader_of(secured, topic)
    with contextlib.ExitStack() as stack:
        failing, *others = (stack.enter_context(secured.connect(broker=leader, user="bob", client_id=topic)) for _ in range(5))
        assert failing.produce(topic, b"x")["error_code"] == TOPIC_DENIED
        assert failing.fetch(topic)["error_code"] == TOPIC_DENIED
        failing.call("Metadata", 12, topics=[{"name": topic}, {"name": f"{topic}-2"}])
        for other in others:
            other.call("Metadata", 12, topics=[])
        assert [it["errors"] for it in result("clients", "--connections", "--client-id", topic, *flags)] == [3, 0, 0, 0, 0]
        (row,) = result("clients", "--client-id", topic, "--principal", "bob", *flags)
        assert (row["connections"], row["hosts"], row["errors"], row["last_error"]) == (5, 1, 3, "TOPIC_AUTHORIZATION_FAILED")


def test_throttling_is_shown(secured, flags, topic):
    leader = leader_of(secured, topic)
    secured.create_acls(acl("alice", "All", "Topic", topic))
    with secured.admin(leader) as admin:
        entity = [{"entity_type": "client-id", "entity_name": topic}]
        admin.call("AlterClientQuotas", 1, entries=[{"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 20_000.0}]}])
    with secured.connect(broker=leader, user="alice", client_id=topic) as alice:
        alice.produce(topic, b"x" * 500_000)
        assert result("clients", "--client-id", topic, *flags)[0]["throttled_ms"] > 1000


def test_many_connections_are_listed_whole_and_their_names_stay_text(secured, flags):
    name = "\x1b[2J" * 1000
    with contextlib.ExitStack() as stack:
        for _ in range(600):
            stack.enter_context(secured.connect("OPEN", client_id=name)).call("ApiVersions", 0)
        silent = stack.enter_context(secured.connect("CLIENT"))
        address = "{}:{}".format(*silent.socket.getsockname())
        rows = result("clients", "--connections", "--broker", 1, *flags)
        assert len({it["address"] for it in rows if it["client_id"] == name[:256]}) == 600
        # The kernel may give the same local port to a connection to the other listener.
        assert [it["principal"] for it in rows if (it["address"], it["listener"]) == (address, "CLIENT")] == [None]
        table = output("clients", *flags)
        assert b"\x1b" not in table and max(map(len, table.splitlines())) < 250


def test_the_listing_needs_a_permission(secured):
    assert "needs DescribeConfigs on the cluster" in error("clients", "--bootstrap", secured.address("OPEN"))


def test_a_silent_broker_fails_the_command_after_the_others_are_shown():
    with SecureCluster({"OPEN": "PLAINTEXT"}, brokers=2) as cluster:
        cluster.restart_broker(2, advertised_listeners=f"OPEN://{cluster.metrics_address('broker', 2)}")
        flags = ["--bootstrap", cluster.address("OPEN"), "--connections", "--json"]
        done = wait_until(lambda: (it := run("clients", *flags)).returncode and it, "broker 2 to be listed")
        assert b"cannot list the connections of broker 2" in done.stderr
        assert {it["broker"] for it in json.loads(done.stdout)} == {1}
