"""The state of feature level 11 opens whole, and the backup that 4a22af2d wrote can be restored.

4a22af2d wrote the archive, and all its processes were killed. As in `release_level_10`, names that
start with `early` are in snapshots, and those with `late` only in Raft logs. Each phase has:

- `PHASE-reversed`: the source cluster was promoted by force, and this one was truncated to the cut
  and mirrors it. The early mirror is paused. The source got more records after the kill.
- `PHASE-promoted`: a copy of the source's topic, which was promoted with cuts and then written to.
- `PHASE-share`: a share group with state that was written as deltas, and with a dead letter.
- The SCRAM user `PHASE`, who owns groups and transactional ids, and has an open transaction.
- Packed ids of the user `flink`. They were created under a clock that was 80 years ahead, because
  `transactional.id.expiration.ms` is at most 25 days. The packing ran under the right clock.

The backup covers `plain`, the compacted `table`, the transactional `ledger`, `tiered`, `history`
with its timestamps of 2001, and the topics above. It lacks only the last records of `plain`, which
are in the journals. No topic stores `min.insync.replicas`. The reserve files were left out.

The source needs one fixed address, so all tests are in this file and run one after the other.
"""

import shutil
import time

import pytest
from confluent_kafka import Producer

from launcher import wait_until
from release_cluster import SECONDS_MAX, current_programs
from release_level_10 import ArchivedCluster, MirrorSource
from secure_client import Client
from test_release_data import wait_healthy
from test_release_level_9 import check_logs, read_logs
from test_release_level_10 import PHASES, check_delivery_counts, check_offsets, columns

RECOVERY_POINT = "millrace_backup_recovery_point_timestamp_seconds"


class Level11Cluster(ArchivedCluster):
    """Its brokers have a second listener, for the users."""

    archive = "4a22af2d-level-11"

    def sasl_port(self, number=1):
        return self.port + self.brokers + number - 1

    def flags(self, kind, number):
        flags = super().flags(kind, number)
        if kind == "controller":
            return flags
        listeners = f"PLAINTEXT://{flags['listen']},SASL_PLAINTEXT://127.0.0.1:{self.sasl_port(number)}"
        return flags | {"listen": None, "listeners": listeners}

    def start_healthy(self):
        self.start_all()
        self.wait_in_sync()
        wait_healthy(self)


@pytest.fixture
def archive(tmp_path):
    """Is not started."""
    with Level11Cluster(current_programs(), tmp_path) as cluster:
        yield cluster


@pytest.fixture
def source(archive):
    with MirrorSource(archive) as cluster:
        cluster.start_when_free()
        yield cluster


def append(cluster, logs, topic, value):
    """Writes a record to each partition with acks=all, and notes it in `logs`."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    reports = []
    for partition in range(len(logs[topic])):
        producer.produce(topic, value, f"key {value}", partition, on_delivery=lambda *report: reports.append(report))
    assert producer.flush(SECONDS_MAX) == 0
    for error, message in reports:
        assert error is None
        logs[topic][message.partition()].append([message.offset(), f"key {value}", value, True])


def check_records(cluster):
    expected = cluster.expected
    for name in expected["open"]:
        Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": name}).init_transactions(SECONDS_MAX)
    # The backup also has records that the cleaner has removed since.
    table = {"table": [[record for *record, _ in rows] for rows in expected["logs"]["table"]]}
    wait_until(lambda: read_logs(cluster, {"logs": table}, "read_committed") == table, "the table to be cleaned", every=0.2)
    check_logs(cluster, expected)
    times = cluster.millrace("topic", "consume", "history", "--until-end", "--format", r"%T\n").stdout
    assert list(map(int, times.split())) == expected["history_times"]


def check_metadata(cluster):
    expected = cluster.expected
    with Client(cluster.port) as client:
        topics = client.call("Metadata", 12, topics=None)["topics"]
        assert {it["name"]: it["topic_id"] for it in topics} == expected["ids"]
        # That was the default, and a new default must not reach existing topics.
        in_sync = [[2, topic, "min.insync.replicas", "1"] for topic in expected["logs"]]
        for kind, name, key, value in expected["configs"] + in_sync:
            resource = {"resource_type": kind, "resource_name": name, "configuration_keys": [key]}
            (result,) = client.call("DescribeConfigs", 4, resources=[resource])["results"]
            assert [it["value"] for it in result["configs"]] == [value], resource
    for phase in PHASES:
        with Client(cluster.sasl_port()) as client:
            client.login("SCRAM-SHA-256", phase, f"password of {phase}")
        mirror = cluster.show("mirror", "status", f"{phase}-promoted")
        assert columns(mirror["cuts"], "topic partition offset source_epoch") == expected["cuts"][phase]


def share_partitions(cluster, phase):
    return cluster.show("group", "describe", f"{phase}-share")["partitions"]


def check_backed_up_state(cluster):
    check_records(cluster)
    check_metadata(cluster)
    check_offsets(cluster)
    for phase, progress in cluster.expected["share_progress"].items():
        assert columns(share_partitions(cluster, phase), "partition start") == [[partition, start] for partition, start, _ in progress]


def check_all_state(cluster):
    """A backup has no owners, no transactional ids, and only the start offsets of share groups."""
    expected = cluster.expected
    check_backed_up_state(cluster)
    owners = [it for it in cluster.show("clients", "--owners") if it["kind"] == "principal"]
    assert columns(owners, "owner groups share_partitions transactional_ids") == expected["owners"]
    for phase in PHASES:
        assert columns(share_partitions(cluster, phase), "partition start lag") == expected["share_progress"][phase]
        # A lookup may unpack the id, so each check takes another.
        name, producer_id = expected["packed"][phase].popitem()
        assert cluster.show("txn", "describe", name)["producer_id"] == producer_id


def continue_mirrors(cluster, source):
    """The next check of the records waits for the copies."""
    assert cluster.millrace("mirror", "resume", "early-reversed").returncode == 0
    source.wait_ready()
    logs = cluster.expected["source"]["logs"]
    for topic in (f"{phase}-reversed" for phase in PHASES):
        append(source, logs, topic, "from the source")
        cluster.expected["logs"][topic] = logs[topic]
        assert b"read-only mirror" in cluster.millrace("topic", "produce", topic, stdin=b"refused\n").stderr


def reverse_promotion(cluster, source):
    """The former source has a record beyond the archive's cuts, which it must give up."""
    logs = {"late-promoted": cluster.expected["logs"]["late-promoted"]}
    mirror = ["back", "--source", cluster.bootstrap, "--topic", "late-promoted", "--no-acls", "--no-quotas"]
    own = ["--bootstrap", source.bootstrap, "--secret-file", source.secret_file, "--save-to", source.data / "saved"]
    done = source.run("", "mirror", "reverse", *mirror, *own, "--yes")
    assert done.returncode == 0, done
    check_logs(source, {"logs": logs})


def wait_for_backup(cluster):
    now = time.time()
    wait_until(lambda: any(cluster.metric(RECOVERY_POINT, number) > now for number in (1, 2, 3)), "the backup", every=0.25)


def erase_and_restore(cluster):
    """Follows the manual after the loss of every disk."""
    cluster.kill_all()
    for name in ("controller", "broker-1", "broker-2", "broker-3"):
        shutil.rmtree(cluster.data / name)
    cluster.start("controller", 1)
    cluster.wait_ready("controller", 1)
    cluster.stop("controller", 1)
    places = ["--data", cluster.data / "controller", "--tiered-store", cluster.data / "objects"]
    assert cluster.show("restore", "--from-bucket", *places, "--no-wait", "--yes")["missing_objects"] == 0
    cluster.start_healthy()


def test_the_data_opens_whole_and_the_mirrors_and_the_backup_continue(archive, source):
    archive.start_healthy()
    check_all_state(archive)
    newest = archive.ask("features")[0]["supports"].split()[-1]
    archive.ask("features", "--raise", newest)

    archive.kill_all()
    archive.start_healthy()
    continue_mirrors(archive, source)
    check_all_state(archive)
    check_delivery_counts(archive)
    reverse_promotion(archive, source)
    for topic in ("plain", "table", "ledger", "tiered"):
        append(archive, archive.expected["logs"], topic, "after the upgrade")

    # A paused mirror cannot refill its copy, which must then come from the backup.
    assert archive.millrace("mirror", "pause", "early-reversed").returncode == 0
    wait_for_backup(archive)
    erase_and_restore(archive)
    check_backed_up_state(archive)


def test_a_cluster_without_disks_is_restored_from_the_backup_of_the_release(archive, source):
    logs = archive.expected["logs"]
    logs["plain"] = [rows[:count] for rows, count in zip(logs["plain"], archive.expected["plain_in_backup"], strict=True)]
    erase_and_restore(archive)
    check_backed_up_state(archive)
    continue_mirrors(archive, source)
    check_logs(archive, archive.expected)

    # With min.insync.replicas=1, one of three replicas takes writes.
    archive.stop("broker", 2)
    archive.stop("broker", 3)
    append(archive, logs, "plain", "with one replica")
    check_logs(archive, {"logs": {"plain": logs["plain"]}})
