"""Tiered storage on a real S3 server. Every process runs in a network namespace without a route out, and has static keys."""

import contextlib
import signal
import subprocess
import sys
from pathlib import Path

import confluent_kafka
import pytest

import hosts
import java_clients
import seaweedfs
from launcher import Launcher, as_flags, wait_until
from millrace_command import output
from release_cluster import current_programs
from skips import needs
from test_full_disk import mount

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import clients  # noqa: E402
from gap_reading import END, LARGE_FETCH_BYTES, Read, line_of, program_reader  # noqa: E402
from test_compaction_readers import librdkafka  # noqa: E402

MISSING = hosts.missing() or seaweedfs.missing() or java_clients.missing()
pytestmark = pytest.mark.skipif(MISSING is not None, reason=str(MISSING))

TOPIC = "events"
DISK_MIB, RECORD_BYTES, RECORDS_PER_ROUND = 64, 32 << 10, 256
ROUNDS = 5 * (DISK_MIB << 20) // (RECORD_BYTES * RECORDS_PER_ROUND)


class TieredCluster(Launcher):
    programs = current_programs()

    def __init__(self, data, store):
        super().__init__(data, 9092, controllers=1, brokers=3)
        self.store = store

    def flags(self, kind, number):
        times = {"tiered_delete_delay": "1s", "tiered_snapshot_interval": "1s", "tiered_restore_window": "0s"}
        return super().flags(kind, number) | (self.store.flags() | times if kind == "broker" else {})

    def total(self, metric, **labels):
        return sum(self.metric(metric, number, **labels) for kind, number in self.processes if kind == "broker")

    def leader(self):
        listed = confluent_kafka.Producer({"bootstrap.servers": self.all_brokers}).list_topics(TOPIC, timeout=60)
        return listed.topics[TOPIC].partitions[0].leader

    @property
    def all_brokers(self):
        return ",".join(self.listen_address("broker", number) for number in (1, 2, 3))


@pytest.fixture(scope="module")
def readers():
    """Built outside the namespace, where the package registries can be reached."""
    java, franz = java_clients.command("GapReader"), [*clients.go_program("gaps"), "franz-go"]
    return {"java": program_reader(java), "franz-go": program_reader(franz), "librdkafka": librdkafka}


@pytest.fixture(scope="module")
def store(readers, tmp_path_factory):
    with hosts.Network([]) as network, network.entered(), seaweedfs.SeaweedFS(tmp_path_factory.mktemp("s3") / "store") as started:
        yield started


@pytest.fixture
def cluster(store, tmp_path):
    cluster = TieredCluster(tmp_path, store)
    with contextlib.ExitStack() as stack:
        for number in (1, 2, 3):
            mount(stack, tmp_path / f"broker-{number}", DISK_MIB)
        stack.callback(lambda: print(*cluster.log_tails(), sep="\n"))
        stack.callback(cluster.kill_all)
        members = [("controller", 1), ("broker", 1), ("broker", 2), ("broker", 3)]
        for member in members:
            cluster.spawn(*member)
        for member in members:
            cluster.wait_ready(*member)
        yield cluster


def record(offset):
    return b"%d" % offset, (b"%08d" % offset) * (RECORD_BYTES // 8)


def produce_round(producer, number):
    results = []
    offsets = range(number * RECORDS_PER_ROUND, (number + 1) * RECORDS_PER_ROUND)
    for key, value in map(record, offsets):
        producer.produce(TOPIC, value, key, on_delivery=lambda error, message: results.append(error or message.offset()))
    producer.flush(300)
    assert results == list(offsets)


def local_bytes(cluster):
    return max(cluster.metric("kafka_log_log_size", number) for kind, number in cluster.processes if kind == "broker")


@pytest.mark.timeout(1200)
@needs("javac", "mvn", "go")
def test_three_brokers_take_five_times_their_disks_under_kills_and_an_outage(cluster, store, readers):
    configs = ["remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=2097152", "min.insync.replicas=2"]
    output("topic", "create", TOPIC, "-b", cluster.bootstrap, "--partitions", 1, "--replicas", 3, *as_flags({"config": configs}))
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.all_brokers, "enable.idempotence": True})
    for number in range(ROUNDS):
        wait_until(lambda: local_bytes(cluster) <= 20 << 20, "local retention", 180)
        if number == ROUNDS // 2:
            store.server.send_signal(signal.SIGSTOP)
        produce_round(producer, number)
        if number == ROUNDS // 2:
            wait_until(lambda: cluster.total("millrace_tiered_failing_partitions"), "the outage to be reported", 180, 0.5)
            wait_until(lambda: "failed" in cluster.execute("controller", "status").stdout.partition("object store")[2], "a warning")
            store.server.send_signal(signal.SIGCONT)
        elif number % 8 == 7:
            leader = wait_until(lambda: max(cluster.leader(), 0), "a leader")
            cluster.kill("broker", leader)
            cluster.spawn("broker", leader)
            cluster.wait_ready("broker", leader)

    end = ROUNDS * RECORDS_PER_ROUND
    for name, reader in readers.items():
        lines = reader(cluster.bootstrap, TOPIC, [Read(0, end, LARGE_FETCH_BYTES)])
        for offset in range(end):
            line = next(lines)
            is_same = line == line_of(offset, *record(offset))
            assert is_same, f"{name} read something else at offset {offset}: {line!r:.200}"
        assert list(lines) == [END]
    assert cluster.total("millrace_tiered_gaps_total") == 0

    assert store.objects()
    output("topic", "delete", "--purge", "--yes", TOPIC, "-b", cluster.bootstrap)
    wait_until(lambda: not store.objects(), "the objects of the deleted topic to go", 120, 0.5)
    assert not any(secret in cluster.log("broker", number) for number in (1, 2, 3) for secret in (seaweedfs.KEY_ID, seaweedfs.SECRET))


def check(flags):
    done = subprocess.run([current_programs() / "millrace-broker", "check", *as_flags(flags)], capture_output=True, text=True, timeout=120)
    assert seaweedfs.KEY_ID not in done.stdout + done.stderr and seaweedfs.SECRET not in done.stdout + done.stderr
    return next((line for line in done.stdout.splitlines() if "object store" in line), done.stderr)


def test_check_names_what_is_wrong_with_the_store(store, tmp_path):
    wrong_keys = tmp_path / "keys"
    wrong_keys.write_text(store.keys_file.read_text().replace(seaweedfs.SECRET, f"{seaweedfs.SECRET}-2"))
    assert check(store.flags()).startswith("ok")
    assert "denied" in check(store.flags() | {"tiered_keys_file": wrong_keys})
    assert "Connection refused" in check(store.flags() | {"tiered_endpoint": "http://127.0.0.1:1"})
    assert "needs either --tiered-keys-file or" in check(store.flags() | {"tiered_keys_file": None})
    assert "is not a directory" in check({"tiered_store": tmp_path / "unmounted"})
