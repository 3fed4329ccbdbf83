"""What docs/operate/cluster.md describes, on three brokers: throttles, cordons, stopped brokers, reserved names, lag and escaping."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import millrace_command
from cluster import running_cluster, wait_until
from test_moves import metric, operate
from wire import batch

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import broker as conformance  # noqa: E402

TOPIC, BROKER = 2, 4
SET, DELETE, APPEND, SUBTRACT = range(4)
LATEST, EARLIEST, MAX_TIMESTAMP = -1, -2, -3
UNKNOWN_TOPIC, LEADER_NOT_AVAILABLE, NOT_LEADER, INVALID_TOPIC = 3, 5, 6, 17
INVALID_REPLICATION_FACTOR, INVALID_REPLICA_ASSIGNMENT, INVALID_CONFIG, INVALID_REQUEST = 38, 39, 40, 42
OUT_OF_ORDER_SEQUENCE, OFFSET_NOT_AVAILABLE = 45, 78
UNDER_REPLICATED = "kafka_server_replicamanager_underreplicatedpartitions"
THROTTLED = "leader.replication.throttled.replicas"
CORDONED = "cordoned.log.dirs"


@pytest.fixture(scope="module")
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        # At this level the logs name groups and clients.
        patch.setenv("MILLRACE_LOG", "info,dataplane=debug,controlplane=debug,openraft=error")
        with running_cluster(controllers=1, brokers=3) as started:
            yield started


@pytest.fixture(autouse=True)
def without_topics(cluster):
    """A broker can be drained only if no topic needs all three."""
    yield
    names = [topic["name"] for topic in ask(cluster, "Metadata", 12, topics=None)["topics"]]
    ask(cluster, "DeleteTopics", 5, topic_names=names, timeout_ms=10_000)


def ask(cluster, api, version, broker=1, **fields):
    with contextlib.closing(conformance.Connection("127.0.0.1", cluster.port + broker - 1)) as connection:
        return connection.exchange(api, version, fields)


def create(cluster, name, assignment=(), partitions=-1, factor=-1):
    assignments = [{"partition_index": number, "broker_ids": ids} for number, ids in enumerate(assignment)]
    topic = {"name": name, "num_partitions": partitions, "replication_factor": factor, "assignments": assignments}
    return ask(cluster, "CreateTopics", 7, topics=[topic], timeout_ms=10_000)["topics"][0]["error_code"]


def describe(cluster, name, auto_create=False):
    return ask(cluster, "Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=auto_create)["topics"][0]


def alter(cluster, kind, name, key, value, operation=SET):
    resource = {"resource_type": kind, "resource_name": name, "configs": [{"name": key, "config_operation": operation, "value": value}]}
    broker = int(name or 1) if kind == BROKER else 1
    return ask(cluster, "IncrementalAlterConfigs", 1, broker, resources=[resource])["responses"][0]["error_code"]


def produce(cluster, name, records, acks=-1, partition=0, broker=1):
    topics = [{"name": name, "partition_data": [{"index": partition, "records": records}]}]
    response = ask(cluster, "Produce", 9, broker, acks=acks, timeout_ms=10_000, topic_data=topics)
    return response["responses"][0]["partition_responses"][0]["error_code"]


def list_offset(cluster, name, timestamp, version=7, partition=0):
    topics = [{"name": name, "partitions": [{"partition_index": partition, "timestamp": timestamp}]}]
    found = ask(cluster, "ListOffsets", version, replica_id=-1, topics=topics)["topics"][0]["partitions"][0]
    return found["error_code"], found["offset"]


def reassign(cluster, name, replicas):
    topics = [{"name": name, "partitions": [{"partition_index": 0, "replicas": replicas}]}]
    return ask(cluster, "AlterPartitionReassignments", 0, timeout_ms=10_000, topics=topics)["responses"][0]["partitions"][0]["error_code"]


def delete_records(cluster, name, offsets, timeout_ms):
    partitions = [{"partition_index": number, "offset": offset} for number, offset in enumerate(offsets)]
    response = ask(cluster, "DeleteRecords", 2, topics=[{"name": name, "partitions": partitions}], timeout_ms=timeout_ms)
    return [(one["error_code"], one["low_watermark"]) for one in response["topics"][0]["partitions"]]


def ask_coordinator(cluster, group, api, version, **fields):
    broker = ask(cluster, "FindCoordinator", 4, coordinator_keys=[group])["coordinators"][0]["node_id"]
    return ask(cluster, api, version, max(broker, 1), group_id=group, **fields)


def commit(cluster, group, name, offsets):
    partitions = [{"partition_index": number, "committed_offset": offset} for number, offset in enumerate(offsets)]

    def is_committed():
        response = ask_coordinator(cluster, group, "OffsetCommit", 8, topics=[{"name": name, "partitions": partitions}])
        return not any(one["error_code"] for one in response["topics"][0]["partitions"])

    wait_until(is_committed, "the commit")


def sequenced(sequence, producer=7):
    return batch([b"value"], producer_id=producer, producer_epoch=0, base_sequence=sequence)


def final_error(cluster, name, records):
    """Retries as a producer does. The attempts end well before the ten seconds for which a partition remembers an interruption."""
    for _ in range(12):
        if (error := produce(cluster, name, records)) != NOT_LEADER:
            break
        time.sleep(0.1)
    return error


@contextlib.contextmanager
def stopped(cluster, broker, by=signal.SIGKILL):
    os.kill(cluster.pid("broker", broker), by)
    try:
        wait_until(lambda: not cluster.is_running("broker", broker), "the broker to exit")
        wait_until(lambda: len(ask(cluster, "Metadata", 12, topics=[])["brokers"]) == 2, "the broker to be fenced")
        yield
    finally:
        cluster.start("broker", broker)


def test_a_throttle_may_name_thousands_of_replicas(cluster, topic):
    assert create(cluster, topic, [[1]]) == 0
    replicas = ",".join(f"{partition}:{broker}" for partition in range(1500) for broker in (1, 2, 3))
    assert alter(cluster, TOPIC, topic, THROTTLED, replicas) == 0
    assert alter(cluster, TOPIC, topic, THROTTLED, replicas.replace(":", ":1"), APPEND) == INVALID_CONFIG
    assert alter(cluster, TOPIC, topic, THROTTLED, f"{replicas},{replicas}") == INVALID_CONFIG
    assert alter(cluster, TOPIC, topic, THROTTLED, replicas, SUBTRACT) == 0
    assert alter(cluster, TOPIC, topic, THROTTLED, "0:1,") == 0


def test_a_replica_that_is_being_added_is_not_under_replicated(cluster, topic):
    assert create(cluster, topic, [[1, 2], [1, 3]]) == 0
    # Otherwise the second partition would wait for broker 3 after the restart.
    assert alter(cluster, TOPIC, topic, "min.insync.replicas", "1") == 0
    with stopped(cluster, 3):
        assert reassign(cluster, topic, [1, 2, 3]) == 0
        # The new process has not seen the reassignment begin.
        cluster.restart("broker", 1)
        wait_until(lambda: len(describe(cluster, topic)["partitions"][0]["isr_nodes"]) == 2, "the ISR to recover")
        elect_broker_1(cluster, topic)
        wait_until(lambda: metric(cluster, 1, "kafka_server_replicamanager_leadercount") == 2, "current metrics")
        wait_until(lambda: metric(cluster, 1, UNDER_REPLICATED) == 1, "only the second partition to count", seconds=20)
        warnings = " ".join(json.loads(run_operator(cluster, "status", "--json").stdout)["warnings"])
        assert f"{topic}-0" not in warnings


def elect_broker_1(cluster, topic):
    def is_led():
        ask(cluster, "ElectLeaders", 2, election_type=0, topic_partitions=None, timeout_ms=10_000)
        return all(one["leader_id"] == 1 for one in describe(cluster, topic)["partitions"])

    wait_until(is_led, "broker 1 to lead")


def operator_command(cluster, *arguments):
    connect = ["--controllers", f"127.0.0.1:{cluster.port + 3000}", "--secret-file", cluster.data / "secret"]
    return cluster.operator_command(*arguments, *connect)


def run_operator(cluster, *arguments):
    return subprocess.run(operator_command(cluster, *arguments), capture_output=True, timeout=60)


def test_reassign_waits_for_a_replica_that_is_behind_and_names_it(cluster, topic):
    assert create(cluster, topic, [[1, 3]]) == 0
    command = ["reassign", topic, "--brokers", "1,3"]
    with stopped(cluster, 3):
        assert f"{topic}-0 (broker 3, offline)" in operate(cluster, *command, "--wait-seconds", 1, succeeds=False)
        waiting = subprocess.Popen(operator_command(cluster, *command), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        assert b"using cluster" in waiting.stderr.readline()
        assert b"waiting for 1 replicas" in waiting.stderr.readline()
    waiting.communicate(timeout=60)
    assert waiting.returncode == 0


def test_reassign_counts_a_partition_that_is_already_moving_once(cluster, topic):
    assert create(cluster, topic, [[1]]) == 0
    with stopped(cluster, 3):
        assert reassign(cluster, topic, [3]) == 0
        done = run_operator(cluster, "reassign", topic, "--brokers", "1")
    assert done.returncode == 0 and done.stderr.splitlines()[1].startswith(b"0 of 1 partitions moved"), done


def test_the_topic_list_does_not_count_a_replica_that_a_move_adds(cluster, topic):
    assert create(cluster, topic, [[1]]) == 0
    with stopped(cluster, 3):
        assert reassign(cluster, topic, [3]) == 0

        def is_moving():
            return len(ask(cluster, "Metadata", 12, topics=[{"name": topic}])["topics"][0]["partitions"][0]["replica_nodes"]) == 2

        wait_until(is_moving, "the move")
        listed = millrace_command.result("topic", "list", "--bootstrap", f"127.0.0.1:{cluster.port}")
    assert {"topic": topic, "partitions": 1, "replicas": 1} in listed


def test_reassign_gives_an_added_broker_its_share(cluster, topic):
    assert create(cluster, topic, [[1, 2]] * 6) == 0
    operate(cluster, "reassign", topic, "--brokers", "1,2,3")

    def counts():
        placed = [one["replica_nodes"] for one in describe(cluster, topic)["partitions"]]
        return [(sum(broker in one for one in placed), sum(one[0] == broker for one in placed)) for broker in (1, 2, 3)]

    wait_until(lambda: counts() == [(4, 2)] * 3, "four replicas and two preferred leaders on each broker")


def test_reassign_keeps_the_cordon_of_a_broker_that_it_empties(cluster, topic):
    assert create(cluster, topic, [[1, 2, 3]] * 6) == 0
    operate(cluster, "brokers", "cordon", 3)
    try:
        done = run_operator(cluster, "reassign", topic, "--brokers", "1,2,3", "--replicas", "2", "--json")
        assert done.returncode == 0 and b"broker 3 is cordoned" in done.stderr, done
        assert create(cluster, f"{topic}-manual", [[3]]) == INVALID_REPLICA_ASSIGNMENT
    finally:
        operate(cluster, "brokers", "uncordon", 3)


def test_a_cordoned_broker_gets_no_new_replicas(cluster, topic):
    def log_directory():
        return ask(cluster, "DescribeLogDirs", 5, 3, topics=[])["results"][0]

    assert alter(cluster, BROKER, "", CORDONED, "*") == INVALID_REQUEST
    assert alter(cluster, BROKER, "3", CORDONED, "/another/directory") == INVALID_REQUEST
    assert alter(cluster, BROKER, "3", CORDONED, log_directory()["log_dir"]) == 0
    try:
        wait_until(lambda: log_directory()["is_cordoned"], "the broker to show it")
        assert create(cluster, topic, partitions=6, factor=2) == 0
        assert all(3 not in one["replica_nodes"] for one in describe(cluster, topic)["partitions"])
        assert create(cluster, f"{topic}-manual", [[3]]) == reassign(cluster, topic, [1, 3]) == INVALID_REPLICA_ASSIGNMENT
    finally:
        assert alter(cluster, BROKER, "3", CORDONED, None, DELETE) == 0
    assert reassign(cluster, topic, [1, 3]) == 0


def test_a_drained_broker_stays_empty_until_it_is_uncordoned(cluster, topic):
    assert create(cluster, topic, [[3]]) == 0
    cluster.ignore_disk_use()
    operate(cluster, "brokers", "drain", 3)
    assert create(cluster, f"{topic}-all", partitions=1, factor=3) == INVALID_REPLICATION_FACTOR
    assert [one["cordoned"] for one in json.loads(operate(cluster, "brokers", "--json"))] == [False, False, True]
    operate(cluster, "brokers", "uncordon", 3)
    assert create(cluster, f"{topic}-all", partitions=1, factor=3) == 0
    operate(cluster, "brokers", "cordon", 3)
    assert "is cordoned" in operate(cluster, "reassign", topic, "--brokers", 3, succeeds=False)
    operate(cluster, "brokers", "uncordon", 3)


def test_added_partitions_have_the_replication_factor_of_the_topic(cluster, topic):
    assert create(cluster, topic, [[1, 2]]) == 0
    topics = [{"name": topic, "count": 2, "assignments": [{"broker_ids": [1]}]}]
    assert ask(cluster, "CreatePartitions", 3, topics=topics, timeout_ms=10_000)["results"][0]["error_code"] == INVALID_REPLICA_ASSIGNMENT


def test_a_topic_with_three_replicas_is_created_while_a_broker_is_stopped(cluster, topic):
    with stopped(cluster, 3, signal.SIGTERM):
        assert create(cluster, topic, partitions=1, factor=3) == 0
    wait_until(lambda: len(describe(cluster, topic)["partitions"][0]["isr_nodes"]) == 3, "the third replica to join")


@pytest.mark.parametrize("name", ["__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"])
def test_the_names_of_internal_topics_are_reserved(cluster, name):
    assert describe(cluster, name, auto_create=True)["error_code"] == INVALID_TOPIC
    assert create(cluster, name, [[1]]) == INVALID_REQUEST
    assert describe(cluster, name)["error_code"] == UNKNOWN_TOPIC


def test_a_new_leader_lists_no_offset_before_its_high_watermark_is_current(cluster, topic):
    assert create(cluster, topic, [[1, 3]]) == 0
    assert produce(cluster, topic, batch([b"committed"])) == 0
    with stopped(cluster, 3):
        since = time.time_ns() // 1_000_000
        assert produce(cluster, topic, batch([b"uncommitted"]), acks=1) == 0
        # It is elected again without broker 3 only if its process keeps running.
        os.kill(cluster.pid("broker", 1), signal.SIGSTOP)
        try:
            wait_until(lambda: len(ask(cluster, "Metadata", 12, broker=2, topics=[])["brokers"]) == 1, "broker 1 to be fenced")
        finally:
            os.kill(cluster.pid("broker", 1), signal.SIGCONT)
        wait_until(lambda: list_offset(cluster, topic, LATEST)[0] == OFFSET_NOT_AVAILABLE, "the new leader")
        for timestamp in (LATEST, since):
            errors = [list_offset(cluster, topic, timestamp, version)[0] for version in (1, 4, 5)]
            assert errors == [LEADER_NOT_AVAILABLE, LEADER_NOT_AVAILABLE, OFFSET_NOT_AVAILABLE]
        assert list_offset(cluster, topic, MAX_TIMESTAMP)[0] == OFFSET_NOT_AVAILABLE
        assert list_offset(cluster, topic, EARLIEST) == (0, 0)


@pytest.mark.parametrize("replicas, by_time", [([1], False), ([1], True), ([1, 2], False)])
def test_a_record_is_found_right_after_it_was_acknowledged(cluster, topic, replicas, by_time):
    assert create(cluster, topic, [replicas]) == 0
    start = time.time_ns() // 1_000_000
    # Both requests are sent at once, so that the second arrives before the record is flushed.
    with contextlib.closing(conformance.Connection("127.0.0.1", cluster.port)) as connection:
        for offset in range(20):
            timestamp = start + offset
            data = [{"index": 0, "records": batch([b"value"], base_timestamp=timestamp, max_timestamp=timestamp)}]
            query = [{"partition_index": 0, "timestamp": timestamp if by_time else MAX_TIMESTAMP}]
            sent = connection.send("Produce", 9, {"acks": 1, "timeout_ms": 10_000, "topic_data": [{"name": topic, "partition_data": data}]})
            asked = connection.send("ListOffsets", 7, {"replica_id": -1, "topics": [{"name": topic, "partitions": query}]})
            connection.answer("Produce", 9, sent)
            assert connection.answer("ListOffsets", 7, asked)["topics"][0]["partitions"][0]["offset"] == offset


def test_the_timeout_of_delete_records_applies_only_to_followers(cluster, topic):
    assert create(cluster, topic, [[1]] * 4) == 0
    for partition in range(4):
        assert produce(cluster, topic, batch([b"value"] * 5), partition=partition) == 0
    assert delete_records(cluster, topic, [1, 2, 3, 4], timeout_ms=0) == [(0, 1), (0, 2), (0, 3), (0, 4)]


def test_an_idempotent_producer_goes_on_after_its_topic_was_recreated(cluster, topic):
    assert create(cluster, topic, [[1]]) == 0
    assert produce(cluster, topic, sequenced(0)) == 0
    ask(cluster, "DeleteTopics", 5, topic_names=[topic], timeout_ms=10_000)
    assert produce(cluster, topic, sequenced(1)) == UNKNOWN_TOPIC
    assert create(cluster, topic, [[1]]) == 0
    assert produce(cluster, topic, sequenced(2)) == NOT_LEADER, "it must not overtake the rejected batch"
    assert [final_error(cluster, topic, sequenced(sequence)) for sequence in (1, 2)] == [0, 0]


def test_a_sequence_gap_gets_its_error_soon_after_a_restart(cluster, topic):
    assert create(cluster, topic, [[1]]) == 0
    assert [produce(cluster, topic, sequenced(0, producer)) for producer in (1, 2)] == [0, 0]
    cluster.restart("broker", 1)
    wait_until(lambda: produce(cluster, topic, sequenced(1, producer=1)) == 0, "the broker to lead")
    assert produce(cluster, topic, sequenced(5, producer=1)) == OUT_OF_ORDER_SEQUENCE
    assert final_error(cluster, topic, sequenced(5, producer=2)) == OUT_OF_ORDER_SEQUENCE


def test_lag_counts_neither_deleted_records_nor_negative_offsets(cluster, topic):
    assert create(cluster, topic, [[1], [1]]) == 0
    for partition in range(2):
        assert produce(cluster, topic, batch([b"value"] * 10), partition=partition) == 0
    commit(cluster, topic, topic, [2, -1])
    assert delete_records(cluster, topic, [7], timeout_ms=10_000) == [(0, 7)]
    rows = millrace_command.result("group", "describe", topic, "--bootstrap", cluster.bootstrap)["partitions"]
    assert [(row["committed"], row["lag"]) for row in rows] == [(2, 3)], "a negative offset is no position"
    line = f'kafka_consumergroup_lag_sum{{consumergroup="{topic}",topic="{topic}"}} 3\n'
    wait_until(lambda: line in cluster.http("controller", 1, "/metrics"), "the lag metric", seconds=20)


def test_the_lag_of_an_offline_partition_is_unknown(cluster, topic):
    assert create(cluster, topic, [[1], [3]]) == 0
    commit(cluster, topic, topic, [0, 0])
    labels = f'consumergroup="{topic}",'

    def exported():
        lines = cluster.http("controller", 1, "/metrics").splitlines()
        return [line.split("{")[0] for line in lines if line.startswith("kafka_consumergroup_lag") and labels in line]

    wait_until(lambda: len(exported()) == 3, "the lag of both partitions and its sum")
    with stopped(cluster, 3):
        assert exported() == ["kafka_consumergroup_lag"]
        described = millrace_command.result("group", "describe", topic, "--bootstrap", cluster.bootstrap)
        assert (described["total_lag"], [row["lag"] for row in described["partitions"]]) == (None, [0, None])


def test_text_from_clients_is_escaped_in_commands_and_logs(cluster, topic):
    text = "name\x1b[2J\x9b\u202e\r\nforged"
    assert create(cluster, topic, [[1]]) == 0
    assert alter(cluster, TOPIC, topic, "retention.ms", "\x1b\r\n5000000") == 0
    commit(cluster, text, topic, [0])
    join = {"member_id": text, "member_epoch": 0, "rebalance_timeout_ms": 60_000, "subscribed_topic_names": [topic], "topic_partitions": []}
    wait_until(lambda: ask_coordinator(cluster, text, "ConsumerGroupHeartbeat", 1, **join)["error_code"] == 0, "the member to join")
    at = ["--bootstrap", cluster.bootstrap]
    forms = [[], ["--json"]]
    commands = [["list"], ["describe", text], ["delete", text]]
    runs = [millrace_command.run("group", *command, *at, *form) for command in commands for form in forms]
    runs += [run_operator(cluster, "replicas", *name, *form) for name in ([], [topic]) for form in forms]
    outputs = [done.stdout + done.stderr for done in runs]
    assert all(outputs)
    logs = [path.read_bytes() for path in (cluster.data / "logs").glob("*.log")]
    for output in outputs + logs:
        assert not [part for part in ("\x1b", "\x9b", "\u202e", "\r", "\nforged", "\n5000000") if part.encode() in output]
    assert text in [row["group"] for row in json.loads(runs[1].stdout)]
