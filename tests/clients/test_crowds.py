"""A broker with little memory and many clients at once: logins, large responses, and what it refuses."""

import contextlib
import functools
import re
import signal

import bursts
import pytest
from launcher import wait_until
from secure import ADMIN, Closed, SecureCluster, acl, records
from test_listeners import LOGINS_MAX, closed_for

MEMORY_MIB = 256
PARTITIONS = 2000
SASL_AUTHENTICATION_FAILED = 58


@pytest.fixture(scope="module")
def crowded():
    bursts.raise_open_files_limit()
    listeners = {"OPEN": "PLAINTEXT", "CLIENT": "SASL_PLAINTEXT"}
    with SecureCluster(listeners, authorizer=True, super_users="User:ANONYMOUS;User:admin", memory=f"{MEMORY_MIB}MiB") as cluster:
        bursts.prepare(cluster, PARTITIONS)
        yield cluster


def wait_for_status(cluster, text):
    wait_until(lambda: text in cluster.execute("controller", "status").stdout, f"`{text}` in the status", every=0.2)


def controller_metric(cluster, sample):
    return float(re.search(rf"^{re.escape(sample)} (\S+)$", cluster.http("controller", 1, "/metrics"), re.MULTILINE)[1])


def test_logins_beyond_the_limit_wait_and_evict_none_that_has_not_stalled():
    """The delay after a failed login makes each last, without a client that could be too slow on a busy machine."""
    bursts.raise_open_files_limit()
    cluster = SecureCluster({"CLIENT": "SASL_PLAINTEXT"}, connection_failed_authentication_delay_ms=3000)
    with cluster, contextlib.ExitStack() as stack:
        broker = cluster.processes["broker", 1]
        broker.send_signal(signal.SIGSTOP)
        try:
            clients = [stack.enter_context(cluster.connect()) for _ in range(LOGINS_MAX + 20)]
            for client in clients:
                client.send("SaslHandshake", 1, mechanism="SCRAM-SHA-256")
                client.send("SaslAuthenticate", 2, auth_bytes=b"malformed")
        finally:
            broker.send_signal(signal.SIGCONT)
        for client in clients:
            assert client.receive("SaslHandshake", 1, 1)["error_code"] == 0
            assert client.receive("SaslAuthenticate", 2, 2)["error_code"] == SASL_AUTHENTICATION_FAILED
        assert closed_for(cluster, "evicted") == 0


def test_the_groups_of_one_deletion_share_flushes(crowded):
    names = [f"obsolete-{number}" for number in range(200)]
    proposals = functools.partial(controller_metric, crowded, 'millrace_raft_proposal_seconds_count{group="offsets"}')
    with crowded.connect() as client:
        for sent in [client.send("OffsetCommit", 8, **bursts.commit_fields(name, bursts.TOPIC, 1)) for name in names]:
            client.receive("OffsetCommit", 8, sent)
        before = proposals()
        results = client.call("DeleteGroups", 2, groups_names=["unknown", *names])["results"]
    assert [(it["group_id"], it["error_code"]) for it in results] == [("unknown", 69), *((name, 0) for name in names)]
    assert 0 < proposals() - before < len(names) / 4


def test_a_burst_of_metadata_requests_stays_within_the_memory(crowded):
    bursts.burst(crowded, 600, bursts.large_requests(PARTITIONS), ["Metadata"])
    assert crowded.resident_bytes(peak=True) < MEMORY_MIB << 20


def test_a_burst_of_produce_requests_closes_no_connection(crowded):
    """The requests are larger together than all budgets for frames and unread bytes."""
    version, fields = bursts.large_requests(PARTITIONS)["Produce"]
    partitions = [{"index": number, "records": records.batch(bytes(1000))} for number in range(100)]
    request = (version, fields | {"topic_data": [{"name": bursts.TOPIC, "partition_data": partitions}]})
    bursts.burst(crowded, 800, {"Produce": request}, ["Produce"])
    assert crowded.resident_bytes(peak=True) < MEMORY_MIB << 20


def test_a_burst_of_each_api_is_served_beside_a_producer(crowded):
    bursts.burst(crowded, 20, bursts.large_requests(PARTITIONS))
    assert crowded.resident_bytes(peak=True) < MEMORY_MIB << 20


def test_shared_metadata_follows_the_user_the_listener_the_version_and_changes(crowded):
    def described(client, version=12):
        response = client.call("Metadata", version, topics=None)
        assert response["brokers"][0]["port"] == client.socket.getpeername()[1]
        return {it["name"]: len(it["partitions"]) for it in response["topics"]}

    crowded.add_users("alice")
    crowded.create_acls(acl("alice", "Describe", "Topic", "burst-1", prefixed=True))
    with crowded.connect() as anonymous, crowded.connect("CLIENT", user=ADMIN) as admin, crowded.connect("CLIENT", user="alice") as alice:
        everything = described(anonymous)
        for version in (12, 1, 4, 12):
            assert described(admin, version) == everything
            assert described(alice, version) == {name: count for name, count in everything.items() if name.startswith("burst-1")}
        grown = admin.call("CreatePartitions", 3, topics=[{"name": "burst-19", "count": 101, "assignments": None}], timeout_ms=30_000)
        assert grown["results"][0]["error_code"] == 0
        assert described(alice)["burst-19"] == 101


def test_connections_beyond_the_memory_are_refused_and_shown(crowded):
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(crowded.connect()) for _ in range(1900)]
        with pytest.raises(Closed):
            clients[-1].call("ApiVersions", 0)
        assert clients[0].produce(bursts.NEIGHBOUR, b"value")["error_code"] == 0
    crowded.wait_for_log("the connection limit is reached; raise --memory")
    wait_for_status(crowded, "limit: broker 1 refused a connection")
    wait_until(lambda: crowded.metric("millrace_connections_open") < 100, "the connections to close")


def test_a_broker_near_its_memory_limit_takes_fewer_connections_until_memory_is_freed():
    """Partitions fill the memory here, because no budget limits them. 128 MiB normally allow 768 connections."""

    def serves_another_connection():
        with contextlib.suppress(Closed):
            return stack.enter_context(cluster.connect()).call("ApiVersions", 0)["error_code"] == 0

    with SecureCluster({}, memory="128MiB") as cluster, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(cluster.connect()) for _ in range(300)]
        assert serves_another_connection()
        clients[0].create_topic(bursts.NEIGHBOUR)
        topics = []
        while not cluster.metric("millrace_memory_pressure"):
            assert len(topics) < 30, "15,000 partitions cause no pressure"
            topics.append(f"filling-{len(topics)}")
            clients[0].create_topic(topics[-1], 500)
        # The first pressure can end at once, when the broker returns the memory that it has freed.
        topics.append("filling-last")
        clients[0].create_topic(topics[-1], 2000)
        wait_until(lambda: cluster.metric("millrace_memory_pressure"), "the pressure to last", every=0.2)
        assert serves_another_connection(), "an operator can still connect"
        assert not all(serves_another_connection() for _ in range(200))
        assert clients[-1].produce(bursts.NEIGHBOUR, bytes(500_000))["error_code"] == 0
        wait_for_status(cluster, "limit: broker 1 was short of memory")
        clients[0].call("DeleteTopics", 5, topic_names=topics, timeout_ms=60_000)
        wait_until(lambda: cluster.metric("millrace_memory_pressure") == 0, "the pressure to end", every=0.2)
        assert serves_another_connection()


def test_a_request_with_too_many_elements_is_logged_and_shown(crowded):
    with crowded.connect() as client, pytest.raises(Closed):
        client.call("DescribeProducers", 0, topics=[{"name": bursts.TOPIC, "partition_indexes": list(range(50_000))}])
    crowded.wait_for_log("request is too large for the memory")
    wait_for_status(crowded, "limit: broker 1 refused a request")


def test_a_controller_leaves_half_of_its_memory_to_snapshots(crowded):
    report = crowded.execute("broker", "check").stdout
    available_mib = int(re.search(r"memory +(\d+) MiB", report)[1])
    offsets_bytes_max = controller_metric(crowded, 'millrace_controller_state_max{limit="memory for offsets"}')
    assert offsets_bytes_max == (available_mib // 2 << 20) / 4
