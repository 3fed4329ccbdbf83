"""Brokers on small disks that fill up: they refuse appends, say why, restart, and resume once an operator frees space."""

import contextlib
import shutil
import subprocess

import pytest
from confluent_kafka import OFFSET_END, TopicPartition
from confluent_kafka.admin import AdminClient

from cluster import Cluster, forget_memory, wait_until
from millrace_command import error, output, result
from secure import SecureCluster, records
from test_availability import create
from test_bad_replicas import status
from test_damaged_files import flip, remove_checkpoints
from test_file_systems import as_root
from test_restore import stop
from wire import NONE, PRODUCE, Connection, batch, header, i8, produce_request, varint

KAFKA_STORAGE_ERROR = 56
TOPIC = "t"
PARTITIONS = 4
VALUE = bytes(200_000)


def mount(stack, disk, mib=64):
    disk.mkdir(exist_ok=True)
    if not as_root("mount", "-t", "tmpfs", "-o", f"size={mib}m,mode=700", "none", disk):
        pytest.skip("this user may not mount a file system")
    stack.callback(wait_until, lambda: as_root("umount", disk), "the disk to be unmounted")
    stack.callback(forget_memory, disk)


def take_every_block(filler):
    subprocess.run(["dd", "if=/dev/zero", f"of={filler}", "bs=64k"], capture_output=True, check=False)


@pytest.fixture
def small(request, monkeypatch):
    """A broker of two shards on a disk of 64 MiB. The controller shares it, unless the test names the broker's directory."""
    monkeypatch.setenv("MILLRACE_SHARDS", "2")
    cluster = Cluster(controllers=1)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        mount(stack, cluster.data / getattr(request, "param", ""))
        cluster.run()
        stack.callback(cluster.stop)
        stack.callback(lambda: print("\n".join(cluster.log_tails())))
        with Connection(cluster) as connection:
            assert connection.create_topic(TOPIC, PARTITIONS) == NONE
        wait_until_writable(cluster)
        yield cluster


def produce(cluster, value=b"v", topic=TOPIC):
    """One record with a key for each partition. Returns the set of error codes."""
    body = i8(0) + varint(0) + varint(0) + varint(1) + b"k" + varint(len(value)) + value + varint(0)
    keyed = batch([value], varint(len(body)) + body)
    errors = set()
    with Connection(cluster) as connection:
        for partition in range(PARTITIONS):
            # Version 4 differs from 3 only in that it knows KAFKA_STORAGE_ERROR.
            request = produce_request(topic, keyed, partition).removeprefix(header(PRODUCE, 3))
            response = connection.exchange(header(PRODUCE, 4) + request)
            assert (response.take("i"), response.string(), response.take("i"), response.take("i")) == (1, topic, 1, partition)
            errors.add(response.take("h"))
    return errors


def wait_until_writable(cluster, topic=TOPIC):
    wait_until(lambda: produce(cluster, topic=topic) == {NONE}, "appends to be accepted")


def fill(cluster):
    """Every batch is stored or refused. None is left waiting for space."""
    while (errors := produce(cluster, VALUE)) != {KAFKA_STORAGE_ERROR}:
        assert errors <= {NONE, KAFKA_STORAGE_ERROR}


def gauges(cluster, name):
    lines = cluster.http("broker", 1, "/metrics").splitlines()
    return [float(line.split()[-1]) for line in lines if line.startswith(name)]


def log_ends(cluster):
    with Connection(cluster) as connection:
        return [connection.fetch(TOPIC, partition)[:2] for partition in range(PARTITIONS)]


def configure(cluster, name, value):
    with Connection(cluster) as connection:
        assert connection.set_config(TOPIC, name, value) == NONE


@pytest.mark.parametrize("name, value", [("retention.ms", "1"), ("retention.bytes", "500000"), ("cleanup.policy", "compact")])
def test_a_topic_setting_frees_a_full_disk(small, name, value):
    fill(small)
    configure(small, name, value)
    wait_until(lambda: shutil.disk_usage(small.data).free > 30 << 20, "space to be freed")
    wait_until_writable(small)


def test_status_and_metrics_name_a_full_disk_until_a_topic_is_deleted(small):
    fill(small)
    wait_until(lambda: "disk full: broker 1" in str(status(small)), "status to name the disk")
    assert status(small)[0] == 1
    wait_until(lambda: gauges(small, "millrace_disk_full") == [1, 1], "the gauges")
    with Connection(small) as connection:
        assert connection.create_topic("next", PARTITIONS) == NONE
        assert connection.delete_topic(TOPIC) == NONE
    wait_until_writable(small, "next")
    wait_until(lambda: status(small)[0] == 0 and gauges(small, "millrace_disk_full") == [0, 0], "the disk to be shown as healthy")


@pytest.mark.parametrize("small", ["broker-1"], indirect=True)
def test_deleted_topics_are_evicted_oldest_first_and_no_append_is_refused(small):
    def retained():
        return {row["topic"]: row["complete"] for row in result("topic", "list", "--deleted", "-b", small.bootstrap)}

    for name in ("older", "newer"):
        output("topic", "create", name, "-p", PARTITIONS, "-b", small.bootstrap)
        wait_until_writable(small, name)
        for _ in range(5):
            assert produce(small, VALUE, name) == {NONE}
        output("topic", "delete", name, "-b", small.bootstrap)
    wait_until(lambda: retained() == {"older": PARTITIONS, "newer": PARTITIONS}, "both topics to be retained")
    data = small.data / "broker-1"

    def is_evicted():
        """Keeps the free space just below half of the disk. Closing a log frees some."""
        usage = shutil.disk_usage(data)
        if retained()["older"] < PARTITIONS:
            return True
        with (data / "filler").open("ab") as filler:
            filler.write(bytes(max(0, usage.free - usage.total // 2 + (1 << 19))))
        return False

    wait_until(is_evicted, "the older topic to be erased")
    assert retained()["newer"] == PARTITIONS
    small.wait_for_log("erased replicas of a deleted topic early")
    assert produce(small, VALUE) == {NONE}
    assert "no running broker has all records" in error("topic", "undelete", "older", "-b", small.bootstrap)
    output("topic", "undelete", "older", "--yes", "-b", small.bootstrap)
    wait_until(lambda: "data loss" in str(status(small)), "status to report the loss")


@pytest.mark.parametrize("small", ["broker-1"], indirect=True)
def test_a_broker_restarts_and_deletes_records_after_another_program_took_every_block(small):
    for _ in range(25):
        assert produce(small, VALUE) == {NONE}
    ends = log_ends(small)
    for number, end_broker in enumerate([lambda: stop(small, "broker", [1]), lambda: small.kill("broker")]):
        end_broker()
        take_every_block(small.data / "broker-1" / f"filler-{number}")
        small.start("broker")
        small.wait_ready()
        wait_until(lambda: produce(small) == {KAFKA_STORAGE_ERROR}, "appends to be refused")
        assert log_ends(small) == ends
    admin = AdminClient({"bootstrap.servers": small.bootstrap})
    for deletion in admin.delete_records([TopicPartition(TOPIC, number, OFFSET_END) for number in range(PARTITIONS)]).values():
        deletion.result(30)
    wait_until_writable(small)


@pytest.mark.parametrize("small", ["broker-1"], indirect=True)
def test_deleting_the_topic_of_a_damaged_log_that_has_no_space_to_open_frees_it(small):
    data = small.data / "broker-1"
    assert as_root("mount", "-o", "remount,size=256m", data)
    small.restart("broker")
    wait_until_writable(small)
    with Connection(small) as connection:
        for _ in range(22):
            assert connection.produce(TOPIC, batch([bytes(900_000)]))[0] == NONE
    stop(small, "broker", [1])
    # Recovery copies the rest of this segment, which is larger than a shard's reserve.
    segment = max(data.glob("topics/*/0/*.log"), key=lambda it: it.stat().st_size)
    flip(segment, 16)
    remove_checkpoints(segment.parent)
    take_every_block(data / "filler")
    small.start("broker")
    wait_until(lambda: "log yet" in (small.data / "logs/broker-1.log").read_text(), "the log to wait for space")
    with Connection(small) as connection:
        assert connection.delete_topic(TOPIC) == NONE
        wait_until(lambda: not segment.parent.exists(), "the log to be erased")
        assert connection.create_topic("next", PARTITIONS) == NONE
    wait_until_writable(small, "next")


def test_a_busy_broker_with_a_full_disk_hands_over_every_partition():
    partitions, cluster = 50, SecureCluster({}, brokers=2, tail_mib=32)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        mount(stack, cluster.data / "broker-1", mib=256)
        stack.callback(cluster.stop)
        stack.callback(lambda: print("\n".join(cluster.log_tails())))
        cluster.run()
        client, observer = stack.enter_context(cluster.connect()), stack.enter_context(Connection(cluster, broker=2))
        create(client, TOPIC, [1, 2], partitions)
        take_every_block(cluster.data / "broker-1/filler")
        # More than the tail holds, so the last logs find no buffer.
        large = records.batch(bytes(900_000))
        for partition in range(partitions):
            data = [{"name": TOPIC, "partition_data": [{"index": partition, "records": large}]}]
            stack.enter_context(cluster.connect()).send("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=data)
        wait_until(lambda: observer.leaders(TOPIC) == [2] * partitions, "broker 2 to lead every partition", every=0.3)
        wait_until(lambda: all(observer.produce(TOPIC, batch([b"v"]), it)[0] == NONE for it in range(partitions)), "appends")
