"""The state of feature level 10 opens whole, and `millrace` shows it with the released JSON types.

The archive needs one fixed address, so all its tests are in this file and run one after the other.
"""

import itertools
import uuid

import pytest
from confluent_kafka import Producer

import release_json
from launcher import wait_until
from release_cluster import RELEASES, SECONDS_MAX, current_programs, recorded
from release_level_10 import running_archive
from secure_client import Client
from test_release_level_9 import check_logs, read_logs

PHASES = ["early", "late"]


@pytest.fixture
def archive(tmp_path):
    with running_archive(current_programs(), tmp_path) as cluster:
        yield cluster


def columns(rows, names):
    return sorted([row[name] for name in names.split()] for row in rows)


def check_members(cluster):
    for phase in PHASES:
        for kind, partitions in {"classic": 1, "consumer": 3, "share": 2, "streams": 3}.items():
            group = cluster.show("group", "describe", f"{phase}-{kind}")
            assert group["type"] == kind
            assert [it["partitions"] for it in group["members"]] == [partitions], group


def check_metadata(cluster):
    with Client(cluster.port) as client:
        topics = client.call("Metadata", 12, topics=None)["topics"]
        assert {it["name"]: uuid.UUID(it["topic_id"]).hex for it in topics} == cluster.expected["ids"]
        for kind, name, key, value in cluster.expected["configs"]:
            resource = {"resource_type": kind, "resource_name": name, "configuration_keys": [key]}
            (result,) = client.call("DescribeConfigs", 4, resources=[resource])["results"]
            assert [it["value"] for it in result["configs"]] == [value], resource
    assert "2 users, 13 ACLs, 6 entities with quotas" in cluster.run("controller", "status").stdout
    assert columns(cluster.show("losses"), "topic broker cause") == [["lost", 4, "other-disk"]]


def check_balancer(cluster):
    expected = cluster.expected["balancer"]
    wait_until(lambda: columns(cluster.show("balancer")["brokers"], "broker state") == expected["brokers"], "the brokers' states")
    found = cluster.show("balancer")
    assert found["mode"] == expected["mode"]
    assert found["manual_topics"] == expected["manual"]
    assert columns(found["moving"], "topic partition from to reason") == expected["moving"]


def check_offsets(cluster):
    for group, (topic, offset, _) in cluster.expected["offsets"].items():
        assert [topic, 0, offset] in columns(cluster.show("group", "describe", group)["partitions"], "topic partition committed")
    exported = cluster.expected["offsets_topic"]
    (records,) = read_logs(cluster, {"logs": {"__consumer_offsets": [exported]}}, "read_uncommitted")["__consumer_offsets"]
    assert [it for it in exported if it not in records] == []


def check_delivery_counts(cluster):
    """`shares` has each record's deliveries so far, or None if the record is finished."""
    leaders = [it["leader"] for it in cluster.show("topic", "describe", "jobs")["partitions"]]
    for phase in PHASES:
        for partition, rows in enumerate(cluster.expected["logs"]["jobs"]):
            counts = cluster.expected["shares"][f"{phase}-share/{partition}"]
            due = {offset: count + 1 for offset, *_ in rows if (count := counts.get(str(offset), 0)) is not None}
            topics = [{"topic_id": cluster.expected["ids"]["jobs"], "partitions": [{"partition_index": partition}]}]
            with Client(cluster.port + leaders[partition] - 1) as client:
                assert acquire(client, f"{phase}-share", topics, len(due)) == due


def acquire(client, group, topics, count):
    """The delivery count of each acquired offset."""
    request = {"group_id": group, "member_id": "member", "topics": topics, "min_bytes": 1, "max_records": 500, "batch_size": 500}
    epochs = itertools.count()
    acquired = {}

    def has_all():
        response = client.call("ShareFetch", 2, share_session_epoch=next(epochs), max_wait_ms=500, **request)
        for topic in response["responses"]:
            for run in topic["partitions"][0]["acquired_records"]:
                acquired.update(dict.fromkeys(range(run["first_offset"], run["last_offset"] + 1), run["delivery_count"]))
        return len(acquired) >= count

    wait_until(has_all, f"the unfinished records of {group}")
    return acquired


def resume_mirrors(cluster):
    """The source got more records while the mirrors were paused."""
    for phase in PHASES:
        mirror = cluster.show("mirror", "status", phase)
        assert [it["state"] for it in mirror["topics"]] == ["paused", "paused", "promoted", "failed"]
        assert cluster.millrace("mirror", "resume", phase).returncode == 0
        for topic in (f"{phase}-copied", f"{phase}-emptied"):
            source = cluster.expected["source"]["logs"][topic]
            cluster.expected["logs"][topic] = [[[*record, True] for *record, committed in rows if committed] for rows in source]


def test_the_data_opens_whole_and_work_continues_after_a_kill(archive):
    expected = archive.expected
    # First, because the members' sessions expire.
    check_members(archive)
    for name in expected["open"]:
        Producer({"bootstrap.servers": archive.bootstrap, "transactional.id": name}).init_transactions(SECONDS_MAX)
    check_logs(archive, expected)
    check_balancer(archive)
    newest = archive.ask("features")[0]["supports"].split()[-1]
    archive.ask("features", "--raise", newest)

    archive.kill_all()
    archive.start_all()
    archive.wait_in_sync()
    check_metadata(archive)
    check_offsets(archive)
    check_delivery_counts(archive)
    resume_mirrors(archive)
    for topic, partitions in expected["deleted"].items():
        archive.show("topic", "undelete", topic, "--yes")
        expected["logs"][topic] = partitions
    check_logs(archive, expected)


def test_the_json_fields_of_millrace_keep_their_types(archive):
    promised = set().union(*(recorded(release, "type") for release in RELEASES))
    # The release notes give its replacements.
    promised = {it for it in promised if not it.startswith("type millrace restore-topic ")}
    found = set(release_json.types(archive))
    assert promised
    assert release_json.breaking_changes(promised, found) == []


@pytest.mark.parametrize("changed", [{}, {"size": "1"}, {"size": 1.0}, {"size": None}, [{"size": 1}]])
def test_a_missing_field_or_another_type_is_a_breaking_change(changed):
    promised = set(release_json.typed_fields({"size": 1}))
    assert release_json.breaking_changes(promised, set(release_json.typed_fields(changed)))
