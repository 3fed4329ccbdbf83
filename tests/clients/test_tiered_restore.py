"""Restores of a cluster and of a deleted topic from the object store, and clusters that must not share one."""

import contextlib
import re
import secrets
import shutil
import signal
import time

import confluent_kafka
import pytest
from confluent_kafka import TopicPartition

import hosts
import seaweedfs
from launcher import Launcher, as_flags, forget_memory, wait_until
from millrace_command import error, output, result, run
from release_cluster import current_programs
from test_tiered_storage import PADDING, keys

MISSING = hosts.missing() or seaweedfs.missing()
pytestmark = pytest.mark.skipif(MISSING is not None, reason=str(MISSING))

TIERED = ["remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=1", "max.message.bytes=777777"]


class Site(Launcher):
    """A cluster with a secret, whose brokers store a snapshot every second. `settings` are further flags of the brokers."""

    programs = current_programs()

    def __init__(self, data, port, size, store, **settings):
        super().__init__(data, port, controllers=size, brokers=size)
        data.mkdir(exist_ok=True)
        self.store, self.numbers, self.secret_file = store, range(1, size + 1), data / "secret"
        self.settings = settings
        if not self.secret_file.exists():
            self.secret_file.touch(0o600)
            self.secret_file.write_text(secrets.token_hex(32))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill_all()
        print(*self.log_tails(), sep="\n")
        self.remove()

    def flags(self, kind, number):
        tiering = self.store | {"tiered_delete_delay": "1s", "tiered_snapshot_interval": "1s"} | self.settings
        authorizer = {"authorizer_class_name": "standard", "super_users": "User:ANONYMOUS"}
        return super().flags(kind, number) | (tiering | authorizer if kind == "broker" else {})

    def start(self, *kinds):
        for kind in kinds or ("controller", "broker"):
            for number in self.numbers:
                self.spawn(kind, number)
            for number in self.numbers:
                self.wait_ready(kind, number)

    def stop(self):
        for kind, number in sorted(self.processes):
            self.kill(kind, number, signal.SIGTERM)

    def erase(self):
        self.kill_all()
        forget_memory(self.data)
        for directory in self.data.glob("*-[0-9]"):
            shutil.rmtree(directory)

    def administer(self, *arguments, stdin=""):
        done = self.execute("controller", *arguments, stdin=stdin)
        assert done.returncode == 0, done
        return done.stdout

    def restore(self, number, *options, yes=True, **overrides):
        flags = self.store | {"data": self.data / f"controller-{number}", "secret_file": self.secret_file} | overrides
        return run("restore", "--from-bucket", *options, *(["--yes"] if yes else []), *as_flags(flags))

    def create_topic(self, name, partitions, configs=TIERED):
        flags = {"bootstrap": self.bootstrap, "partitions": partitions, "replicas": self.brokers, "config": configs}
        output("topic", "create", name, *as_flags(flags))

    def produce(self, topic, numbers, partitions=1):
        producer = confluent_kafka.Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": True, "batch.size": 100_000})
        offsets = []
        for number in numbers:
            for partition in range(partitions):
                producer.produce(topic, PADDING, b"%d" % number, partition, on_delivery=lambda _, it: offsets.append(it.offset()))
        assert producer.flush(120) == 0
        return offsets

    def total(self, metric, **labels):
        return sum(self.metric(metric, number, **labels) for number in self.numbers)

    def wait_for_snapshot(self, remote_bytes):
        """Returns when the store has so many bytes of records, and a snapshot from after that."""
        wait_until(lambda: self.total("millrace_tiered_remote_bytes") >= remote_bytes, "the uploads", 120, 0.25)
        now, metric = time.time(), "millrace_tiered_snapshot_timestamp_seconds"
        wait_until(lambda: any(self.metric(metric, number) > now + 1 for number in self.numbers), "a snapshot", every=0.25)

    def acknowledge_restore_losses(self):
        wait_until(lambda: "has not ended" not in self.execute("controller", "status").stdout, "the end of the restore", 120, 0.25)
        status = self.execute("controller", "status")
        assert status.returncode == 1 and "data loss" in status.stdout, status
        assert "incomplete-backup" in self.administer("losses", "--acknowledge")

    def wait_until_fenced(self, reason):
        wait_until(lambda: self.total("millrace_tiered_errors_total", cause="not_owner"), "the refusal", every=0.25)
        wait_until(lambda: reason in self.execute("controller", "status").stdout, "the reason in the status", every=0.25)


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with hosts.Network([]) as network, network.entered(), seaweedfs.SeaweedFS(tmp_path_factory.mktemp("s3") / "store") as started:
        yield started


@pytest.fixture
def site(s3, tmp_path):
    """Makes clusters that all use the same prefix."""
    store = s3.flags() | {"tiered_store": f"s3://{seaweedfs.BUCKET}/{tmp_path.name}"}
    with contextlib.ExitStack() as stack:
        yield lambda name, port, size=1: stack.enter_context(Site(tmp_path / name, port, size, store))


def consumer(cluster, group):
    return contextlib.closing(confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group}))


def write_transactions(cluster, topic):
    """Every other one is aborted, and the last one is open. Returns the keys of the committed ones."""
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic, "batch.size": 100_000})
    producer.init_transactions(60)
    for transaction in range(5):
        producer.begin_transaction()
        for number in range(70):
            producer.produce(topic, PADDING, b"%d" % (70 * transaction + number))
        assert producer.flush(120) == 0
        if transaction < 4:
            (producer.abort_transaction if transaction % 2 else producer.commit_transaction)(60)
    return [number for number in range(280) if number // 70 % 2 == 0]


@pytest.mark.timeout(900)
def test_a_cluster_whose_disks_are_erased_is_restored_from_its_bucket(site):
    cluster = site("cluster", 9092, size=3)
    cluster.start()
    cluster.create_topic("events", 3)
    cluster.create_topic("payments", 1)
    cluster.create_topic("scratch", 1, configs=[])
    cluster.produce("events", range(200), partitions=3)
    cluster.produce("scratch", range(5))
    committed = write_transactions(cluster, "payments")
    cluster.administer("user", "create", "alice", stdin="her password")
    output("acl", "create", "-b", cluster.bootstrap, "--allow-principal", "User:alice", "--consumer", "--topic", "events", "--group", "g")
    acls = result("acl", "list", "-b", cluster.bootstrap)
    with consumer(cluster, "g") as group:
        offsets = [TopicPartition("events", 0, 17, "note"), TopicPartition("events", 1, 200), TopicPartition("scratch", 0, 5)]
        group.commit(offsets=offsets, asynchronous=False)
    cluster.wait_for_snapshot((3 * 150 + 230) * len(PADDING))

    cluster.erase()
    assert b"start the controllers with empty directories" in cluster.restore(1).stderr
    cluster.start("controller")
    cluster.stop()
    assert b"--without-users" in cluster.restore(1, secret_file=None).stderr
    restores = [cluster.restore(number) for number in cluster.numbers]
    assert all(done.returncode == 0 and done.stdout == restores[0].stdout for done in restores), restores
    report = restores[0].stdout.decode()
    assert "topic scratch, which was not tiered" in report and "2 committed offsets lay beyond" in report, report
    ends = [int(end) for end in re.findall(r"events-\d: log start 0, log end (\d+)", report)]
    assert len(ends) == 3 and sum(ends) >= 400
    cluster.start()
    cluster.acknowledge_restore_losses()

    assert keys(cluster, "events", 3) == [list(range(end)) for end in ends]
    assert keys(cluster, "payments", **{"isolation.level": "read_committed"}) == [committed]
    assert keys(cluster, "scratch") == [[]]
    assert "777777" in output("topic", "describe", "events", "-b", cluster.bootstrap).decode()
    assert acls and result("acl", "list", "-b", cluster.bootstrap) == acls
    assert "alice" in cluster.administer("user", "list")
    with consumer(cluster, "g") as group:
        restored = group.committed(offsets, 60)
        assert [it.offset for it in restored] == [17, ends[1], 0] and restored[0].metadata == "note"
        group.commit(offsets=[TopicPartition("events", 0, 18)], asynchronous=False)

    assert cluster.produce("events", range(ends[0], ends[0] + 120)) == list(range(ends[0], ends[0] + 120))
    again = write_transactions(cluster, "payments")
    cluster.wait_for_snapshot((sum(ends) + 50 + 460) * len(PADDING))
    assert keys(cluster, "events") == [list(range(ends[0] + 120))]
    with consumer(cluster, "open") as reader:
        reader.assign([TopicPartition("payments", 0, 0)])
        assert [int(reader.poll(120).key()) for _ in committed + again] == committed + again
    wait_until(lambda: cluster.execute("controller", "status").returncode == 0, "a healthy cluster", every=0.5)


def test_a_restore_is_refused_while_the_cluster_runs_and_then_locks_it_out(site):
    old, new = site("old", 9092), site("new", 9192)
    old.start()
    old.create_topic("events", 1)
    old.produce("events", range(120))
    old.wait_for_snapshot(100 * len(PADDING))
    new.start("controller")
    new.stop()
    old.kill("broker")
    old.start("broker")
    assert b"still running" in new.restore(1).stderr
    old.stop()
    assert b"has been in use" in old.restore(1).stderr
    assert re.search(rb"on cluster \S+, this takes .*--yes", new.restore(1, yes=False).stderr)
    assert new.restore(1).returncode == 0
    new.start()

    old.start()
    old.wait_until_fenced("restored from the store")
    output("topic", "trim", "events", "-b", old.bootstrap, "--before", 100, "--yes")
    new.wait_for_snapshot(100 * len(PADDING))
    assert keys(new, "events")[0][:100] == list(range(100))
    assert old.total("millrace_tiered_deleted_objects_total") == 0


def test_neither_a_copy_of_the_cluster_nor_another_one_can_use_its_prefix(site, tmp_path):
    original = site("original", 9092)
    original.start()
    original.create_topic("events", 1)
    original.produce("events", range(120))
    original.wait_for_snapshot(100 * len(PADDING))
    original.stop()
    shutil.copytree(original.data, tmp_path / "copy", ignore=shutil.ignore_patterns("logs", "tails"))
    original.start()
    original.wait_for_snapshot(0)

    other = site("other", 9192)
    other.start()
    other.wait_until_fenced("belongs to cluster")
    other.stop()
    checked = other.execute("broker", "check", *as_flags(other.store | {"data": other.data / "broker-1"}))
    assert "belongs to another cluster" in checked.stdout

    # The copy's controller has the same address.
    original.stop()
    copy = site("copy", 9092)
    copy.start()
    output("topic", "trim", "events", "-b", copy.bootstrap, "--before", 100, "--yes")
    copy.wait_until_fenced("a copy of this cluster")
    assert copy.total("millrace_tiered_uploaded_bytes_total") == copy.total("millrace_tiered_deleted_objects_total") == 0
    copy.stop()
    original.start()
    assert keys(original, "events") == [list(range(120))]


def test_a_deleted_topic_is_restored_with_its_uploaded_records(site):
    cluster = site("cluster", 9092)
    cluster.start()
    cluster.create_topic("events", 2)
    cluster.produce("events", range(120), partitions=2)
    cluster.wait_for_snapshot(200 * len(PADDING))
    output("cluster", "config", "--set", "deleted.topic.retention.ms=0", "-b", cluster.bootstrap)
    output("topic", "delete", "events", "-b", cluster.bootstrap)
    cluster.create_topic("events", 1, configs=[])
    cluster.stop()
    cluster.start()
    cluster.wait_for_snapshot(0)

    undelete = ["topic", "undelete", "events", "-b", cluster.bootstrap]
    assert "choose another name with --as" in error(*undelete)
    assert "restores only the records of topic events that are in tiered storage" in error(*undelete, "--as", "before")
    output(*undelete, "--as", "before", "--yes")
    found = keys(cluster, "before", 2)
    assert all(len(it) >= 100 and it == list(range(len(it))) for it in found)
    assert cluster.produce("before", [0]) == [len(found[0])]
    assert "777777" in output("topic", "describe", "before", "-b", cluster.bootstrap).decode()


def test_a_retained_topic_comes_back_with_both_tiers(site):
    cluster = site("cluster", 9092)
    cluster.start()
    cluster.create_topic("events", 1)
    cluster.produce("events", range(120))
    cluster.wait_for_snapshot(100 * len(PADDING))
    output("topic", "delete", "events", "-b", cluster.bootstrap)
    cluster.stop()
    cluster.start()
    output("topic", "undelete", "events", "--as", "before", "-b", cluster.bootstrap)
    assert keys(cluster, "before") == [list(range(120))]
