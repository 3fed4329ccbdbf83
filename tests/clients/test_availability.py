"""The probes that a rolling update relies on, and writes during a controller outage."""

import contextlib
import os
import signal
import socket
import time

import pytest
from cluster import wait_until
from secure import SecureCluster

IN_SYNC = "/readyz/in-sync"
NOT_LEADER_OR_FOLLOWER = 6


@pytest.fixture(scope="module")
def pair():
    with SecureCluster({}, brokers=2, shards=2) as cluster:
        yield cluster


def connect(cluster, broker=1):
    return cluster.connect("PLAINTEXT", broker=broker)


def create(client, topic, replicas, partitions=1, **configs):
    new = {"name": topic, "num_partitions": -1, "replication_factor": -1}
    new["assignments"] = [{"partition_index": number, "broker_ids": replicas} for number in range(partitions)]
    new["configs"] = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
    assert client.call("CreateTopics", 7, topics=[new], timeout_ms=30_000)["topics"][0]["error_code"] == 0
    wait_until(lambda: not any(client.produce(topic, b"v", partition=it)["error_code"] for it in range(partitions)), "a leader")


@pytest.mark.parametrize("kind", ["broker", "controller"])
@pytest.mark.parametrize("sent", [b"GET /hea", b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n"], ids=["unfinished", "kept alive"])
def test_idle_connections_do_not_block_a_probe(pair, kind, sent):
    with contextlib.ExitStack() as stack:
        for _ in range(80):
            stack.enter_context(socket.create_connection(("127.0.0.1", pair.metrics_port(kind)))).sendall(sent)
        assert pair.http(kind, 1, "/healthz", seconds=20) is not None


def test_the_in_sync_probe_waits_for_catch_up_but_not_for_an_offline_partition(pair, topic):
    pair.operate("configs", "set", "leader.replication.throttled.rate=1")
    with connect(pair) as client:
        create(client, topic, [1, 2], leader_replication_throttled_replicas="*")
        pair.kill("broker", 2)
        for _ in range(10):
            wait_until(lambda: client.produce(topic, bytes(900_000))["error_code"] == 0, "an append")
    pair.start("broker", 2)
    assert pair.http("broker", 2, IN_SYNC) is None
    assert pair.metric("millrace_replicas_catching_up", broker=2) >= 1

    # A cold start in which the only complete replica stays away.
    pair.kill("broker", 1)
    pair.restart("broker", 2)
    wait_until(lambda: pair.http("broker", 2, IN_SYNC), "the probe to ignore the offline partition")

    pair.start("broker", 1)
    wait_until(lambda: pair.http("broker", 2, IN_SYNC) is None, "the partition to count again")
    pair.operate("configs", "set", "leader.replication.throttled.rate=")
    wait_until(lambda: pair.http("broker", 2, IN_SYNC), "the replica to catch up")


def test_a_paused_broker_serves_its_replicated_partitions_without_controllers(pair, topic):
    with connect(pair) as client:
        create(client, topic, [1, 2], partitions=4, min_insync_replicas="2")
        create(client, f"{topic}-alone", [1])
        pair.kill("controller")
        try:
            os.kill(pair.pid(), signal.SIGSTOP)
            time.sleep(1)
            os.kill(pair.pid(), signal.SIGCONT)
            errors = {client.produce(topic, b"v", partition=it, acks=acks)["error_code"] for it in range(4) for acks in (1, -1)}
            assert errors == {0}
            assert client.produce(f"{topic}-alone", b"v")["error_code"] == NOT_LEADER_OR_FOLLOWER
            assert pair.http("broker", 1, "/readyz") and pair.http("broker", 1, IN_SYNC) is None
        finally:
            pair.start("controller")
