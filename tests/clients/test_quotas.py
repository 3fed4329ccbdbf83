"""Client quotas and connection limits on a real broker with two shards.

A quota of 1,000 bytes a second makes a request of 9,000 bytes worth 9 s, so later requests are throttled even on a slow machine."""

import contextlib
import select
import time

import pytest
from cluster import wait_until
from secure import Closed, SecureCluster, records

RATE, BURST_MS, THROTTLE_MS_MAX = 1000, 250, 30_000
LARGE, SMALL = 9_000, 1
LEADER_NOT_AVAILABLE, REQUEST_TIMED_OUT, INVALID_REPLICATION_FACTOR, THROTTLING_QUOTA_EXCEEDED = 5, 7, 38, 89
DEFAULT = None


@pytest.fixture(scope="module")
def broker():
    with SecureCluster({"OPEN": "PLAINTEXT", "SASL": "SASL_PLAINTEXT", "SPARE": "PLAINTEXT"}, shards=2) as cluster:
        cluster.add_users("alice", "bob")
        with cluster.connect() as client:
            client.create_topic("limited", partitions=2)
        yield cluster


class Quotas:
    """Sets quotas, and opens connections whose shard knows of them."""

    def __init__(self, broker, stack):
        self.broker, self.stack, self.values = broker, stack, {}

    def set(self, key, value, **entity):
        """A value of None removes the quota."""
        parts = frozenset((kind.replace("_", "-"), name) for kind, name in entity.items())
        self.alter(parts, key, value)

    def alter(self, parts, key, value):
        entity = [{"entity_type": kind, "entity_name": name} for kind, name in parts]
        change = {"entity": entity, "ops": [{"key": key, "value": value or 0, "remove": value is None}]}
        with self.broker.admin() as admin:
            (result,) = admin.call("AlterClientQuotas", 1, entries=[change])["entries"]
        assert result["error_code"] == 0, result
        self.values = {name: it for name, it in (self.values | {(parts, key): value}).items() if it is not None}

    def wait(self, client):
        def known():
            return {
                (frozenset((part["entity_type"], part["entity_name"]) for part in entry["entity"]), value["key"]): value["value"]
                for entry in client.call("DescribeClientQuotas", 1)["entries"]
                for value in entry["values"]
            }

        wait_until(lambda: known() == self.values, "the broker to learn of the quotas")

    def connect(self, client_id, user=None):
        client = self.stack.enter_context(self.broker.connect("SASL" if user else "OPEN", user=user))
        self.wait(client)
        client.client_id = client_id
        return client


@pytest.fixture
def quotas(broker):
    with contextlib.ExitStack() as stack:
        quotas = Quotas(broker, stack)
        yield quotas
        for parts, key in list(quotas.values):
            quotas.alter(parts, key, None)


def produce_request(size, partition=0, acks=-1, topic="limited"):
    data = [{"name": topic, "partition_data": [{"index": partition, "records": records.batch(bytes(size))}]}]
    return {"acks": acks, "timeout_ms": 30_000, "topic_data": data}


def produce(client, size, partition=0):
    """The throttle time. A throttled request still succeeds."""
    response = client.call("Produce", 9, **produce_request(size, partition))
    assert response["responses"][0]["partition_responses"][0]["error_code"] == 0, response
    return response["throttle_time_ms"]


def test_a_user_s_connections_share_its_quota_across_shards(broker, quotas):
    quotas.set("producer_byte_rate", RATE, user="alice")
    before = broker.metric("millrace_quota_throttles_total", quota="produce")
    # New connections go to the shard with the fewest.
    first, *others = (quotas.connect(f"client-{number}", "alice") for number in range(5))
    assert LARGE - BURST_MS <= produce(first, LARGE) <= THROTTLE_MS_MAX
    assert all(produce(other, SMALL, number % 2) > 0 for number, other in enumerate(others))
    assert produce(quotas.connect("client-0", "bob"), LARGE) == 0
    assert broker.metric("millrace_quota_throttles_total", quota="produce") == before + 5


def test_the_most_specific_quota_applies_and_a_default_is_not_shared(quotas):
    quotas.set("producer_byte_rate", RATE, client_id=DEFAULT)
    quotas.set("producer_byte_rate", 10**9, user="bob")
    assert produce(quotas.connect("shared", "alice"), LARGE) >= LARGE - BURST_MS
    assert produce(quotas.connect("shared"), SMALL) > 0
    assert produce(quotas.connect("shared", "bob"), LARGE) == 0
    assert produce(quotas.connect("another", "alice"), SMALL) == 0


@pytest.mark.parametrize("value", [10**9, None])
def test_a_raised_or_removed_quota_leaves_no_debt(quotas, topic, value):
    quotas.set("producer_byte_rate", RATE, client_id=topic)
    waiting = quotas.connect(topic)
    assert produce(waiting, SMALL) == 0
    assert produce(quotas.connect(topic), 10 * LARGE) >= 10 * LARGE - BURST_MS
    quotas.set("producer_byte_rate", value, client_id=topic)
    quotas.wait(waiting)
    assert produce(waiting, LARGE) == 0


@pytest.mark.parametrize("acks", [-1, 0])
def test_a_client_that_ignores_the_throttle_time_is_muted(broker, quotas, topic, acks):
    quotas.set("producer_byte_rate", RATE, client_id=topic)
    client = quotas.connect(topic)
    before, began = broker.metric("millrace_quota_throttles_total", quota="produce"), time.monotonic()
    correlation = client.send("Produce", 9, **produce_request(1000 + BURST_MS, acks=acks))
    if acks:
        assert client.receive("Produce", 9, correlation)["throttle_time_ms"] >= 1000
    wait_until(lambda: broker.metric("millrace_quota_throttles_total", quota="produce") > before, "the throttle")
    assert client.call("Metadata", 12, topics=[])["throttle_time_ms"] == 0
    assert time.monotonic() - began >= 0.99


def test_pipelined_requests_are_answered_in_order_at_the_quota_s_rate(quotas, topic):
    quotas.set("producer_byte_rate", 100 * RATE, client_id=topic)
    client, began = quotas.connect(topic), time.monotonic()
    correlations = [client.send("Produce", 9, **produce_request(10_000)) for _ in range(15)]
    responses = [client.receive("Produce", 9, correlation) for correlation in correlations]
    offsets = [response["responses"][0]["partition_responses"][0]["base_offset"] for response in responses]
    assert offsets == list(range(offsets[0], offsets[0] + 15))
    # All requests but the last are paid for before it starts, apart from the burst.
    assert time.monotonic() - began >= 1.1


def test_a_fetch_is_cut_to_the_quota_and_throttled(quotas, topic):
    quotas.set("consumer_byte_rate", RATE, client_id=topic)
    client = quotas.connect(topic)
    client.create_topic(topic)
    for _ in range(3):
        assert client.call("Produce", 9, **produce_request(10_000, topic=topic))["throttle_time_ms"] == 0
    topics = [{"topic": topic, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
    response = client.call("Fetch", 12, replica_id=-1, max_bytes=1 << 20, topics=topics)
    assert 10_000 < len(response["responses"][0]["partitions"][0]["records"]) < 20_000
    assert response["throttle_time_ms"] >= 10_000 - BURST_MS


def test_a_request_quota_throttles_any_api_for_at_most_a_second(quotas, topic):
    quotas.set("request_percentage", 1e-6, client_id=topic)
    assert quotas.connect(topic).call("Metadata", 12, topics=None)["throttle_time_ms"] == 1000
    assert quotas.connect("another").call("Metadata", 12, topics=None)["throttle_time_ms"] == 0


@pytest.mark.parametrize("size", [2000, 100_000, 600_000])
def test_producers_on_new_connections_wait_for_the_quota(quotas, topic, size):
    quotas.set("producer_byte_rate", 2 * size, client_id=topic)
    clients = [quotas.connect(topic) for _ in range(24)]
    began = time.monotonic()
    for number, client in enumerate(clients):
        produce(client, size, number // 2 % 2)
    # Each request is worth half a second, and the burst is ten seconds.
    assert time.monotonic() - began >= 1.4


def test_a_producer_whose_turn_is_too_far_away_is_disconnected_and_appends_nothing(broker, quotas, topic):
    quotas.set("producer_byte_rate", RATE, client_id=topic)
    produce(quotas.connect(topic), 500_000)
    other = quotas.connect("another")
    offset = other.produce("limited", b"before")["base_offset"]
    with pytest.raises(Closed):
        produce(quotas.connect(topic), SMALL)
    assert other.produce("limited", b"after")["base_offset"] == offset + 1
    assert broker.metric("millrace_quota_disconnects_total") == 1


def test_a_produce_request_does_not_wait_beyond_its_timeout(broker, quotas, topic):
    quotas.set("producer_byte_rate", RATE, client_id=topic)
    first, second = quotas.connect(topic), quotas.connect(topic)
    produce(first, 15 * RATE)
    before = broker.metric("millrace_quota_throttle_seconds_total")
    response = second.call("Produce", 9, **produce_request(SMALL) | {"timeout_ms": 100})
    assert response["responses"][0]["partition_responses"][0]["error_code"] == 0
    planned_wait = broker.metric("millrace_quota_throttle_seconds_total") - before - response["throttle_time_ms"] / 1000
    assert planned_wait < 0.1


def test_acks_0_loses_no_records_when_waiting_requests_exceed_their_memory(topic):
    """The smallest broker has room for two of these requests to wait in, and the burst admits eleven."""
    size, producers = 900_000, 20
    with SecureCluster({"OPEN": "PLAINTEXT"}, memory="128MiB") as broker, contextlib.ExitStack() as stack:
        quotas = Quotas(broker, stack)
        quotas.set("producer_byte_rate", size, client_id=topic)
        reader = quotas.connect("another")
        reader.create_topic(topic)
        request = produce_request(size, acks=0, topic=topic)
        for client in [quotas.connect(topic) for _ in range(producers)]:
            client.send("Produce", 9, **request)
            client.close()

        def are_appended():
            assert broker.metric("millrace_quota_disconnects_total") == 0
            return reader.fetch(topic)["high_watermark"] == producers

        wait_until(are_appended, "all records", every=0.3)


def test_parked_and_new_fetches_over_the_quota_get_no_records(quotas, topic):
    quotas.set("consumer_byte_rate", RATE, client_id=topic)
    writer, *readers = (quotas.connect(topic) for _ in range(7))
    writer.create_topic(topic)
    topics = [{"topic": topic, "partitions": [{"partition": 0, "partition_max_bytes": 1 << 20}]}]
    parked = [(it, it.send("Fetch", 12, replica_id=-1, min_bytes=1, max_wait_ms=20_000, topics=topics)) for it in readers]
    writer.produce(topic, bytes(500_000))
    results = [it.receive("Fetch", 12, correlation)["responses"][0]["partitions"][0] for it, correlation in parked]
    results += [quotas.connect(topic).fetch(topic) for _ in range(4)]
    assert sum(bool(it["records"]) for it in results) == 1
    assert {(it["error_code"], it["high_watermark"]) for it in results} == {(0, 1)}


def test_a_request_quota_delays_new_connections_until_it_is_raised(quotas, topic):
    quotas.set("request_percentage", 1e-6, client_id=topic)
    first, second = quotas.connect(topic), quotas.connect(topic)
    first.call("Metadata", 12, topics=None)
    began, correlation = time.monotonic(), second.send("Metadata", 12, topics=None)
    assert not select.select([second.socket], [], [], 1)[0] or time.monotonic() - began >= 1
    quotas.set("request_percentage", 100, client_id=topic)
    assert second.receive("Metadata", 12, correlation)["brokers"]


def create(client, version, *names, replicas=1, **fields):
    """The error codes and the throttle time."""
    topics = [{"name": name, "num_partitions": 3, "replication_factor": replicas} for name in names]
    response = client.call("CreateTopics", version, topics=topics, timeout_ms=30_000, **fields)
    return [it["error_code"] for it in response["topics"]], response["throttle_time_ms"]


def test_mutations_over_the_quota_are_refused_on_every_connection(quotas, topic):
    quotas.set("controller_mutation_rate", 0.01, client_id=topic)
    client = quotas.connect(topic)
    assert create(client, 7, topic, validate_only=True) == ([0], 0)
    assert create(client, 7, topic, replicas=5) == ([INVALID_REPLICATION_FACTOR], 0)
    errors, throttle_ms = create(client, 7, topic, f"{topic}-2")
    assert errors == [0, THROTTLING_QUOTA_EXCEEDED] and 200_000 < throttle_ms <= 289_000
    for older, error in ((0, THROTTLING_QUOTA_EXCEEDED), (1, REQUEST_TIMED_OUT)):
        assert create(quotas.connect(topic), 6 - older, f"{topic}-2")[0] == [error]
        grown = quotas.connect(topic).call("CreatePartitions", 3 - older, topics=[{"name": topic, "count": 4, "assignments": None}])
        deleted = quotas.connect(topic).call("DeleteTopics", 5 - older, topic_names=[topic])
        assert grown["results"][0]["error_code"] == deleted["responses"][0]["error_code"] == error
    automatic = quotas.connect(topic).call("Metadata", 12, topics=[{"name": f"{topic}-2"}], allow_auto_topic_creation=True)
    assert automatic["topics"][0]["error_code"] == LEADER_NOT_AVAILABLE
    assert create(quotas.connect("another"), 7, f"{topic}-2") == ([0], 0)


def test_an_old_client_s_mutations_are_accepted_together_and_throttled(quotas, topic):
    quotas.set("controller_mutation_rate", 0.01, client_id=topic)
    errors, throttle_ms = create(quotas.connect(topic), 5, topic, f"{topic}-2")
    assert errors == [0, 0] and 500_000 < throttle_ms <= 589_000


def try_connect(broker, listener="OPEN", source=None):
    """A connection that has been answered, or None if the broker closed it."""
    client = broker.connect(listener, source=source)
    try:
        client.call("ApiVersions", 0)
        return client
    except Closed:
        client.close()
        return None


def is_refused(broker, listener="OPEN", source=None):
    client = try_connect(broker, listener, source)
    if client:
        client.close()
    return client is None


@contextlib.contextmanager
def configured(broker, key, value):
    broker.operate("configs", "set", f"{key}={value}")
    try:
        yield
    finally:
        broker.operate("configs", "set", f"{key}=")


@pytest.mark.parametrize(
    ("key", "value", "limit"),
    [
        ("max.connections.per.ip.overrides", "127.0.0.2:2", "ip_connections"),
        ("listener.name.spare.max.connections", 2, "listener_connections"),
    ],
)
def test_connections_over_a_limit_are_closed_until_another_ends(broker, key, value, limit):
    limited = (broker, "SPARE", "127.0.0.2")
    with try_connect(*limited) as first, try_connect(*limited) as second, configured(broker, key, value):
        wait_until(lambda: is_refused(*limited), "the limit to apply")
        assert broker.metric("millrace_connections_refused_total", limit=limit) >= 1
        assert not is_refused(broker)
        assert first.call("ApiVersions", 0)["error_code"] == 0
        second.close()
        wait_until(lambda: not is_refused(*limited), "the closed connection to stop counting")
    with contextlib.ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(wait_until(lambda: try_connect(*limited), "the limit to be removed"))


def test_an_address_over_its_connection_rate_is_refused(broker, quotas):
    quotas.set("connection_creation_rate", 1, ip="127.0.0.3")
    wait_until(lambda: is_refused(broker, source="127.0.0.3"), "a refusal", every=0)
    assert broker.metric("millrace_connections_refused_total", limit="ip_rate") >= 1
    assert not any(is_refused(broker, source="127.0.0.4") for _ in range(5))
    wait_until(lambda: not is_refused(broker, source="127.0.0.3"), "the rate to allow another connection")


def test_a_listener_over_its_creation_rate_delays_connections_and_refuses_none(broker):
    def has_paused():
        assert not is_refused(broker, "SPARE")
        return broker.metric("millrace_quota_throttles_total", quota="connection_creation")

    with configured(broker, "listener.name.spare.max.connection.creation.rate", 2):
        wait_until(has_paused, "a pause", every=0)
        began = time.monotonic()
        assert not any(is_refused(broker, "SPARE") for _ in range(5))
        # At most three of them fit the burst.
        assert time.monotonic() - began >= 0.99
