"""Flips a bit in, truncates and removes each kind of file of a killed broker that has the only replicas."""

import itertools
import json
import re
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import forget_memory, running_cluster, wait_until
from test_bad_replicas import status
from test_cluster_operations import run_operator
from test_moves import metric
from test_restore import stop
from test_transaction_partitions import Producer
from wire import NONE, Connection, batch

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from keyed_log import KeyedLog, Record, configure_brokers  # noqa: E402

PARTITIONS = 8
TOPIC = "damaged"


def remove_checkpoints(directory):
    for path in directory.glob("checkpoint*"):
        path.unlink()


def flip(path, position=20):
    with path.open("r+b") as file:
        content = file.read(position + 1)
        if content:
            file.seek(len(content) - 1)
            file.write(bytes([content[-1] ^ 0x80]))


def truncate(path):
    with path.open("r+b") as file:
        file.truncate(min(path.stat().st_size // 2, 10))


def remove(path):
    path.unlink()


# Files of one group are damaged together. None is the other's second copy.
GROUPS = [
    ["journal/*.journal", "controllers", "boot.id", "tails", "topics/*/*/*.index"],
    ["journal-*.active", "lock", "metadata.image", "topics/*/*/checkpoint", "topics/*/*/*.witness"],
    ["journal-*.backup", "tails.guard", "reserve-*", "broker.id", "topics/*/*/*.start"],
]
# Without these, the broker cannot show that its directory is the current one.
IDENTITY = ["disk.id", "replicas.checkpoint"]


class Broker:
    def __init__(self, cluster):
        self.cluster, self.data, self.acknowledged = cluster, cluster.data / "broker-1", []
        with Connection(cluster) as connection:
            assert connection.create_topic(TOPIC, PARTITIONS) == NONE

    def write(self, partitions=range(PARTITIONS), size=100):
        with Connection(self.cluster) as connection:
            for partition in partitions:
                value = b"<%08d>" % len(self.acknowledged)
                records = batch([value.ljust(size, b".")])
                wait_until(lambda p=partition, r=records: connection.produce(TOPIC, r, p)[0] == NONE, "an acknowledgement")
                self.acknowledged.append(value)

    def kill_with_records_in_the_journal(self):
        def is_journaled():
            self.write([*range(PARTITIONS)] * 4)
            return self.acknowledged[-3 * PARTITIONS] in b"".join(path.read_bytes() for path in self.data.glob("journal/*"))

        wait_until(is_journaled, "records in the journal", every=0)
        self.cluster.kill("broker")

    def start(self):
        """If the broker refuses to start, follows the remedy in its message."""
        try:
            self.cluster.start("broker")
        except AssertionError:
            message = (self.cluster.data / "logs/broker-1.log").read_text().splitlines()[-1]
            assert "remove the file" in message
            (self.data / re.search(r"broker-1/([a-z.]+)", message)[1]).unlink()
            self.cluster.start("broker")
        self.write()

    def lost(self):
        command = ["kcat", "-q", "-b", self.cluster.bootstrap, "-t", TOPIC, "-C", "-e", "-X", "check.crcs=true"]
        command += ["-X", "fetch.wait.max.ms=10"]
        found = subprocess.run(command, capture_output=True, check=True, timeout=60).stdout
        return [value for value in self.acknowledged if value not in found]

    def losses(self, *arguments):
        return json.loads(run_operator(self.cluster, "losses", "--json", *arguments).stdout)


@pytest.fixture
def broker(monkeypatch):
    monkeypatch.setenv("MILLRACE_SHARDS", "1")
    monkeypatch.setenv("MILLRACE_TAIL_MIB", "32")
    with running_cluster(controllers=1) as cluster:
        yield Broker(cluster)


@pytest.mark.parametrize("damage", [flip, truncate, remove])
def test_no_file_but_a_segment_costs_records(broker, damage):
    broker.write()
    stop(broker.cluster, "broker", [1])
    broker.start()
    patterns = [pattern for group in [*GROUPS, IDENTITY, ["topics/*/*/*.log", "**/*.tmp"]] for pattern in group]
    for group in [*GROUPS, IDENTITY]:
        broker.kill_with_records_in_the_journal()
        known = {path for pattern in patterns for path in broker.data.glob(pattern)}
        assert {path for path in broker.data.rglob("*") if path.is_file()} == known, "every kind of file is in a group"
        for path in [path for pattern in group for path in broker.data.glob(pattern)]:
            damage(path)
        broker.start()
        assert not broker.lost(), group
        assert status(broker.cluster)[0] == (group is IDENTITY), group


def test_a_destroyed_journal_entry_costs_its_record_and_fails_status_until_acknowledged(broker):
    cluster = broker.cluster
    broker.kill_with_records_in_the_journal()
    forget_memory(cluster.data)
    victim = broker.acknowledged[-3 * PARTITIONS]
    for path in [*broker.data.glob("journal/*"), *broker.data.glob("topics/*/*/*.log")]:
        path.write_bytes(path.read_bytes().replace(victim, bytes(len(victim))))
    broker.start()
    assert broker.lost() == [victim]
    wait_until(lambda: not list(broker.data.glob("topics/*/*/lost-*")), "the replicas to lead")
    cluster.restart("controller")
    cluster.restart("broker")
    broker.write()
    code, report = status(cluster)
    assert (code, [problem.split(":")[0] for problem in report["problems"]]) == (1, ["data loss"])
    assert f"millrace_controller_data_loss_partitions {len(broker.losses())}\n" in cluster.http("controller", 1, "/metrics")
    assert run_operator(cluster, "losses", "--acknowledge", "--topic", "other").returncode == 1
    loss = broker.losses("--acknowledge")[0]
    assert loss == {"topic": TOPIC, "partition": 0, "broker": 1, "cause": "damaged-files", "acknowledged": True, "from_offset": None}
    cluster.restart("broker")
    broker.write()
    assert status(cluster)[0] == 0
    assert broker.lost() == [victim]


def test_a_damaged_segment_costs_only_its_own_records(broker):
    with Connection(broker.cluster) as connection:
        assert connection.set_config(TOPIC, "segment.bytes", str(1 << 20)) == NONE
    broker.write([0, 1, 2] * 12, size=300_000)
    stop(broker.cluster, "broker", [1])
    touched = []
    for partition, damage in enumerate([flip, truncate, remove]):
        segment = sorted(broker.data.glob(f"topics/*/{partition}/*.log"))[1]
        values = re.findall(rb"<\d{8}>", segment.read_bytes())
        if damage is flip:
            # Recovery then reads the segment, whose first batch has an impossible length.
            remove_checkpoints(segment.parent)
            flip(segment, struct.calcsize(">q"))
            touched += values[:1]
        else:
            damage(segment)
            touched += values
    broker.start()
    assert broker.lost() == sorted(touched)
    assert [loss["partition"] for loss in broker.losses()] == [0, 1, 2]


def batch_positions(segment):
    content, position, positions = segment.read_bytes(), 0, {}
    while position < len(content):
        offset, length = struct.unpack_from(">qi", content, position)
        positions[offset] = position
        position += 12 + length
    return positions


def test_a_damaged_compacted_segment_costs_only_its_damaged_records(broker):
    cluster = broker.cluster
    configure_brokers(cluster.port, log_cleaner_backoff_ms=20)
    logs = [KeyedLog(cluster.port, name) for name in ("truncated", "flipped", "alone")]
    for log in logs:
        for key in b"abcade":
            log.append([Record(bytes([key]), b"value", 1)])
        log.clean()
        log.configure(cleanup_policy="delete")
        log.append([Record(b"later", b"value", 1)])
    ends = [log.end() for log in logs]
    stop(cluster, "broker", [1])
    truncated, flipped, alone = (min(broker.data.glob(f"topics/{log.topic}-*/0/*-*-*.log")) for log in logs)
    for segment in (truncated, alone):
        with segment.open("r+b") as file:
            file.truncate(batch_positions(segment)[5] + 30)
    for later in {*alone.parent.glob("*.log")} - {alone}:
        later.unlink()
    flip(flipped, batch_positions(flipped)[2] + 8)
    remove_checkpoints(flipped.parent)
    broker.start()
    assert [log.end() for log in logs] == [*ends[:2], int(alone.name.split("-")[1])]
    assert [*logs[0].read()] == [1, 2, 3, 4, ends[0] - 1]
    assert [*logs[1].read()] == [1, 3, 4, 5, ends[1] - 1]
    assert [offset for found in logs[2].batches(5) for offset in found.records] == [1, 2, 3, 4]
    assert {loss["topic"] for loss in broker.losses()} == {log.topic for log in logs}


def committed_offsets(cluster):
    command = ["kcat", "-q", "-b", cluster.bootstrap, "-t", TOPIC, "-p", "0", "-C", "-e", "-f", "%o "]
    return [*map(int, subprocess.run(command, capture_output=True, check=True, timeout=60).stdout.split())]


def restart_with_damaged_lengths(broker, batch_numbers):
    stop(broker.cluster, "broker", [1])
    segment = min(broker.data.glob("topics/*/0/*.log"))
    remove_checkpoints(segment.parent)
    content, position = segment.read_bytes(), 0
    for number in range(max(batch_numbers) + 1):
        if number in batch_numbers:
            flip(segment, position + 8)
        position += 12 + struct.unpack_from(">i", content, position + 8)[0]
    broker.start()


@pytest.mark.parametrize("began_earlier", [False, True])
def test_a_lost_abort_marker_neither_hides_commits_nor_shows_aborted_records(broker, began_earlier):
    cluster, sequences = broker.cluster, itertools.count()
    with Connection(cluster) as connection:
        assert connection.set_config(TOPIC, "segment.bytes", str(1 << 20)) == NONE
    broker.write([0], size=600_000)
    producer = Producer(cluster, TOPIC)

    def write():
        producer.add()
        error, offset = producer.produce(next(sequences))
        assert error == NONE
        return offset

    def end(offset, commit):
        producer.end(commit)
        producer.await_stable(offset + 2)

    if began_earlier:
        write()
    broker.write([0], size=600_000)
    end(write(), commit=False)
    broker.write([0], size=600_000)
    end(committed := write(), commit=True)
    stop(cluster, "broker", [1])
    sorted(broker.data.glob("topics/*/0/*.log"))[1].unlink()
    broker.start()
    assert committed_offsets(cluster) == [0, committed - 1, committed, committed + 2]


@pytest.mark.parametrize("victim", ["data", "data that ends a segment", "marker", "marker that ends a segment"])
def test_a_gap_with_fewer_offsets_than_open_transactions_keeps_the_later_records(broker, victim):
    cluster = broker.cluster
    with Connection(cluster) as connection:
        assert connection.set_config(TOPIC, "segment.bytes", str(1 << 20)) == NONE
    aborting, committing = producers = [Producer(cluster, TOPIC, name) for name in ("aborting", "committing")]
    for offset, producer in enumerate(producers):
        producer.add()
        assert producer.produce(0) == (NONE, offset)
    # The first size leaves no room for the marker in the segment.
    broker.write([0], size=(1 << 20) - 260 if victim == "data that ends a segment" else 600_000)
    aborting.end(False)
    aborting.await_stable(1)
    broker.write([0], size=600_000 if victim == "marker that ends a segment" else 100)
    broker.write([0, 0])
    committing.end(True)
    committing.await_stable(8)
    bases = sorted(int(path.stem) for path in broker.data.glob("topics/*/0/*.log"))
    assert bases == {"data that ends a segment": [0, 3], "marker that ends a segment": [0, 4]}.get(victim, [0])
    restart_with_damaged_lengths(broker, [2 if "data" in victim else 3])
    *recovered, written_after_start = committed_offsets(cluster)
    assert recovered == ([1, 4, 5, 6] if "data" in victim else [2, 5, 6])
    # The coordinator may have repeated the lost marker first.
    assert written_after_start in (8, 9)


@pytest.mark.parametrize(("victims", "committed"), [([3], [1, 2, *range(9, 15)]), ([4, 6], [*range(3, 8), *range(11, 15)])])
def test_damaged_lengths_among_open_transactions_cost_few_records(broker, victims, committed):
    cluster = broker.cluster
    aborting, *others = [Producer(cluster, TOPIC, name) for name in "abc"]
    for producer in (aborting, *others):
        producer.add()
        producer.produce(0)
    with Connection(cluster) as connection:
        assert connection.produce(TOPIC, batch([b"value"] * 5))[0] == NONE
    aborting.end(False)
    aborting.await_stable(1)
    broker.write([0] * 6)
    for producer in others:
        producer.end(True)
    aborting.await_stable(17)
    restart_with_damaged_lengths(broker, victims)
    assert committed_offsets(cluster)[:-1] == committed


def test_stray_partitions_are_shown_and_can_be_deleted(broker):
    cluster = broker.cluster

    def strays(*arguments):
        command = [cluster.binary("millrace-broker"), "strays", "--data", broker.data, *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout

    def is_shown():
        return any(line.startswith("stray: broker 1 holds") for line in status(cluster)[1]["warnings"])

    broker.write()
    stop(cluster, "broker", [1])
    shutil.copytree(next(broker.data.glob("topics/*")), broker.data / "topics" / f"unknown-{'ab' * 16}")
    broker.start()
    wait_until(lambda: metric(cluster, 1, "millrace_stray_partitions") == PARTITIONS and is_shown(), "a warning", every=0.3)
    assert metric(cluster, 1, "millrace_stray_bytes") > 0
    assert "deleted 0 stray" in strays("--delete", "--topic", TOPIC)
    assert f"found {PARTITIONS} stray" in strays()
    assert f"deleted {PARTITIONS} stray" in strays("--delete")
    wait_until(lambda: not is_shown(), "the warning to end", every=0.3)
    assert not list(broker.data.glob("stray/*"))
    assert not broker.lost()


def test_a_controller_names_the_remedy_for_a_damaged_file(broker):
    cluster = broker.cluster
    cluster.kill("controller")
    data = cluster.data / "controller-1"
    for path in [data / "identity", *data.glob("*/log/*.wal")]:
        content = path.read_bytes()
        for damage in (flip, truncate, remove):
            damage(path)
            with pytest.raises(AssertionError):
                cluster.start("controller")
            assert "restore a backup" in (cluster.data / "logs/controller-1.log").read_text().splitlines()[-1], (path, damage)
            for left in path.parent.glob("*.wal"):
                left.unlink()
            path.write_bytes(content)
    cluster.start("controller")
