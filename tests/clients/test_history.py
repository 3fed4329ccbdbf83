"""The backup's history, `topic restore`, and the manual's restores on running servers. The store is SeaweedFS."""

import json
import os
import re
import subprocess
import time
from datetime import UTC, datetime

import confluent_kafka
import pytest
from confluent_kafka import OFFSET_INVALID, TopicPartition
from confluent_kafka.admin import AdminClient

import hosts
import seaweedfs
from cluster import ROOT
from launcher import as_flags, wait_until
from millrace_command import SECONDS_MAX, output, result
from test_backup import ACCOUNTS, COMPACTED, BackupSite, Teller, assert_transactions_are_whole, in_background
from test_tiered_restore import TIERED, consumer
from test_tiered_storage import keys

MISSING = hosts.missing() or seaweedfs.missing()
pytestmark = pytest.mark.skipif(MISSING is not None, reason=str(MISSING))


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with hosts.Network([]) as network, network.entered(), seaweedfs.SeaweedFS(tmp_path_factory.mktemp("s3") / "store") as started:
        yield started


@pytest.fixture
def site(s3, tmp_path, request):
    store = s3.flags() | {"tiered_store": f"s3://{seaweedfs.BUCKET}/{tmp_path.name}"}
    with BackupSite(tmp_path / "cluster", 9092, getattr(request, "param", 1), store) as cluster:
        cluster.start_with_backup()
        yield cluster


def backed_up_time(site):
    """A time in milliseconds whose backup has everything so far, and nothing that follows."""
    site.wait_for_backup()
    site.wait_for_backup()
    return int(time.time() * 1000)


def commit(site, group, topic, offset):
    with consumer(site, group) as member:
        member.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)


def committed(site, group, topic):
    with consumer(site, group) as member:
        return member.committed([TopicPartition(topic, 0)], SECONDS_MAX)[0].offset


def topic_command(site, *arguments):
    return output("topic", *arguments, "-b", site.bootstrap).decode()


def restore(site, topic, at, *options):
    return site.operate("topic", "restore", topic, "--at", at, *options)


def refusal(done):
    assert done.returncode == 1, done
    return done.stderr.decode()


def documented(site, heading, directory):
    """Runs the last command under this heading as the manual prints it, with this cluster's store."""
    section = (ROOT / "docs/operate/backup.md").read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    command = re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)[-1].strip()
    if "--from-bucket" in command:
        command = " ".join([command.partition(" --tiered-")[0], *as_flags(site.store), "--yes"])
    environment = os.environ | {
        "PATH": f"{site.binary('millrace').parent}:{os.environ['PATH']}",
        "MILLRACE_CONTROLLERS": ",".join(site.controller_addresses()),
        "MILLRACE_SECRET_FILE": str(site.secret_file),
    }
    return subprocess.run(["sh", "-c", command], cwd=directory, env=environment, capture_output=True, timeout=180, check=False)


def test_what_compaction_retention_and_trimming_have_removed_is_restored(site):
    topics = {"compacted": COMPACTED, "expired": [], "trimmed": [], "tiered": TIERED}
    for name, configs in topics.items():
        site.create_topic(name, 1, configs)
        site.produce(name, range(70))
    topic_command(site, "trim", "trimmed", "--before", 20, "--yes")
    commit(site, "billing", "expired", 30)
    wait_until(lambda: site.total("millrace_tiered_remote_bytes") > 0, "an upload", every=0.25)
    before = backed_up_time(site)

    site.produce("compacted", range(70))
    topic_command(site, "trim", "trimmed", "--all", "--yes")
    for name in ("expired", "tiered"):
        topic_command(site, "alter", name, "--set", "retention.ms=7ms", "--yes")
        wait_until(lambda name=name: keys(site, name) == [[]], "retention", 120, 0.5)
    # Its consumer was reset to the new log start.
    commit(site, "billing", "expired", 70)
    commit(site, "later", "compacted", 140)
    topic_command(site, "alter", "trimmed", "--partitions", 3)
    for _ in range(2):
        backed_up_time(site)

    for name in topics:
        done = restore(site, name, before, "--as", f"{name}-before", "--json")
        assert done.returncode == 0 and json.loads(done.stdout)["problems"] == [], done
        assert keys(site, f"{name}-before") == [list(range(20 if name == "trimmed" else 0, 70))]
        assert site.produce(f"{name}-before", [70]) == [70]
    # Offsets on a copy would be a lag of groups that never read it.
    assert committed(site, "billing", "expired-before") == committed(site, "later", "compacted-before") == OFFSET_INVALID
    assert "cleanup.policy=compact" in topic_command(site, "config", "compacted-before", "--export")

    assert len(result("topic", "describe", "trimmed-before", "-b", site.bootstrap)["partitions"]) == 1
    assert "topic expired-before exists" in refusal(restore(site, "expired", before, "--as", "expired-before"))
    assert "which reaches from 20" in refusal(restore(site, "trimmed", "2d", "--as", "other"))
    assert "topic expired exists" in refusal(restore(site, "trimmed", before, "--as", "expired"))
    assert "no copy of it" in refusal(restore(site, "trimmed-before", before, "--as", "other"))
    assert result("topic", "list", "--deleted", "-b", site.bootstrap) == []

    topic_command(site, "delete", "trimmed")
    # A restore that was completed is not mistaken for an interrupted one.
    for offset in (70, 71):
        assert restore(site, "trimmed", before, "--replace", "--yes").returncode == 0
        assert keys(site, "trimmed") == [list(range(20, 70))]
        assert site.produce("trimmed", [70]) == [offset]
    topic_command(site, "delete", "expired", "--purge", "--yes")
    assert "no topic that exists" in refusal(restore(site, "expired", before, "--as", "other"))


def test_the_topic_that_had_the_name_is_found_behind_a_later_one(site):
    site.create_topic("orders", 1, [])
    site.produce("orders", range(10))
    before = backed_up_time(site)
    topic_command(site, "delete", "orders")
    topic_command(site, "undelete", "orders", "--as", "renamed")
    site.create_topic("orders", 2, [])
    topic_command(site, "delete", "orders")
    done = restore(site, "orders", before, "--as", "copy")
    assert done.returncode == 0, done
    assert keys(site, "copy", 1) == [list(range(10))]


@pytest.mark.parametrize("site", [3], indirect=True)
def test_only_a_copy_makes_do_with_fewer_replicas(site):
    site.create_topic("prices", 1, [])
    site.produce("prices", range(10))
    before = backed_up_time(site)
    site.kill("broker", 3)
    client = AdminClient({"bootstrap.servers": site.bootstrap, "log_level": 2})
    wait_until(lambda: len(client.list_topics(timeout=SECONDS_MAX).brokers) == 2, "the broker to be fenced")
    assert "replication factor of 3" in refusal(restore(site, "prices", before, "--replace", "--yes"))
    done = restore(site, "prices", before, "--as", "copy")
    assert b"its replication factor is 2" in done.stdout, done
    site.spawn("broker", 3)
    site.wait_ready("broker", 3)


@pytest.mark.parametrize("site", [3], indirect=True)
def test_a_replacement_is_throttled_can_be_repeated_and_keeps_its_name_from_a_producer(site):
    site.create_topic("prices", 2, ["max.message.bytes=777777", "deletion.protection=true"])
    # The second piece of each partition waits for the throttle.
    site.produce("prices", range(10), 2)
    site.wait_for_backup()
    site.produce("prices", range(10, 20), 2)
    commit(site, "billing", "prices", 12)
    before = backed_up_time(site)
    site.produce("prices", range(20, 30), 2)
    commit(site, "billing", "prices", 28)
    assert "is protected" in refusal(restore(site, "prices", before, "--replace", "--yes"))
    topic_command(site, "alter", "prices", "--unset", "deletion.protection", "--unset", "max.message.bytes")
    assert "add --yes" in refusal(restore(site, "prices", before, "--replace"))

    site.configure("balancer.bytes.per.second=1000")
    assert "continues" in refusal(restore(site, "prices", before, "--replace", "--yes", "--wait-seconds", 6))
    assert keys(site, "prices", 2) == [list(range(30))] * 2
    assert "restoring" not in topic_command(site, "list")
    assert "continue that with --at" in refusal(restore(site, "prices", before - 1, "--replace", "--yes"))
    site.configure("balancer.bytes.per.second=100000000")

    with consumer(site, "uncommitted") as member:
        member.subscribe(["prices"])
        wait_until(lambda: member.poll(0.2) or member.assignment(), "the assignment")
        assert "no offset on some of its partitions: uncommitted." in refusal(restore(site, "prices", before, "--replace", "--yes"))
    assert "restoring" not in output("group", "describe", "billing", "-b", site.bootstrap).decode()
    commit(site, "late", "prices", 15)
    commit(site, "later", "prices", 25)

    def ask_for_the_topic(stopping):
        producer = confluent_kafka.Producer({"bootstrap.servers": site.all_brokers, "log_level": 2})
        while not stopping.wait(0.01):
            producer.list_topics("prices", SECONDS_MAX)

    with in_background(ask_for_the_topic):
        exact = datetime.fromtimestamp(before // 1000, UTC).strftime(f"%FT%T.{before % 1000:03}Z")
        done = restore(site, "prices", exact, "--replace", "--yes")
        assert done.returncode == 0, done
    assert keys(site, "prices", 2) == [list(range(20))] * 2
    assert [committed(site, group, "prices") for group in ("billing", "late", "later")] == [12, 15, 20]
    assert site.produce("prices", [30], 2) == [30, 30]
    configs = [it for it in topic_command(site, "config", "prices", "--export").splitlines() if not it.startswith("#")]
    assert configs == ["deletion.protection=true", "max.message.bytes=777777"]

    # The replaced topic also survives the loss of a broker.
    site.kill("broker", 3)
    site.remove_data("broker", 3)
    site.spawn("broker", 3)
    site.wait_ready("broker", 3)
    topic_command(site, "undelete", "prices", "--as", "replaced")
    assert keys(site, "replaced", 2) == [list(range(30))] * 2
    site.wait_until_healthy()


@pytest.mark.parametrize("site", [3], indirect=True)
def test_the_manual_restores_a_cluster_twice_and_then_its_controllers(site, tmp_path):
    for name in ("debits", "credits"):
        site.create_topic(name, ACCOUNTS, [])
    site.create_topic("events", 1, [])
    assert site.operate("balancer", "exclude", "events").returncode == 0
    transactions = {}
    for life in (1, 2):
        assert site.produce("events", [life]) == [life - 1]
        commit(site, "billing", "events", life)
        teller = Teller(site, f"teller-{life}")
        with in_background(teller.run) as stopping:
            teller.wait_for_commits(3)
            transactions[teller.name] = list(teller.committed)
            site.wait_for_backup()
            assert "already have a cluster" in refusal(site.restore_running())
            stopping.set()
        site.erase()
        site.start_empty("broker", "controller")
        done = documented(site, "Restore a cluster", tmp_path)
        assert done.returncode == 0 and b"the cluster is restored" in done.stdout, done
        assert_transactions_are_whole(site, transactions)
        assert committed(site, "billing", "events") == life
    balancer = json.loads(site.operate("balancer", "--json").stdout)
    assert (balancer["mode"], balancer["manual_topics"]) == ("on", ["events"])

    assert documented(site, "Back up the controllers", tmp_path).returncode == 0
    assert (tmp_path / "controllers.backup").stat().st_mode & 0o077 == 0
    assert "exists already" in refusal(documented(site, "Back up the controllers", tmp_path))
    site.create_topic("newer", 1, [])
    site.produce("newer", [7])
    wait_until(lambda: b"newer" in (site.data / "broker-1/metadata.image").read_bytes(), "the image to be stored")
    (tmp_path / "images").mkdir()
    for number in site.numbers:
        site.kill("controller", number)
        site.remove_data("controller", number)
    for number in site.numbers:
        (tmp_path / f"images/broker-{number}.image").write_bytes((site.data / f"broker-{number}/metadata.image").read_bytes())
    site.start_empty("controller")
    done = documented(site, "All controllers are lost", tmp_path)
    assert done.returncode == 0, done
    site.wait_until_healthy()
    assert (keys(site, "events"), keys(site, "newer")) == ([[1, 2]], [[7]])
    assert committed(site, "billing", "events") == 2


def test_a_cluster_is_restored_to_a_time_without_the_topics_that_were_purged(site):
    for name in ("events", "deleted", "purged"):
        site.create_topic(name, 1, TIERED)
        site.produce(name, range(70))
    commit(site, "billing", "events", 30)
    before = backed_up_time(site)
    site.produce("events", range(70, 140))
    commit(site, "billing", "events", 130)
    topic_command(site, "trim", "events", "--before", 100, "--yes")
    topic_command(site, "delete", "deleted")
    topic_command(site, "delete", "purged", "--purge", "--yes")
    for _ in range(2):
        backed_up_time(site)

    assert "which reaches from 20" in refusal(site.restore_running("--dry-run", "--at", "2d"))
    assert "topic purged, which has been erased since" in site.restore_all("--at", before)
    assert [keys(site, name) for name in ("events", "deleted")] == [[list(range(70))]] * 2
    assert committed(site, "billing", "events") == 30
    assert site.produce("events", [70]) == [70]
    site.wait_for_backup()
    site.restore_all()
    assert keys(site, "events") == [list(range(71))]
    assert "purged" not in topic_command(site, "list")


def test_a_time_while_the_backup_was_paused_is_refused(site):
    site.create_topic("orders", 1, [])
    site.wait_for_backup()
    site.configure("backup.interval.ms=0")
    site.produce("orders", range(10))
    # Longer than a round that had begun, and two intervals.
    time.sleep(8)
    paused = int(time.time() * 1000)
    site.configure("backup.interval.ms=1000")
    site.wait_for_backup()

    nearest = r"gap of the backup's history; the nearest times that it has are \S+ and (\S+)"
    assert re.search(nearest, refusal(site.restore_running("--dry-run", "--at", paused)))
    after = re.search(nearest, refusal(restore(site, "orders", paused, "--replace", "--yes")))[1]
    assert "restoring" not in topic_command(site, "list")
    assert restore(site, "orders", after, "--as", "copy").returncode == 0
    assert keys(site, "orders") == keys(site, "copy") == [list(range(10))]


@pytest.mark.parametrize("site", [3], indirect=True)
def test_another_replica_goes_on_with_a_load_and_no_election_is_unclean(site):
    site.create_topic("prices", 1, [])
    # The second piece waits for the throttle.
    site.produce("prices", range(10))
    site.wait_for_backup()
    site.produce("prices", range(10, 20))
    before = backed_up_time(site)
    site.configure("balancer.bytes.per.second=1000")
    for options in (["--replace", "--yes"], ["--as", "copy"]):
        assert "continues" in refusal(restore(site, "prices", before, *options, "--wait-seconds", 4))
    assert site.operate("topic", "restore", "prices", "--cancel").returncode == 0
    client = AdminClient({"bootstrap.servers": site.all_brokers, "log_level": 2})
    leader = wait_until(lambda: max(client.list_topics("copy", SECONDS_MAX).topics["copy"].partitions[0].leader, 0), "a leader")
    site.kill("broker", leader)
    site.configure("balancer.bytes.per.second=100000000")
    done = restore(site, "prices", before, "--as", "copy")
    assert done.returncode == 0, done
    site.spawn("broker", leader)
    site.wait_ready("broker", leader)
    assert keys(site, "copy") == [list(range(20))]
    site.wait_until_healthy()
    pages = "".join(site.http("controller", number, "/metrics", SECONDS_MAX) for number in site.numbers)
    assert set(re.findall(r"^kafka_controller_controllerstats_uncleanleaderelections_total\S* (\d+)", pages, re.MULTILINE)) == {"0"}


def test_a_deleted_topic_comes_from_the_backup_after_a_restore_of_the_cluster(site):
    site.create_topic("orders", 1, [])
    site.produce("orders", range(10))
    commit(site, "billing", "orders", 4)
    backed_up_time(site)
    topic_command(site, "delete", "orders")
    backed_up_time(site)
    site.restore_all()
    done = site.operate("topic", "undelete", "orders", "-b", site.bootstrap)
    assert done.returncode == 0 and b"the records come from the backup" in done.stderr, done
    assert (keys(site, "orders"), committed(site, "billing", "orders")) == ([list(range(10))], 4)
