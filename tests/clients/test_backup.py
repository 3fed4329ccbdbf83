"""The continuous backup, and restores from it. Every process runs in a network namespace without a route out, and has static keys."""

import contextlib
import itertools
import json
import os
import shutil
import signal
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka import KafkaException, TopicPartition

import hosts
import seaweedfs
from launcher import forget_memory, wait_until
from libraries import alter_topic
from millrace_command import output, run
from s3_proxy import S3Proxy, error, no_faults
from share_group import ShareGroup, read_topic
from test_tiered_restore import TIERED, Site, consumer
from test_tiered_storage import PADDING, keys

MISSING = hosts.missing() or seaweedfs.missing()
pytestmark = pytest.mark.skipif(MISSING is not None, reason=str(MISSING))

RECOVERY_POINT, AGE = "millrace_backup_recovery_point_timestamp_seconds", "millrace_backup_age_seconds"
COMPACTED = ["cleanup.policy=compact", "max.compaction.lag.ms=500"]
ACCOUNTS = 3


class BackupSite(Site):
    """A cluster that takes a cut every second."""

    def start_with_backup(self):
        self.start()
        self.configure("backup.interval.ms=1000", "log.cleaner.backoff.ms=200")

    def configure(self, *configs):
        for config in configs:
            output("cluster", "config", "--set", config, "-b", self.bootstrap)

    @property
    def all_brokers(self):
        return ",".join(self.listen_address("broker", number) for number in self.numbers)

    def recovery_point(self):
        return max(self.metric(RECOVERY_POINT, number) for kind, number in self.processes if kind == "broker")

    def wait_for_backup(self):
        """Returns when the brokers report that everything up to now can be restored."""
        now = time.time()
        wait_until(lambda: self.recovery_point() > now, "the backup", 120, 0.25)

    def replace_disks(self):
        """Leaves new controllers that are ready for the restore."""
        self.erase()
        self.start("controller")
        self.stop()

    def remove_data(self, kind, number):
        shutil.rmtree(self.data / f"{kind}-{number}")

    def start_empty(self, *kinds):
        """The servers wait for a restore."""
        for kind, number in itertools.product(kinds, self.numbers):
            self.spawn(kind, number, environment={"MILLRACE_CONTROLLER_AUTO_INIT": "false"})

    def restore_running(self, *options):
        return self.restore(1, "--no-wait", *options, data=None, controllers=",".join(self.controller_addresses()))

    def restore_all(self, *options, loses_records=False):
        """Follows the manual after the loss of every disk, and returns the report."""
        self.erase()
        self.start_empty("controller", "broker")
        done = self.restore_running(*options)
        assert done.returncode == 0 and (b"data loss" in done.stdout) == loses_records, done
        if loses_records:
            self.acknowledge_restore_losses()
        self.wait_until_healthy()
        return done.stdout.decode()

    def wait_until_healthy(self):
        wait_until(lambda: self.execute("controller", "status").returncode == 0, "a healthy cluster", 120, 0.25)

    def operate(self, *arguments):
        return run(*arguments, "--controllers", self.listen_address("controller", 1), "--secret-file", self.secret_file)

    def dry_run(self):
        done = self.restore(1, "--dry-run", "--json")
        return done.returncode, json.loads(done.stdout)

    def status(self):
        return self.execute("controller", "status").stdout


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with hosts.Network([]) as network, network.entered(), seaweedfs.SeaweedFS(tmp_path_factory.mktemp("s3") / "store") as started:
        yield started


@pytest.fixture
def store(s3, tmp_path):
    return s3.flags() | {"tiered_store": f"s3://{seaweedfs.BUCKET}/{tmp_path.name}"}


@pytest.fixture
def proxy(store):
    """Also puts itself between the brokers and `store`."""
    with S3Proxy(seaweedfs.ENDPOINT) as started:
        store["tiered_endpoint"] = started.endpoint
        yield started


@pytest.fixture
def objects(s3, tmp_path):
    """A directory as the store, for the tests that look at its files."""
    (directory := tmp_path / "objects").mkdir()
    return directory


@contextlib.contextmanager
def in_background(*jobs):
    """Each job gets an event, and returns once that is set."""
    stopping = threading.Event()
    with ThreadPoolExecutor(len(jobs)) as pool:
        running = [pool.submit(job, stopping) for job in jobs]
        try:
            yield stopping
        finally:
            stopping.set()
        for job in running:
            job.result()


class Teller:
    """Writes each number in one transaction to every partition of `debits` and `credits`, and aborts every third."""

    def __init__(self, cluster, name):
        self.bootstrap, self.name, self.committed = cluster.all_brokers, name, []

    def run(self, stopping):
        producer = confluent_kafka.Producer({"bootstrap.servers": self.bootstrap, "transactional.id": self.name, "log_level": 2})
        producer.init_transactions(120)
        for number in itertools.takewhile(lambda _: not stopping.is_set(), itertools.count()):
            producer.begin_transaction()
            for topic in ("debits", "credits"):
                for partition in range(ACCOUNTS):
                    producer.produce(topic, self.name, b"%d" % number, partition)
                if not self.complete(lambda: producer.flush(1) == 0, stopping):
                    return
            end = producer.commit_transaction if number % 3 else producer.abort_transaction
            if not self.complete(lambda end=end: end(1) is None, stopping):
                return
            if number % 3:
                self.committed.append(number)

    @staticmethod
    def complete(step, stopping):
        while not stopping.is_set():
            try:
                if step():
                    return True
            except KafkaException as failure:
                if not failure.args[0].retriable() and not stopping.is_set():
                    raise
        return False

    def wait_for_commits(self, more):
        count = len(self.committed) + more
        wait_until(lambda: len(self.committed) >= count, "transactions", 120)


def assert_transactions_are_whole(cluster, at_least):
    """`at_least` has the numbers of each teller that must be there."""
    messages = [it for topic in ("debits", "credits") for it in read_topic(cluster.bootstrap, topic, ACCOUNTS)]
    for name, numbers in at_least.items():
        found = {place: [] for place in itertools.product(("debits", "credits"), range(ACCOUNTS))}
        for message in messages:
            if message.value().decode() == name:
                found[message.topic(), message.partition()].append(int(message.key()))
        first = found["debits", 0]
        assert all(it == first for it in found.values()), found
        assert first[: len(numbers)] == numbers and first == [it for it in range(first[-1] + 1) if it % 3]


def share(cluster, directory, last):
    """The numbers that the share group gets, up to its acknowledgement of this one."""
    directory.mkdir()
    with ShareGroup(cluster.bootstrap, "workers", "jobs", directory) as group:
        member = group.add("librdkafka")

        def numbers():
            return [int(record[2]) for event in member.events() for record in event.get("records", [])]

        group.wait_for(lambda: last in numbers(), "the last job")
        group.leave()
        return numbers()


@pytest.mark.timeout(900)
def test_every_kind_of_topic_and_offset_is_restored_twice_with_whole_transactions(store, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 3, store, shards=2) as cluster:
        cluster.start_with_backup()
        topics = {"plain": (4, []), "tiered": (2, TIERED), "table": (2, COMPACTED), "jobs": (1, [])}
        for name, (partitions, configs) in (topics | {"debits": (ACCOUNTS, []), "credits": (ACCOUNTS, [])}).items():
            cluster.create_topic(name, partitions, configs)
        transactions = {}
        for life in (1, 2):
            end = 70 * life
            for name in ("plain", "tiered"):
                assert max(cluster.produce(name, range(end - 70, end), topics[name][0])) == end - 1
            cluster.produce("table", [0, 1, 2, life + 2] * 5, 2)
            table = [[3] * (life - 1) + [0, 1, 2, life + 2]] * 2
            wait_until(lambda table=table: keys(cluster, "table", 2) == table, "compaction", 120, 0.5)
            cluster.produce("jobs", range(10 * life - 10, 10 * life))
            assert share(cluster, tmp_path / f"share-{life}", 10 * life - 1) == list(range(10 * life - 10, 10 * life))
            offsets = [TopicPartition("plain", 3, end - 7, "note"), TopicPartition("tiered", 1, end)]
            with consumer(cluster, "readers") as group:
                group.commit(offsets=offsets, asynchronous=False)
            if life == 2:
                # The broker with the lowest id has taken the cuts so far.
                cluster.kill("broker", 1)

            tellers = [Teller(cluster, f"teller-{life}-{number}") for number in range(3)]
            with in_background(*(teller.run for teller in tellers)) as stopping:
                for teller in tellers:
                    teller.wait_for_commits(5)
                transactions |= {teller.name: list(teller.committed) for teller in tellers}
                cluster.wait_for_backup()
                stopping.set()
                cluster.kill_all()
            report = cluster.restore_all()

            assert f"plain-3: log start 0, log end {end}" in report and "may not match" not in report, report
            assert keys(cluster, "plain", 4) == [list(range(end))] * 4
            assert keys(cluster, "tiered", 2) == [list(range(end))] * 2
            wait_until(lambda table=table: keys(cluster, "table", 2) == table, "the compacted topic", 120, 0.5)
            assert_transactions_are_whole(cluster, transactions)
            with consumer(cluster, "readers") as group:
                assert [(it.offset, it.metadata or "") for it in group.committed(offsets, 60)] == [(end - 7, "note"), (end, "")]
        cluster.produce("jobs", [20])
        assert share(cluster, tmp_path / "share-3", 20) == [20]


def test_a_partly_copied_store_gives_its_last_complete_state(objects, tmp_path):
    copy = tmp_path / "copy"
    with BackupSite(tmp_path / "cluster", 9092, 1, {"tiered_store": objects}, tiered_delete_delay="10m") as cluster:
        cluster.start_with_backup()
        cluster.create_topic("events", 2, [])
        cluster.produce("events", range(10), 2)
        cluster.wait_for_backup()
        early = {path.name for path in objects.glob("*/backup/*.records")}
        cluster.produce("events", range(10, 20), 2)
        cluster.wait_for_backup()
        cluster.replace_disks()
        complete = cluster.restore(1, "--dry-run")
        assert complete.returncode == 0 and b"events-1: log start 0, log end 20" in complete.stdout, complete

        shutil.copytree(objects, copy, ignore=lambda _, names: [it for it in names if it.endswith(".records") and it not in early])
        cluster.store = {"tiered_store": copy}
        partial = cluster.restore(1, "--dry-run")
        assert b"events-1: log start 0, log end 10" in partial.stdout and b"a newer snapshot" in partial.stdout, partial
        assert partial.returncode == 1
        cluster.restore_all(loses_records=True)
        assert keys(cluster, "events", 2) == [list(range(10))] * 2
        assert cluster.produce("events", [10]) == [10]
        cluster.wait_for_backup()

        # No snapshot is complete.
        cluster.replace_disks()
        newest = max(objects.glob("*/snapshots/*")).name[:16]
        for path in [*objects.glob("*/backup/*.records"), *objects.glob("*/snapshots/*")]:
            if path.suffix == ".records" or path.name[:16] < f"{int(newest, 16) - 1:016x}":
                path.unlink()
        cluster.store = {"tiered_store": objects}
        broken = cluster.restore(1, "--dry-run")
        assert broken.returncode == 1 and b"objects are missing or corrupt" in broken.stdout, broken


def test_only_a_backup_that_restores_its_records_passes_the_dry_run(objects, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 1, {"tiered_store": objects}) as cluster:
        cluster.start()
        cluster.create_topic("tiered", 1)
        cluster.create_topic("events", 1, [])
        cluster.produce("tiered", range(70))
        cluster.produce("events", range(10))
        cluster.wait_for_snapshot(40 * len(PADDING))
        status, report = cluster.dry_run()
        assert (status, report["recovery_point"]) == (1, None), report
        cluster.configure("backup.interval.ms=1000")
        cluster.wait_for_backup()
        status, report = cluster.dry_run()
        assert status == 0 and isinstance(report["recovery_point"], str)
        cluster.kill_all()

        segment = min(objects.glob("*/0*/*.data"))
        intact = segment.read_bytes()
        segment.write_bytes(intact[:100] + bytes([intact[100] ^ 1]) + intact[101:])
        status, report = cluster.dry_run()
        assert (status, report["missing_objects"]) == (1, 1) and segment.name in str(report), report
        segment.write_bytes(intact)
        for path in objects.glob("*/backup/*.records"):
            os.truncate(path, 0)
        assert cluster.dry_run()[0] == 1
        assert "records of events-0" in cluster.restore_all(loses_records=True)


def test_a_paused_backup_restores_its_last_cut_and_a_lost_partition(objects, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 1, {"tiered_store": objects}) as cluster:

        def commit(offset):
            with consumer(cluster, "readers") as group:
                group.commit(offsets=[TopicPartition("events", 0, offset)], asynchronous=False)

        cluster.start_with_backup()
        cluster.create_topic("events", 1, [])
        cluster.produce("events", range(10))
        commit(3)
        cluster.wait_for_backup()
        cluster.kill("broker", 1)
        forget_memory(cluster.data / "broker-1")
        shutil.rmtree(cluster.data / "broker-1")
        cluster.start("broker")
        assert cluster.produce("events", range(20, 25)) == list(range(5))
        cluster.wait_for_backup()
        wait_until(lambda: "lost copies" in cluster.status(), "the lost copy", every=0.25)

        output("cluster", "config", "--unset", "backup.interval.ms", "-b", cluster.bootstrap)
        cluster.wait_for_snapshot(0)
        commit(5)
        # By then the snapshot of the last cut is among the old ones.
        for _ in range(2):
            cluster.wait_for_snapshot(0)
        assert "backup paused" in cluster.status() and cluster.dry_run()[0] == 1
        cluster.restore_all(loses_records=True)
        assert keys(cluster, "events") == [list(range(20, 25))]
        with consumer(cluster, "readers") as group:
            assert group.committed([TopicPartition("events", 0)], 60)[0].offset == 3
        assert "before they lost records" in cluster.operate("topic", "restore", "events", "--lost", "--as", "rescued").stdout.decode()
        assert keys(cluster, "rescued") == [list(range(10))]


def test_the_dry_run_checks_lost_copies_and_does_not_wait_for_a_snapshot_to_see_a_pause(objects, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 1, {"tiered_store": objects}, tiered_snapshot_interval="1h") as cluster:
        cluster.start_with_backup()
        cluster.create_topic("events", 1, [])
        cluster.produce("events", range(10))
        cluster.wait_for_backup()
        cluster.kill("broker", 1)
        content_by_path = {path: path.read_bytes() for path in objects.glob("*/backup/*.records")}
        forget_memory(cluster.data / "broker-1")
        shutil.rmtree(cluster.data / "broker-1")
        cluster.start("broker")
        cluster.produce("events", range(20, 25))
        cluster.wait_for_backup()
        wait_until(lambda: "lost copies" in cluster.status(), "the lost copy", every=0.25)
        for path in content_by_path:
            path.write_bytes(b"")
        assert cluster.dry_run()[0] == 1
        for path, content in content_by_path.items():
            path.write_bytes(content)
        assert cluster.dry_run()[0] == 0

        cluster.configure("backup.interval.ms=0")
        wait_until(lambda: cluster.dry_run()[0] == 1, "the pause to reach the store", every=0.5)


def test_uploads_to_a_copy_of_the_store_do_not_count(objects, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 3, {"tiered_store": objects}, tiered_delete_delay="10m") as cluster:
        cluster.start_with_backup()
        output("topic", "create", "events", "--partitions", 3, "--replicas", 1, "-b", cluster.bootstrap)
        cluster.wait_for_backup()
        # The rounds wait for this broker, so the copy has the newest claim.
        cluster.kill("broker", 2)
        wait_until(lambda: "offline" in cluster.status(), "the offline partition", every=0.25)
        cluster.store = {"tiered_store": shutil.copytree(objects, tmp_path / "copy")}
        cluster.spawn("broker", 2)
        cluster.wait_ready("broker", 2)
        cluster.produce("events", range(5), 3)
        written = time.time()
        wait_until(lambda: "broker 2" in cluster.status().partition("a round failed")[2], "the failed round", every=0.25)
        assert cluster.recovery_point() < written


def test_a_restore_by_root_leaves_a_directory_store_to_its_owner(s3, tmp_path):
    with tempfile.TemporaryDirectory() as name, BackupSite(tmp_path / "cluster", 9092, 1, {"tiered_store": name}) as cluster:
        objects = Path(name)
        cluster.start_with_backup()
        cluster.wait_for_backup()
        cluster.replace_disks()
        before = {objects, *objects.rglob("*")}
        for path in before:
            os.chown(path, 1234, 5678)
        restored = cluster.restore(1, "--no-wait")
        assert restored.returncode == 0, restored
        added = [path.stat() for path in set(objects.rglob("*")) - before]
        assert {(it.st_uid, it.st_gid) for it in added} == {(1234, 5678)}


def test_a_disk_that_is_replaced_during_a_restore_loses_nothing(objects, tmp_path):
    """The controllers cannot know that the lost leader had accepted no writes, so they wait for an unclean election."""
    with BackupSite(tmp_path / "cluster", 9092, 3, {"tiered_store": objects}) as cluster:
        cluster.start_with_backup()
        cluster.create_topic("events", 6, [])
        output("topic", "create", "single", "--partitions", 3, "--replicas", 1, "-b", cluster.bootstrap)
        cluster.produce("events", range(20), 6)
        cluster.produce("single", range(20), 3)
        cluster.wait_for_backup()
        cluster.replace_disks()
        assert [cluster.restore(number, "--no-wait").returncode for number in cluster.numbers] == [0] * 3
        (catalog,) = objects.glob("*/backup/*.restore")
        hidden = catalog.rename(tmp_path / "catalog")
        cluster.start()
        wait_until(lambda: "cannot read the catalog" in cluster.status(), "a failed read of the catalog", every=0.25)
        cluster.kill("broker", 2)
        forget_memory(cluster.data / "broker-2")
        shutil.rmtree(cluster.data / "broker-2")
        cluster.spawn("broker", 2)
        cluster.wait_ready("broker", 2)
        hidden.rename(catalog)
        wait_until(lambda: "disk missing" in cluster.status(), "the report of the new disk", every=0.25)
        output("partition", "elect", "--unclean", "--yes", "-b", cluster.bootstrap)
        wait_until(lambda: "the restore has not ended" not in cluster.status(), "the end of the restore", 120, 0.25)
        assert keys(cluster, "events", 6) == [list(range(20))] * 6
        assert keys(cluster, "single", 3) == [list(range(20))] * 3


def stored_bytes(objects):
    sizes = 0
    for path in objects.glob("*/backup/**/*.*"):
        with contextlib.suppress(FileNotFoundError):
            sizes += path.stat().st_size
    return sizes


def test_the_size_of_the_store_follows_retention_and_compaction(objects, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 1, {"tiered_store": objects}) as cluster:
        cluster.start_with_backup()
        cluster.configure("backup.history.ms=3000")
        cluster.create_topic("events", 1, ["segment.bytes=1048576"])
        cluster.create_topic("table", 1, ["cleanup.policy=compact", "min.compaction.lag.ms=86400000"])
        cluster.produce("events", range(600))
        cluster.produce("table", [0, 1] * 300)
        cluster.wait_for_backup()
        assert stored_bytes(objects) >= 1200 * len(PADDING)

        alter_topic(cluster.bootstrap, "events", retention_bytes="1048576")
        alter_topic(cluster.bootstrap, "table", min_compaction_lag_ms="0", max_compaction_lag_ms="500")
        wait_until(lambda: stored_bytes(objects) < 200 * len(PADDING), "a smaller store", 180, 0.5)
        cluster.wait_for_backup()
        cluster.restore_all()
        (events,) = keys(cluster, "events")
        assert 50 <= len(events) < 200 and events == list(range(600 - len(events), 600))
        assert keys(cluster, "table") == [[0, 1]]

        assert b"pause it first" in cluster.operate("delete-backup", "--yes").stderr
        cluster.configure("backup.interval.ms=0")
        assert b"deletes the backup of 2 partitions" in cluster.operate("delete-backup").stderr
        assert json.loads(cluster.operate("delete-backup", "--yes", "--json").stdout)["deleted_bytes"] > 0
        wait_until(lambda: stored_bytes(objects) == 0, "the deletion of the backup", 120, 0.5)
        assert keys(cluster, "events") == [events]


def test_a_batch_that_is_corrupt_in_the_only_replica_stays_intact_in_the_backup(objects, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 1, {"tiered_store": objects}) as cluster:
        cluster.start_with_backup()
        cluster.create_topic("events", 1, ["segment.bytes=1048576"])
        cluster.produce("events", range(120))
        cluster.wait_for_backup()
        cluster.kill("broker", 1, signal.SIGTERM)
        with min(cluster.data.glob("broker-1/topics/events-*/0/*.log")).open("r+b") as segment:
            segment.seek(350_000)
            segment.write(b"damaged!")
        cluster.start("broker")
        # At 4 MiB the partition gets objects of its own, for which the log is read again.
        cluster.produce("events", range(120, 240))
        cluster.wait_for_backup()
        cluster.restore_all()
        assert keys(cluster, "events") == [list(range(240))]


def is_claim(request):
    return "/claims/0" in request.key


def requests_per_cut(cluster, proxy, topic, partitions, settling_cuts):
    """While every partition gets a record for each cut."""

    def cuts():
        return sum(map(is_claim, proxy.requests("put")))

    def requests():
        return sum(len(proxy.requests(operation)) for operation in ("put", "get", "list", "delete", "post"))

    def trickle(more):
        end = cuts() + more
        while (seen := cuts()) < end:
            for partition in range(partitions):
                producer.produce(topic, b"tick", partition=partition)
            assert producer.flush(120) == 0
            wait_until(lambda seen=seen: cuts() > seen, "a cut", 120)
        return requests(), cuts()

    cluster.create_topic(topic, partitions, [])
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap})
    before, after = trickle(settling_cuts), trickle(16)
    return (after[0] - before[0]) / (after[1] - before[1])


def test_requests_do_not_grow_with_the_number_of_partitions(store, proxy, tmp_path):
    # Deletions must have begun before the count. With the default delay of 30 intervals there are fewer listings.
    with BackupSite(tmp_path / "cluster", 9092, 1, store, tiered_delete_delay="6s") as cluster:
        cluster.start_with_backup()
        few = requests_per_cut(cluster, proxy, "few", 10, settling_cuts=8)
        many = requests_per_cut(cluster, proxy, "many", 1000, settling_cuts=2)
        print(f"requests for each cut: {few} with 10 partitions, {many} with 1,000")
        assert many <= 2 * few
        # The recommended interval has three cuts a minute.
        assert 3 * many < 30


def test_producers_and_consumers_continue_while_the_store_fails(store, proxy, tmp_path):
    with BackupSite(tmp_path / "cluster", 9092, 1, store) as cluster:
        cluster.start_with_backup()
        cluster.create_topic("events", 1, [])
        cluster.wait_for_backup()
        proxy.rule = lambda *_: error(403, "AccessDenied")
        began = time.time()
        assert cluster.produce("events", range(10)) == list(range(10))
        assert keys(cluster, "events") == [list(range(10))]
        wait_until(lambda: cluster.metric(AGE) >= 4 and "backup: a round failed" in cluster.status(), "the warning", every=0.5)
        assert cluster.recovery_point() <= began
        proxy.rule = no_faults
        cluster.wait_for_backup()
        cluster.restore_all()
        assert keys(cluster, "events") == [list(range(10))]


def test_status_warns_about_a_store_that_ignores_conditional_writes(s3, store, proxy, tmp_path):
    def overwrite(request, _):
        if "If-None-Match" in request.headers:
            s3.request("DELETE", f"/{request.key}")

    proxy.rule = overwrite
    with BackupSite(tmp_path / "cluster", 9092, 1, store) as cluster:
        cluster.start()
        wait_until(lambda: "ignores conditional writes" in cluster.status(), "the warning", every=0.25)


def test_every_upload_has_the_headers_for_kms_and_object_lock(store, proxy, tmp_path):
    wanted = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "records-key"}
    refusal = error(403, "AccessDenied")

    def policy(request, _):
        is_allowed = "x-amz-checksum-sha256" in request.headers and all(request.headers[name] == it for name, it in wanted.items())
        return refusal if request.method == "PUT" and not is_allowed else None

    proxy.rule = policy
    with BackupSite(tmp_path / "cluster", 9092, 1, store | {"tiered_kms_key": "records-key", "tiered_checksums": True}) as cluster:
        cluster.start_with_backup()
        cluster.create_topic("events", 1)
        cluster.produce("events", range(70))
        cluster.wait_for_snapshot(40 * len(PADDING))
        cluster.wait_for_backup()
        cluster.restore_all()
        assert keys(cluster, "events") == [list(range(70))]
        assert proxy.requests("put", refusal) == []
