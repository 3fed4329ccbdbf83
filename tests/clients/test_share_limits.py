"""Share groups under short memory, without controllers, and with a compacted dead-letter topic; and `millrace group` for them."""

import contextlib
import json
import os
import signal
import sys
from pathlib import Path

import pytest
from launcher import wait_until
from release_cluster import ReleaseCluster, current_programs

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import records  # noqa: E402
from broker import Broker  # noqa: E402
from scenarios.share_configs import TOPIC  # noqa: E402
from scenarios.share_dead_letters import dead_letter_topic, read  # noqa: E402
from share_client import ShareGroup, config_change  # noqa: E402
from share_consumer import LOAD_MS, by_partition  # noqa: E402

COORDINATOR_NOT_AVAILABLE, INVALID_REQUEST = 15, 42
PARTITIONS = 7
ALL = " ".join(f"a{number}" for number in range(PARTITIONS))


@pytest.fixture
def cluster(tmp_path):
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=1) as started:
        started.start("controller", 1)
        started.start("broker", 1, "--memory=256")
        started.start_all()
        yield started


@pytest.fixture
def group(cluster):
    with contextlib.closing(Broker(cluster.bootstrap, "limits")) as broker:
        yield ShareGroup(broker, "workers", {"a": broker.topic("a", PARTITIONS)}, lambda *_: None)


def start(group, **configs):
    group.configure(share_auto_offset_reset="earliest", **configs)
    group.alter_offsets(**dict.fromkeys(ALL.split(), 0))


def acquired(group, response, partition="a0"):
    spans = by_partition(group, response).get(partition, {}).get("acquired_records", [])
    return [(span["first_offset"], span["last_offset"]) for span in spans]


def test_fetches_stop_fragmenting_windows_when_memory_is_short(group):
    for _ in range(1000):
        group.produce("a0", 1)
    members = []
    for number in range(60):
        other = group.sibling(str(number))
        other.alter_offsets(a0=0)
        members.append(other.consumer("p"))
        assert acquired(group, members[-1].call("ShareFetch", add="a0", max_records=1, min_bytes=1, max_wait_ms=LOAD_MS)) == [(0, 0)]
    spans = [acquired(group, member.call("ShareFetch", max_records=2000, batch_size=1)) for member in members]
    assert len(spans[0]) == 999
    assert spans[-1] == [(1, 999)]


def test_a_fetch_without_controllers_waits_once_and_delivers_nothing(cluster, group):
    start(group)
    member = group.consumer("p")
    group.produce("a0", 1)
    assert acquired(group, member.await_records(add=ALL)) == [(0, 0)]
    for partition in ALL.split():
        group.produce(partition, 1)
    # Like a client's request timeout. One wait for the controllers takes 10 s.
    member.connection.socket.settimeout(28)
    os.kill(cluster.pid("controller"), signal.SIGSTOP)
    try:
        response = member.call("ShareFetch", acks="a0 0 accept", min_bytes=1, max_wait_ms=500)
    finally:
        os.kill(cluster.pid("controller"), signal.SIGCONT)
    assert by_partition(group, response)["a0"]["acknowledge_error_code"] == COORDINATOR_NOT_AVAILABLE
    assert not any(acquired(group, response, partition) for partition in ALL.split())


def test_a_dead_letter_without_a_key_waits_while_its_topic_is_compacted(cluster, group):
    topic = dead_letter_topic(group, cleanup_policy="compact")
    start(group, errors_deadletterqueue_topic_name=topic, errors_deadletterqueue_copy_record_enable="true")
    keyed = b"".join(records.record(b"value", delta, key) for delta, key in enumerate([b"first", None, b"last"]))
    group.broker.produce(group.topics["a"], records.batch(b"", b"", b"", records=keyed))
    member = group.consumer("p")
    member.await_records(add="a0")
    member.acknowledge("a0 0-2 reject")
    wait_until(lambda: cluster.metric("millrace_share_dead_letter_waits") and read(group, 0), "a letter that waits")
    assert len(read(group, 0)) == 1

    def status():
        done = cluster.execute("controller", "status")
        return done.stdout + done.stderr

    wait_until(lambda: "group workers" in status().partition("dead letters: broker 1 could not write some")[2], "a warning in status")
    group.broker.do("IncrementalAlterConfigs", resources=config_change(TOPIC, topic, {"cleanup.policy": "delete"}))
    group.await_no_lag()
    assert len(read(group, 0)) == 3


def test_a_partition_that_is_acknowledged_twice_in_one_request_is_refused(group):
    start(group)
    group.produce("a0", 2)
    group.consumer("p").await_records(add="a0")
    member = group.consumer("p")
    batches = [[{"first_offset": offset, "last_offset": offset, "acknowledge_types": [1]}] for offset in (0, 1)]
    partitions = [{"partition_index": 0, "acknowledgement_batches": batch} for batch in batches]
    response = member.call("ShareAcknowledge", topics=[{"topic_id": group.broker.topic_id(group.topics["a"]), "partitions": partitions}])
    assert by_partition(group, response)["a0"]["error_code"] == INVALID_REQUEST
    assert group.lag() == 2


def test_the_command_line_describes_resets_and_deletes_a_share_group(cluster, group):
    def command(*arguments):
        done = cluster.execute("", "group", *arguments, "--bootstrap-server", cluster.bootstrap, "--json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def progress():
        described = command("describe", "workers")
        return described["type"], described["partitions"][0]["start"], described["total_lag"]

    start(group)
    group.produce("a0", 5)
    group.consumer("p").await_records(add="a0")
    group.consumer("p").acknowledge("a0 0-1 accept; a0 3 accept")
    assert progress() == ("share", 2, 2)
    assert [(it["group"], it["type"]) for it in command("list")] == [("workers", "share")]
    group.stop()
    command("reset-offsets", "workers", "--to-earliest", "--execute")
    assert progress() == ("share", 0, 5)
    command("delete", "workers")
    assert command("list") == []


def test_broker_configs_bound_the_lock_duration(group):
    def set_bounds(low, high):
        bounds = {"group.share.min.record.lock.duration.ms": str(low), "group.share.max.record.lock.duration.ms": str(high)}
        assert group.broker.do("IncrementalAlterConfigs", resources=config_change(4, "", bounds))["responses"][0]["error_code"] == 0

    start(group)
    member = group.consumer("p")
    for ms, clamped in ((3_000, 15_000), (300_000, 60_000)):
        with pytest.raises(AssertionError, match="15000 to 60000"):
            group.configure(share_record_lock_duration_ms=ms)
        set_bounds(1_000, 600_000)
        group.configure(share_record_lock_duration_ms=ms)
        assert member.fetch(add="a0")["acquisition_lock_timeout_ms"] == ms
        set_bounds(15_000, 60_000)
        assert member.fetch()["acquisition_lock_timeout_ms"] == clamped


def test_a_purge_opens_a_full_window_although_a_deleted_record_is_locked(group):
    start(group, share_partition_max_record_locks=100, share_record_lock_duration_ms=60_000)
    group.produce("a0", 100, 100, 5)
    slow = group.consumer("p")
    other = group.consumer("q")
    assert acquired(group, slow.await_records(add="a0")) == [(0, 99)]
    assert acquired(group, other.fetch(add="a0")) == []
    group.delete_records("a0", 200)
    assert acquired(group, other.await_records()) == [(200, 204)]
    assert group.share_offsets()["topics"][0]["partitions"][0]["start_offset"] == 0


def test_a_last_delivery_shares_its_response_with_no_other_partition(group):
    start(group, share_delivery_count_limit=3)
    for partition in ALL.split():
        group.produce(partition, 2)
    member = group.consumer("p")
    last_deliveries = 0
    while last_deliveries < 2 * PARTITIONS:
        results = by_partition(group, member.await_records(add=ALL)).values()
        counts = [span["delivery_count"] for result in results for span in result["acquired_records"]]
        assert counts == [3] or 3 not in counts
        last_deliveries += counts.count(3)
        member.acknowledge("; ".join(f"{name} {offset} release" for name, held in member.held.items() for offset in sorted(held)))


def test_a_quota_withholds_records_and_lets_acknowledgements_pass(group):
    def set_rate(rate):
        entry = {"entity": [{"entity_type": "client-id", "entity_name": None}], "ops": [{"key": "consumer_byte_rate", "value": rate}]}
        assert group.broker.do("AlterClientQuotas", entries=[entry])["entries"][0]["error_code"] == 0

    start(group, share_record_lock_duration_ms=15_000)
    group.produce("a0", 1000, 5)
    set_rate(40.0)
    member = group.consumer("p")
    response = member.await_records(add="a0")
    assert acquired(group, response) == [(0, 999)] and 0 < response["throttle_time_ms"] <= 250
    response = member.fetch(acks="a0 0-999 accept")
    assert by_partition(group, response)["a0"]["acknowledge_error_code"] == 0
    assert acquired(group, response) == acquired(group, member.fetch()) == []
    # A new connection does not escape the debt.
    assert acquired(group, group.consumer("q").fetch(add="a0", max_wait_ms=1000)) == []
    set_rate(1e9)
    assert acquired(group, member.await_records()) == [(1000, 1004)]
