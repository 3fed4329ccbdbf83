"""Idle transactional ids expire, are packed and are listed, and a coordinator's limits can be set."""

import re

import pytest
from cluster import running_cluster, wait_until
from release_data import set_default
from test_moves import metric
from test_transaction_partitions import Producer
from wire import NONE, Connection

INVALID_TXN_STATE = 48
INVALID_PRODUCER_ID_MAPPING = 49
INVALID_TRANSACTION_TIMEOUT = 50
PRODUCER_FENCED = 90
TRANSACTIONAL_ID_NOT_FOUND = 105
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


def flood(cluster, producer):
    """Commits once with each of many long ids, until the coordinator has only those in memory."""
    for number in range(400):
        other = Producer(cluster, producer.topic, f"job2-{number}".ljust(6000, "x"))
        other.add()
        other.end(commit=True)
    wait_until(lambda: not any(name.startswith("job1") for name in listed(producer)), "the ids to be packed")


def packed_bytes(cluster):
    page = cluster.http("controller", 1, "/metrics") or ""
    return sum(int(it) for it in re.findall(r'state_used{limit="idle transactional ids"} (\d+)', page))


def test_packed_ids_behave_as_before_also_after_a_restart(cluster, producer, topic):
    late, quiet, replaced, described = jobs = [Producer(cluster, topic, f"job1-{number}") for number in range(4)]
    for job in jobs:
        job.add()
        job.end(commit=True)
    flood(cluster, producer)
    wait_until(lambda: metric(cluster, 1, IDS) <= 5 + (2 << 20) // 6256, "the coordinator to reach its budget")
    for kind in ("controller", "broker"):
        cluster.restart(kind)
    connection = Producer(cluster, topic).connection
    for job in jobs:
        job.connection = connection

    def end(job, commit):
        return connection.exchange("EndTxn", 3, {**job.identity, "committed": commit})["error_code"]

    assert [end(late, False), end(late, True)] == [INVALID_TXN_STATE, NONE]
    quiet.add()
    assert quiet.produce(0)[0] == NONE
    assert end(quiet, True) == NONE
    assert Producer(cluster, topic, "job1-2").identity == replaced.identity | {"producer_epoch": 1}
    assert end(replaced, True) == PRODUCER_FENCED
    known, unknown = connection.exchange("DescribeTransactions", 0, {"transactional_ids": ["job1-3", "job1-4"]})["transaction_states"]
    assert (known["transaction_state"], known["producer_id"]) == ("CompleteCommit", described.identity["producer_id"])
    assert unknown["error_code"] == TRANSACTIONAL_ID_NOT_FOUND


def test_packed_ids_expire(cluster, producer, topic):
    job = Producer(cluster, topic, "job1")
    job.add()
    job.end(commit=True)
    flood(cluster, producer)
    assert packed_bytes(cluster) > 0
    set_default(cluster, "transactional.id.expiration.ms", "1")
    wait_until(lambda: packed_bytes(cluster) == 0, "the packed ids to expire")
    assert job.connection.exchange("EndTxn", 3, {**job.identity, "committed": True})["error_code"] == INVALID_PRODUCER_ID_MAPPING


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


def test_requests_for_unknown_ids_write_nothing(cluster, producer):
    def log_index():
        return re.findall(r'millrace_raft_last_log_index{group="offsets"} (\d+)', cluster.http("controller", 1, "/metrics"))[0]

    before = int(log_index())
    names = [f"unknown-{number}" for number in range(100)]
    states = producer.connection.exchange("DescribeTransactions", 0, {"transactional_ids": names})["transaction_states"]
    assert {it["error_code"] for it in states} == {TRANSACTIONAL_ID_NOT_FOUND}
    ends = [producer.connection.exchange("EndTxn", 3, {**producer.identity, "transactional_id": it}) for it in names]
    assert {it["error_code"] for it in ends} == {INVALID_PRODUCER_ID_MAPPING}
    # The coordinators may still be claiming their shards.
    assert int(log_index()) < before + 10
