"""The history that an unclean election gave up never displaces records acknowledged after it."""

import os

import pytest

import wire
from cluster import forget_memory, running_cluster, wait_until
from test_moves import create
from test_restore import delete_records_request, first_partition, stop
from wire import NONE, Connection, batch

ELECT_LEADERS, UNCLEAN = 43, 1
TOPIC = "events"


@pytest.fixture
def cluster():
    """Broker 3 has no replica, and stays up to serve metadata."""
    with running_cluster(controllers=1, brokers=3) as cluster:
        create(cluster, TOPIC, [[1, 2]])
        with Connection(cluster, broker=3) as connection:
            assert connection.set_config(TOPIC, "min.insync.replicas", "1") == NONE
        yield cluster


def write(cluster, broker, values):
    with Connection(cluster, broker=broker) as connection:
        wait_until(lambda: connection.produce(TOPIC, batch(values))[0] == NONE, f"a write to broker {broker}")


def assert_serves(cluster, broker, value):
    with Connection(cluster, broker=broker) as connection:
        wait_until(lambda: value in (connection.fetch(TOPIC)[2] or b""), f"{value} from broker {broker}")


def wait_for_full_isr(cluster):
    with Connection(cluster, broker=3) as connection:
        wait_until(lambda: len(connection.describe_partition(TOPIC)[1]) == 2, "both replicas to be in sync")


def elect(cluster):
    partitions = wire.array(wire.string(TOPIC) + wire.array(wire.i32(0)))
    with Connection(cluster, broker=3) as connection:
        response = connection.exchange(wire.header(ELECT_LEADERS, 1) + wire.i8(UNCLEAN) + partitions + wire.i32(30_000))
    response.take("i"), response.take("h")
    return first_partition(response).take("h") == NONE


def diverge(cluster, deleted):
    """Leaves broker 1 stopped after 12 more records, and broker 2 as the leader with 4 others."""
    stop(cluster, "broker", [2])
    write(cluster, 1, [b"old"] * 12)
    with Connection(cluster, broker=1) as connection:

        def delete():
            response = connection.exchange(delete_records_request(TOPIC, deleted))
            response.take("i")
            return first_partition(response).take("q") == deleted

        wait_until(delete, "the deletion")
    stop(cluster, "broker", [1])
    cluster.start("broker", 2)
    wait_until(lambda: elect(cluster), "the unclean election")
    write(cluster, 2, [b"new"] * 4)


def test_an_abandoned_log_does_not_win_by_its_deleted_records(cluster):
    diverge(cluster, deleted=10)
    stop(cluster, "broker", [2])
    (cluster.data / "broker-2" / "replicas.checkpoint").unlink()
    cluster.start("broker", 2)
    cluster.start("broker", 1)
    wait_for_full_isr(cluster)
    assert_serves(cluster, 2, b"new")


@pytest.mark.parametrize("deleted", [0, 12])
def test_a_crash_after_truncating_committed_records_is_not_a_loss(cluster, deleted):
    diverge(cluster, deleted)
    cluster.start("broker", 1)
    wait_for_full_isr(cluster)
    stop(cluster, "broker", [2])
    cluster.kill("broker", 1)
    cluster.start("broker", 1)
    assert_serves(cluster, 1, b"new")


def test_a_loss_just_after_a_truncation_is_noticed(cluster):
    wait_for_full_isr(cluster)
    write(cluster, 1, [b"first"])
    write(cluster, 1, [b"second"])
    diverge(cluster, deleted=0)
    cluster.start("broker", 1)
    wait_for_full_isr(cluster)
    stop(cluster, "broker", [2])
    cluster.kill("broker", 1)
    forget_memory(cluster.data / "broker-1")
    (segment,) = (cluster.data / "broker-1").glob(f"topics/{TOPIC}-*/0/*.log")
    os.truncate(segment, segment.read_bytes().index(b"second"))
    cluster.start("broker", 1)
    wait_until(lambda: "the log has lost records" in (cluster.data / "logs" / "broker-1.log").read_text(), "the report")
    cluster.start("broker", 2)
    assert_serves(cluster, 2, b"second")
