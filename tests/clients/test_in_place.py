"""Large batches are received into the buffers from which they are written, on leaders and followers."""

import os

import pytest

from launcher import wait_until
from secure import SecureCluster
from secure_client import records
from wire import frame, produce_request

BROKERS = (1, 2, 3)


@pytest.fixture(scope="module")
def cluster():
    with SecureCluster({"PLAIN": "PLAINTEXT", "TLS": "SSL"}, brokers=len(BROKERS), shards=1) as started:
        yield started


def create(cluster, topic):
    """Two partitions that broker 1 leads."""
    assignments = [{"partition_index": index, "broker_ids": list(BROKERS)} for index in (0, 1)]
    with cluster.admin() as admin:
        new = {"name": topic, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
        admin.call("CreateTopics", 7, topics=[new], timeout_ms=30_000)
        admin.wait_for_leaders(topic, 2)
        for index in (0, 1):
            assert admin.produce(topic, b"first", partition=index)["error_code"] == 0


def counted(cluster, what, before=(0, 0, 0)):
    return [cluster.metric(f"millrace_log_{what}_bytes_total", broker) - before[broker - 1] for broker in BROKERS]


@pytest.mark.parametrize("listener", ["PLAIN", "TLS"])
def test_large_batches_are_not_copied_and_read_back_whole(cluster, topic, listener):
    create(cluster, topic)
    appended_before = counted(cluster, "appended")
    copied_before = counted(cluster, "copied")
    sent = [[records.batch(os.urandom(size + index)) for index in (0, 1)] for size in (270_000, 1_000_000, 516_000, 900_001)]
    with cluster.connect(listener) as client:
        for batches in sent:
            data = [{"name": topic, "partition_data": [{"index": index, "records": it} for index, it in enumerate(batches)]}]
            response = client.call("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=data)
            assert [it["error_code"] for it in response["responses"][0]["partition_responses"]] == [0, 0]
        for offset, batches in enumerate(sent, start=1):
            for index, batch in enumerate(batches):
                # The broker sets the offset and the leader epoch, which precede these bytes.
                assert client.fetch(topic, offset, index, max_bytes=1)["records"][16 : len(batch)] == batch[16:]
    total = sum(len(batch) for batches in sent for batch in batches)
    wait_until(lambda: min(counted(cluster, "appended", appended_before)) >= total, "the metrics")
    assert max(counted(cluster, "copied", copied_before)) < total / 10


def test_a_stalled_sender_holds_no_place_in_the_log(cluster, topic):
    create(cluster, topic)
    batch = records.batch(os.urandom(900_000))
    request = frame(produce_request(topic, batch))
    with cluster.connect("PLAIN") as stalled, cluster.connect("PLAIN") as other:
        stalled.socket.sendall(request[:600_000])
        assert other.produce(topic, os.urandom(700_000))["base_offset"] == 1
        stalled.socket.sendall(request[600_000:])
        assert stalled.receive("Produce", 3, 1)["responses"][0]["partition_responses"][0]["base_offset"] == 2
        assert other.fetch(topic, 2)["records"][16:] == batch[16:]
