"""The share consumers of Java, franz-go and confluent-kafka, and `kafka-share-groups`, on three brokers with two shards each."""

import contextlib
import sys
from collections import Counter, defaultdict
from functools import partial
from pathlib import Path

import java_clients
import pytest
import share_tool
from cluster import running_cluster, wait_until
from confluent_kafka import Producer
from secure_client import Client
from share_group import DELIVERY_LIMIT, LIBRARIES, SECONDS_MAX, ShareGroup, create_replicated_topic
from skips import needs

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from gap_reading import CleanedLog  # noqa: E402
from keyed_log import latest  # noqa: E402

pytestmark = [
    pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing())),
    needs("go"),
    pytest.mark.timeout(900),
]

PARTITIONS = 6
# Kafka's limits. With the longest, no lock expires on a slow machine.
SHORTEST_LOCK_MS, LONGEST_LOCK_MS = 15_000, 60_000
EARLIEST_LOCAL = -4
# By a record's number. The others are accepted at once. A record that is always released uses up its deliveries.
PLANS = {3: ["release", "accept"], 17: ["reject"], 29: ["release", "release", "reject"], 41: ["release"] * DELIVERY_LIMIT}


@pytest.fixture(scope="module")
def cluster():
    with running_cluster("--tiered", "--shards", 2, controllers=1, brokers=3) as started:
        yield started


@pytest.fixture
def new_group(cluster, topic, tmp_path):
    with contextlib.ExitStack() as stack:

        def create(suffix="group", **configs):
            configs = {"share_record_lock_duration_ms": LONGEST_LOCK_MS, **configs}
            return stack.enter_context(ShareGroup(cluster.bootstrap, f"{topic}-{suffix}", topic, tmp_path, **configs))

        yield create


def plan_of(number):
    return PLANS.get(number % 50, ["accept"])


def new_producer(cluster, **settings):
    return Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "batch.num.messages": 40, **settings})


def produce(producer, topic, numbers, planned=False, size=100):
    """Returns the key of each record by its position."""
    results = []
    for number in numbers:
        headers = {"plan": ",".join(plan_of(number))} if planned else {}
        producer.produce(topic, bytes(size), str(number), headers=headers, on_delivery=lambda *result: results.append(result))
    assert producer.flush(SECONDS_MAX) == 0 and not any(error for error, _ in results)
    return {(message.partition(), message.offset()): message.key().decode() for _, message in results}


def filled_topic(cluster, topic, count, **options):
    create_replicated_topic(cluster.bootstrap, topic, PARTITIONS)
    return produce(new_producer(cluster), topic, range(count), **options)


def wait_for_deliveries(group, count):
    group.wait_for(lambda: len(group.deliveries()) >= count, f"{count} deliveries to {group.name}")


def check_plans(group, records):
    """Each record is delivered as often as its plan says, with rising counts, and the broker confirms every acknowledgement."""
    wait_for_deliveries(group, sum(len(plan_of(int(key))) for key in records.values()))
    group.leave()
    found = defaultdict(list)
    for delivery in sorted(group.deliveries(), key=lambda it: it.number):
        assert delivery.confirmed_at and delivery.key == records[delivery.position], delivery
        found[delivery.position].append((delivery.number, delivery.action))
    assert found == {position: list(enumerate(plan_of(int(key)), 1)) for position, key in records.items()}


def check_accepted_once(group, records):
    wait_for_deliveries(group, len(records))
    group.leave()
    deliveries = group.deliveries()
    assert sorted((it.position, it.key, it.number) for it in deliveries) == [(*record, 1) for record in sorted(records.items())], group.name
    assert all(it.confirmed_at for it in deliveries), group.name


def group_of_each_library(new_group, **configs):
    groups = [new_group(library, **configs) for library in LIBRARIES]
    for group, library in zip(groups, LIBRARIES, strict=True):
        group.add(library)
    return groups


def wait_for_no_lag(cluster, group):
    wait_until(lambda: share_tool.lags(cluster.bootstrap, group.name) == ["0"] * PARTITIONS, "no lag", SECONDS_MAX, 0.5)


@pytest.mark.parametrize("library", LIBRARIES)
def test_two_members_accept_release_and_reject(cluster, topic, new_group, library):
    records, group = filled_topic(cluster, topic, 1000, planned=True), new_group()
    group.add(library)
    group.add(library)
    check_plans(group, records)
    wait_for_no_lag(cluster, group)


def test_java_acknowledges_implicitly(cluster, topic, new_group):
    records, group = filled_topic(cluster, topic, 3000), new_group()
    group.add("java", "share.acknowledgement.mode=implicit")
    wait_for_deliveries(group, len(records))
    wait_for_no_lag(cluster, group)
    assert sorted((it.position, it.key, it.number) for it in group.deliveries()) == [(*record, 1) for record in sorted(records.items())]


def test_java_gets_no_more_than_its_record_limit(cluster, topic, new_group):
    records, group = filled_topic(cluster, topic, 300, planned=True), new_group()
    member = group.add("java", "share.acquire.mode=record_limit", "max.poll.records=7")
    check_plans(group, records)
    assert max(len(event.get("records", ())) for event in member.events()) == 7


def test_java_keeps_renewed_records_beyond_the_lock_duration(cluster, topic, new_group):
    create_replicated_topic(cluster.bootstrap, topic, 1)
    records, group = produce(new_producer(cluster), topic, range(10)), new_group(share_record_lock_duration_ms=SHORTEST_LOCK_MS)
    group.add("java", f"hold.ms={SHORTEST_LOCK_MS + 2000}")
    group.wait_for(lambda: {it.position for it in group.deliveries() if it.action == "accept"} == records.keys(), "the acceptances")
    group.leave()
    assert {(it.action, it.number, it.confirmed_at is not None) for it in group.deliveries()} == {("renew", 1, True), ("accept", 1, True)}


def test_the_tool_describes_resets_and_deletes_a_group(cluster, topic, new_group):
    records, group = filled_topic(cluster, topic, 120), new_group()
    tool, describe = partial(share_tool.run, cluster.bootstrap), partial(share_tool.describe, cluster.bootstrap, group.name)
    ends = Counter(str(partition) for partition, _ in records)
    group.add("franz-go")
    wait_for_deliveries(group, len(records))
    wait_for_no_lag(cluster, group)
    assert group.name in tool("--list").split()
    (state,) = describe("--state")
    assert (state["STATE"], state["#MEMBERS"]) == ("Stable", "1")
    (member,) = describe("--members")
    assert (member["CLIENT-ID"], member["ASSIGNMENT"]) == (group.name, f"{topic}:0,1,2,3,4,5")
    assert "GroupNotEmptyException" in tool("--delete", "--group", group.name)

    def reset(target):
        group.leave()
        wait_until(lambda: describe("--state")[0]["STATE"] == "Empty", "an empty group")
        tool("--reset-offsets", "--group", group.name, "--topic", topic, target, "--execute")
        return {row["PARTITION"]: int(row["START-OFFSET"]) for row in describe("--offsets")}

    assert reset("--to-earliest") == dict.fromkeys(ends, 0)
    group.members.clear()
    group.add("franz-go")
    check_accepted_once(group, records)
    assert reset("--to-latest") == ends

    assert "Successful" in tool("--delete-offsets", "--group", group.name, "--topic", topic)
    assert describe("--offsets") == []
    assert "successful" in tool("--delete", "--group", group.name)
    assert group.name not in tool("--list").split()


def test_clients_pass_the_gaps_of_a_compacted_topic(cluster, topic, new_group):
    log = CleanedLog(cluster.port, topic)
    groups = group_of_each_library(new_group)
    for group in groups:
        wait_for_deliveries(group, len(latest(log.sent, tombstones=False)))
    # The log ends with a gap until now.
    log.append([log.survivor(0)])
    for group in groups:
        check_accepted_once(group, {(0, offset): record.key.decode() for offset, record in latest(log.sent, tombstones=False).items()})


def test_read_committed_skips_aborted_transactions(cluster, topic, new_group):
    create_replicated_topic(cluster.bootstrap, topic, PARTITIONS)
    aborter, committer = (new_producer(cluster, **{"transactional.id": f"{topic}-{role}"}) for role in ("aborts", "commits"))
    committed, aborted = {}, {}
    for producer in (aborter, committer):
        producer.init_transactions(SECONDS_MAX)
    # The transactions interleave, and each partition ends with a committed record and a marker.
    for first in range(0, 900, 300):
        aborter.begin_transaction()
        committer.begin_transaction()
        aborted |= produce(aborter, topic, range(first, first + 100))
        committed |= produce(committer, topic, range(first + 100, first + 200))
        aborted |= produce(aborter, topic, range(first + 200, first + 250))
        aborter.abort_transaction(SECONDS_MAX)
        committed |= produce(committer, topic, range(first + 250, first + 300))
        committer.commit_transaction(SECONDS_MAX)
    uncommitted = new_group("uncommitted")
    uncommitted.add("franz-go")
    for group in group_of_each_library(new_group, share_isolation_level="read_committed"):
        check_accepted_once(group, committed)
    check_accepted_once(uncommitted, committed | aborted)


def local_start(cluster, topic, partition):
    """Only the leader responds with an offset."""
    topics = [{"name": topic, "partitions": [{"partition_index": partition, "current_leader_epoch": -1, "timestamp": EARLIEST_LOCAL}]}]
    offsets = []
    for port in range(cluster.port, cluster.port + cluster.brokers):
        with Client(port) as client:
            offsets.append(client.call("ListOffsets", 9, replica_id=-1, topics=topics)["topics"][0]["partitions"][0]["offset"])
    return max(offsets)


def test_clients_read_and_reread_records_that_are_only_in_the_store(cluster, topic, new_group):
    create_replicated_topic(cluster.bootstrap, topic, 2, remote_storage_enable="true", segment_bytes=1 << 20, local_retention_ms=1)
    producer = new_producer(cluster)
    remote = produce(producer, topic, range(600), planned=True, size=10_000)
    ends = Counter(partition for partition, _ in remote)
    wait_until(lambda: all(local_start(cluster, topic, it) == end for it, end in ends.items()), "local retention", SECONDS_MAX, 0.5)
    recent = produce(producer, topic, range(600, 700), planned=True)
    for group in group_of_each_library(new_group):
        check_plans(group, remote | recent)


def set_byte_rate(cluster, client_id, rate):
    operation = {"key": "consumer_byte_rate", "value": rate or 0, "remove": rate is None}
    entry = {"entity": [{"entity_type": "client-id", "entity_name": client_id}], "ops": [operation]}
    with Client(cluster.port) as client:
        assert client.call("AlterClientQuotas", 1, entries=[entry])["entries"][0]["error_code"] == 0


def test_a_byte_rate_quota_throttles_a_share_consumer(cluster, topic, new_group):
    limited, free = new_group("limited", share_record_lock_duration_ms=SHORTEST_LOCK_MS), new_group("free")
    set_byte_rate(cluster, limited.name, 100_000)
    create_replicated_topic(cluster.bootstrap, topic, 1)
    records = produce(new_producer(cluster, **{"batch.num.messages": 5}), topic, range(500), size=10_000)
    throttled, unthrottled = (group.add("java", "max.poll.records=10") for group in (limited, free))
    limited.wait_for(lambda: any(event.get("throttled") for event in throttled.events()), "a throttled response")
    set_byte_rate(cluster, limited.name, None)
    # Delivery counts may exceed 1: Kafka drops the records of a throttled response, and delivers them when their locks expire.
    limited.wait_for(lambda: {it.position: it.key for it in limited.deliveries()} == records, "all records")
    check_accepted_once(free, records)
    assert not any(event.get("throttled") for event in unthrottled.events())
