"""Idle transactional ids expire, are evicted and are listed, and a coordinator's limits can be set."""

import pytest
from cluster import running_cluster, wait_until
from release_data import set_default
from test_moves import metric
from test_transaction_partitions import Producer
from wire import NONE, Connection

INVALID_TRANSACTION_TIMEOUT = 50
IDS = "millrace_transaction_coordinator_ids"


@pytest.fixture
def cluster(monkeypatch):
    """The smallest broker, which keeps 2 MiB of idle ids."""
    monkeypatch.setenv("MILLRACE_MEMORY", "168MiB")
    with running_cluster(controllers=1) as started:
        yield started


@pytest.fixture
def producer(cluster, topic):
    with Connection(cluster) as connection:
        assert connection.create_topic(topic) == NONE
    return Producer(cluster, topic)


def init(producer, name, timeout_ms=60_000):
    fields = {"transactional_id": name, "transaction_timeout_ms": timeout_ms}
    return producer.connection.exchange("InitProducerId", 4, fields)["error_code"]


def listed(producer, *states):
    return sorted(it["transactional_id"] for it in producer.call("ListTransactions", 0, state_filters=list(states))["transaction_states"])


def test_a_stream_of_new_ids_evicts_its_oldest_and_spares_an_established_producer(cluster, producer, topic):
    producer.add()
    producer.end(commit=True)
    names = [f"sink-{number:04}".ljust(6000, "x") for number in range(500)]
    assert {init(producer, name) for name in names} == {NONE}
    for budget in (2 << 20, 1 << 20):
        kept = budget // (256 + 6000)
        wait_until(lambda kept=kept: metric(cluster, 1, IDS) == kept + 1, "evictions", seconds=20)
        assert listed(producer) == [*names[-kept:], topic]
        set_default(cluster, "transactional.id.idle.max.bytes", str(1 << 20))
    producer.add()
    assert listed(producer, "Ongoing") == [topic]
    producer.end(commit=True)


def test_a_lowered_expiration_removes_loaded_ids_but_no_open_transaction(cluster, producer, topic):
    assert init(producer, "idle") == NONE
    cluster.restart("broker")
    producer = Producer(cluster, topic)
    producer.add()
    set_default(cluster, "transactional.id.expiration.ms", "1")
    wait_until(lambda: listed(producer) == [topic], "the idle id to expire")
    producer.end(commit=True)
    wait_until(lambda: listed(producer) == [], "the other id to expire")
    assert metric(cluster, 1, "millrace_transactional_ids_removed_total") == 2


def test_the_longest_timeout_can_be_raised(cluster, producer):
    assert init(producer, "flink", 3_600_000) == INVALID_TRANSACTION_TIMEOUT
    set_default(cluster, "transaction.max.timeout.ms", "3600000")
    wait_until(lambda: init(producer, "flink", 3_600_000) == NONE, "the new maximum")
    assert init(producer, "flink", 3_600_001) == INVALID_TRANSACTION_TIMEOUT
