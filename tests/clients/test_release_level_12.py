"""The state of feature level 12 opens whole: deleted topics, the backup's history and schemas.

0f46a2e1 wrote the archive, and all its processes were killed. As in `release_level_10`, names that
start with `early` are in snapshots, and those with `late` only in Raft logs. Each phase has:

- `PHASE-deleted`: a deleted topic with an aborted transaction. Another one, which also wrote to
  `ledger`, was committed after the deletion, so the controllers have its markers.
- `PHASE-tiered`: a deleted topic whose first records are only in the store.
- `PHASE-renamed`: it was deleted as `PHASE-reused`, undeleted under this name and written to.
- `PHASE-reused`: a live topic, and a deleted one that had the name before.
- `PHASE-purged`: it was erased.
- `PHASE-prices`: it was written to, trimmed and altered after the time in `history`.
- `PHASE-replaced`: `topic restore --replace` has replaced it, and its former log is deleted.
- Avro, Protobuf and JSON schemas, with a reference, a level and a deleted version.

The tiered topic `expired` has left the disks, and its uploaded records are in the store. Deleted
topics and the history stay for 100 years. The reserve files were left out.
"""

import json

import pytest

import registries
from launcher import wait_until
from release_cluster import current_programs
from release_level_10 import ArchivedCluster
from secure_client import Client
from test_release_data import wait_healthy
from test_release_level_9 import check_logs
from test_release_level_10 import PHASES, columns
from test_release_level_11 import append, wait_for_backup

CENTURY_MS = 100 * 365 * 86_400_000
EXPIRED_RECORDS_IN_STORE = 52


class Level12Cluster(ArchivedCluster):
    archive = "0f46a2e1-level-12"

    def flags(self, kind, number):
        return super().flags(kind, number) | ({"tiered_restore_window": CENTURY_MS} if kind == "broker" else {})

    def start_healthy(self):
        self.start_all()
        self.wait_in_sync()
        wait_healthy(self)

    def succeed(self, *arguments):
        done = self.millrace(*arguments)
        assert done.returncode == 0, done
        return done.stdout.decode()


@pytest.fixture
def archive(tmp_path):
    with Level12Cluster(current_programs(), tmp_path) as cluster:
        cluster.start_healthy()
        yield cluster


def topic_ids(cluster):
    with Client(cluster.port) as client:
        return {it["name"]: it["topic_id"] for it in client.call("Metadata", 12, topics=None)["topics"]}


def check_topics(cluster, topics):
    """Each has its `log`, its `configs` and maybe a `group` with its offset in partition 0."""
    check_logs(cluster, {"logs": {name: topic["log"] for name, topic in topics.items()}})
    for name, topic in topics.items():
        assert topic["configs"].items() <= cluster.show("topic", "config", "--export", name).items(), name
        if "group" in topic:
            group, offset = topic["group"]
            assert [name, 0, offset] in columns(cluster.show("group", "describe", group)["partitions"], "topic partition committed")


def check_archived_state(cluster):
    expected = cluster.expected
    assert topic_ids(cluster) == expected["ids"]
    check_topics(cluster, expected["live"])
    listed = columns(cluster.show("topic", "list", "--deleted"), "topic id")
    assert [it for it in listed if it[0] != "expired"] == sorted([name, it["id"]] for name, it in expected["deleted"].items())


def check_schemas(cluster):
    expected = cluster.expected["schemas"]
    with registries.serving(cluster.bootstrap, cluster.data / "registry.log") as registry:
        for path, response in expected["responses"].items():
            assert registry.get_without_guids(path) == response, path
        decoded = cluster.succeed("topic", "consume", "orders", "--decode", "--until-end", "--registry", registry.url)
        assert list(map(json.loads, decoded.splitlines())) == expected["orders"]
        assert registry.register("added-value", registries.record("Added")) > expected["last_id"]


def undelete(cluster):
    """A topic whose name is in use again gets another."""
    topics = {}
    for name, topic in cluster.expected["deleted"].items():
        free_name = f"{name}-before" if name in cluster.expected["live"] else name
        cluster.succeed("topic", "undelete", "--as", free_name, "--", topic["id"])
        topics[free_name] = topic
    expired = cluster.expected["expired"]
    cluster.succeed("topic", "undelete", "expired", "--yes")
    topics["expired"] = {"log": [expired["log"][0][:EXPIRED_RECORDS_IN_STORE]], "configs": expired["configs"]}
    for phase in PHASES:
        assert cluster.millrace("topic", "undelete", f"{phase}-purged", "--yes").returncode == 1
    return topics


def restore_to_times(cluster):
    """The early topic is copied, and the late one is replaced."""
    history = cluster.expected["history"]
    early, late = (history[f"{phase}-prices"] for phase in PHASES)
    for topic, at_ms, *how in [("early-prices", early["at_ms"], "--as", "copy"), ("late-prices", late["at_ms"], "--replace")]:
        assert json.loads(cluster.succeed("topic", "restore", topic, "--at", at_ms, *how, "--yes", "--json"))["problems"] == []
    return {"copy": {"log": early["log"], "configs": early["configs"]}, "late-prices": late}


def test_the_data_opens_whole_and_its_topics_are_undeleted_and_restored_at_the_newest_level(archive):
    check_archived_state(archive)
    newest = archive.ask("features")[0]["supports"].split()[-1]
    archive.ask("features", "--raise", newest)
    wait_until(lambda: {it["finalized"] for it in archive.ask("features")} == {int(newest)}, "the level everywhere")

    archive.kill_all()
    archive.start_healthy()
    check_archived_state(archive)
    check_schemas(archive)
    wait_for_backup(archive)
    topics = archive.expected["live"] | undelete(archive) | restore_to_times(archive)
    check_topics(archive, topics)
    for name in ("early-deleted", "late-tiered", "early-renamed", "late-prices"):
        append(archive, {name: topics[name]["log"]}, name, "after the upgrade")
    check_topics(archive, topics)
    wait_healthy(archive)
