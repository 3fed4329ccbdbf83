"""`millrace topic`, `group` and `cluster` against three brokers, checked with librdkafka."""

import json
import os
import pty
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

import raw_members
from cluster import free_port, running_cluster, wait_until
from millrace_command import SECONDS_MAX, error, output, program, result, run

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_SHARDS", "1")
        with running_cluster(controllers=1, brokers=3) as started:
            patch.setenv("MILLRACE_BOOTSTRAP", started.bootstrap)
            yield started


def lines(numbers):
    return "".join(f"{number}\n" for number in numbers).encode()


def records(topic, *options):
    return [json.loads(line) for line in output("topic", "consume", topic, "--until-end", "--json", *options).splitlines()]


def configs(topic):
    return {row["config"]: row["value"] for row in result("topic", "describe", topic)["configs"] if row["source"] == "topic"}


@contextmanager
def consuming(topic, *options, stdout=subprocess.PIPE):
    command = [program(), "topic", "consume", topic, *map(str, options)]
    with subprocess.Popen(command, stdout=stdout, stderr=subprocess.PIPE, bufsize=0) as consumer:
        try:
            yield consumer
        finally:
            consumer.kill()


def shares(group):
    """The number of partitions of each member."""
    done = run("group", "describe", group, "--json")
    return [member["partitions"] for member in json.loads(done.stdout)["members"]] if done.returncode == 0 else []


def test_a_topic_is_created_altered_and_deleted(cluster, topic):
    assert result("topic", "create", topic, "-p", 2, "-r", 2, "-c", "retention.ms=70000") == [{"topic": topic, "status": "created"}]
    assert {"topic": topic, "partitions": 2, "replicas": 2} in result("topic", "list")
    assert configs(topic) == {"retention.ms": "70000"}
    assert "TOPIC_ALREADY_EXISTS" in error("topic", "create", topic)
    assert result("topic", "create", topic, "--if-not-exists")[0]["status"] == "exists"

    output("topic", "alter", topic, "--partitions", 3, "--set", "write.caching=true", "--unset", "retention.ms")
    assert configs(topic) == {"write.caching": "true"}
    expected = AdminClient({"bootstrap.servers": cluster.bootstrap}).list_topics(topic, SECONDS_MAX).topics[topic].partitions
    described = result("topic", "describe", topic)["partitions"]
    assert [(row["leader"], row["replicas"]) for row in described] == [(expected[i].leader, expected[i].replicas) for i in range(3)]

    assert "cannot delete topic missing" in error("topic", "delete", "missing", topic)
    assert f"topic {topic} does not exist" in error("topic", "describe", topic)


def test_errors_name_their_cause(cluster, topic):
    output("topic", "create", topic, "-c", "max.message.bytes=1000")
    for arguments, cause in [
        (["topic", "create"], "<TOPIC>"),
        (["topic", "create", "other", "-c", "no.such=1"], "no.such"),
        (["topic", "create", "other", "-r", 4], "INVALID_REPLICATION_FACTOR"),
        (["topic", "alter", topic], "--partitions"),
        (["topic", "produce", "missing"], "topic missing does not exist"),
        (["topic", "produce", topic, "-p", 1], "has no partition 1"),
        (["topic", "produce", topic], "max.message.bytes"),
        (["topic", "consume", topic, "-p", 1], "has no partition 1"),
        (["group", "describe", "missing"], "group missing does not exist"),
        (["group", "delete", "missing"], "the group does not exist"),
        (["topic", "list", "-b", "host:port"], "expected HOST:PORT"),
        (["topic", "list", "-b", f"127.0.0.1:{free_port(0, 1)}"], "check --bootstrap"),
    ]:
        assert cause in error(*arguments, stdin=b"x" * 2000), arguments
    dead = [f"127.0.0.1:{free_port(0, 1)}", f"localhost:{free_port(0, 1)}"]
    said = error("topic", "list", "-b", ",".join(dead))
    assert all(address in said for address in dead)
    # Batches stay below the topic's limit, and a dead bootstrap address is skipped.
    bootstrap = f"127.0.0.1:{free_port(0, 1)}, PLAINTEXT://localhost:{cluster.port},"
    output("topic", "produce", topic, "-b", bootstrap, stdin=lines(range(200)))
    assert output("topic", "consume", topic, "-e") == lines(range(200))


def test_the_spellings_of_rpk_and_kcat_are_accepted(cluster, topic):
    output("topic", "create", topic, "--topic-config", "retention.ms=70000", "--brokers", cluster.bootstrap)
    output("topic", "alter-config", topic, "--delete", "retention.ms")
    assert topic.encode() in output("topic", "ls")
    assert result("cluster", "health").keys() == result("cluster", "status").keys()
    output("topic", "produce", topic, "-K", r"\t", "-H", "from:a:b", stdin=b"key\tvalue\r\n")
    [record] = records(topic, "--num", 1, "-o", "oldest")
    assert (record["key"], record["value"], record["headers"]) == ("key", "value", [{"key": "from", "value": "a:b"}])
    assert output("topic", "consume", topic, "-e", "-K", r"\t") == b"key\tvalue\n"


def test_a_waiting_consumer_reads_partitions_that_are_added(topic):
    output("topic", "create", topic)
    output("topic", "produce", topic, stdin=b"old\n")
    with consuming(topic, "-n", 2) as consumer:
        assert consumer.stdout.readline() == b"old\n"
        output("topic", "alter", topic, "--partitions", 2)
        output("topic", "produce", topic, "-p", 1, stdin=b"new\n")
        assert consumer.communicate(timeout=SECONDS_MAX) == (b"new\n", b"")


def test_keys_go_to_the_partitions_that_kafka_clients_choose(cluster, topic):
    output("topic", "create", topic, "-p", 7)
    keys = ["ü" * (number % 3) + "k" * (number % 9) + str(number) for number in range(100)]
    output("topic", "produce", topic, "-K", "::", stdin=lines(f"{key}::ours" for key in keys))
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "partitioner": "murmur2_random"})
    for key in keys:
        producer.produce(topic, "theirs", key)
    assert producer.flush(SECONDS_MAX) == 0
    found = records(topic)
    ours, theirs = ({it["key"]: it["partition"] for it in found if it["value"] == value} for value in ["ours", "theirs"])
    assert len(found) == 2 * len(keys)
    assert ours == theirs


def test_compressed_batches_are_exchanged_with_another_client(cluster, topic):
    output("topic", "create", topic)
    values = [b"%d" % number * 50 for number in range(20)]
    for codec in CODECS:
        output("topic", "produce", topic, "-z", codec, "-H", "from=cli", stdin=b"\n".join(values))
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "compression.type": codec})
        for value in values:
            producer.produce(topic, value)
        assert producer.flush(SECONDS_MAX) == 0
    expected = values * 2 * len(CODECS)
    assert output("topic", "consume", topic, "-e").splitlines() == expected
    # Both ends of the range are inside a compressed batch.
    assert output("topic", "consume", topic, "-o", 45, "-n", 3).splitlines() == expected[45:48]
    assert output("topic", "consume", topic, "-o", -2, "-e").splitlines() == expected[-2:]
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    read = consumer.consume(len(expected), SECONDS_MAX)
    consumer.close()
    assert [message.value() for message in read] == expected
    assert read[0].headers() == [("from", b"cli")]


def test_bytes_are_exact_in_a_pipe_and_escaped_for_people(topic):
    output("topic", "create", topic)
    output("topic", "produce", topic, stdin=b"\x1b[2J\n\xff\n")
    group = f"{topic}\x1b[2J\n\x9b"
    assert output("topic", "consume", topic, "-e", "-g", group) == b"\x1b[2J\n\xff\n"
    assert [it["value"] for it in records(topic)] == ["\x1b[2J", {"base64": "/w=="}]
    assert rb"\u001b[2J\n" in output("group", "list")
    assert group in [row["group"] for row in result("group", "list")]
    assert "\x9b" not in output("group", "list", "--json").decode()
    ours, theirs = pty.openpty()
    with open(ours, "rb", buffering=0) as screen, open(theirs, "wb") as terminal:
        subprocess.run([program(), "topic", "consume", topic, "-n", "1"], stdout=terminal, check=True, timeout=SECONDS_MAX)
        assert screen.readline().startswith(rb"\u001b[2J")


@pytest.mark.parametrize("command", ["topic list", "completions bash", "topic consume {}", "topic consume {} -o end"])
def test_a_closed_stdout_ends_a_command_quietly(topic, command):
    output("topic", "create", topic)
    output("topic", "produce", topic, stdin=b"one\n")
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed:
        done = subprocess.run([program(), *command.format(topic).split()], stdout=closed, stderr=subprocess.PIPE, timeout=SECONDS_MAX)
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_group_resumes_and_is_reset_and_deleted(topic):
    output("topic", "create", topic)
    output("topic", "produce", topic, stdin=lines(range(10)))
    assert output("topic", "consume", topic, "-g", topic, "-n", 4) == lines(range(4))
    assert result("group", "describe", topic)["total_lag"] == 6
    for target, new in [("--to-earliest", 0), ("--to-latest", 10), ("--to-offset=99", 10), ("--shift-by=-1", 3), ("--to-time=0", 0)]:
        assert result("group", "reset-offsets", topic, target) == [{"topic": topic, "partition": 0, "committed": 4, "new": new}]
    output("group", "reset-offsets", topic, "--topic", topic, "--to-offset", 7, "--execute")
    assert output("topic", "consume", topic, "-g", topic, "-e") == lines(range(7, 10))
    output("group", "delete", topic)
    assert topic not in [row["group"] for row in result("group", "list")]


def test_every_form_of_a_time_selects_the_same_record(cluster, topic, monkeypatch):
    monkeypatch.setenv("TZ", "JST-9")
    midnight = 1_704_067_200_000
    output("topic", "create", topic, "-c", "retention.ms=-1")
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    for timestamp in (midnight - 1, midnight, int(time.time() * 1000)):
        producer.produce(topic, b"", timestamp=timestamp)
    assert producer.flush(SECONDS_MAX) == 0
    forms = [midnight, "2024-01-01", "2024-01-01T00:00:00Z", "2023-12-31T19:00:00.000-0500", "2024-01-01 01:00+01:00", "2024-01-01T00:00Z"]
    for text, offset in (dict.fromkeys(forms, 1) | {"1h 30m": 2, "1970-01-01": 0}).items():
        reset = ["reset-offsets", topic, "--topic", topic, "--to-time", text]
        assert result("group", *reset)[0]["new"] == offset, text
        assert records(topic, "--start-time", text)[0]["offset"] == offset, text
        assert f"up to {offset} records" in error("topic", "trim", topic, "--before-time", text), text
    assert "is 2024-01-01T00:00:00Z" in error("topic", "trim", topic, "--before-time", "2024-01-01")
    assert "leaves them empty" in error("topic", "trim", topic, "--before-time", "0s")


def test_an_implausible_time_or_offset_is_refused_with_its_cause(cluster, topic):
    causes = {
        "Unix seconds; write 2024-01-01T00:00:00Z": [1_704_067_200, 1_704_067_200.5],
        "Unix microseconds": [1_704_067_200 * 10**6],
        "Unix nanoseconds": [1_704_067_200 * 10**9],
        "without separators; write 2024-01-01": [20240101, 2024010112, 202401011200, 20240101120000],
        "before 1990": [15, 2024, 170_406_720_000, "1704067200s", "1704067200000ms"],
        "after 2099": [17_040_672_000_000, 2**63 - 1],
        "negative": [-1, "-1h"],
        "zone is missing": ["2024-01-01T12:00:00", "2024-01-01 12:00"],
        "ambiguous": ["15M"],
        "check the year": ["24-01-01", "1960-01-01T00:00:00Z"],
        "not a valid date": ["2024-02-30"],
        "expected a date": ["", "+1h", "nan", "1e12", "é" * 9, 10**30],
        "in the future": ["2099-01-01", int(time.time() + 3600) * 1000],
    }
    for cause, texts in causes.items():
        for text in texts:
            assert cause in error("group", "reset-offsets", topic, "--to-time", text), text
        assert cause in error("topic", "trim", topic, "--before-time", texts[0])
        assert (cause in error("topic", "consume", topic, "--start-time", texts[0])) == (cause != "in the future")
    assert "cannot be negative" in error("group", "reset-offsets", topic, "--to-offset=-1")


def test_consumers_of_a_group_share_the_partitions_and_leave_on_ctrl_c(topic, tmp_path):
    def produce(numbers):
        output("topic", "produce", topic, "-K", ":", stdin=lines(f"{number}:{number}" for number in numbers))
        wait_until(lambda: result("group", "describe", topic)["total_lag"] == 0, "the commits")

    def interrupt(consumer, file):
        consumer.send_signal(signal.SIGINT)
        _, said = consumer.communicate(timeout=SECONDS_MAX)
        assert (consumer.returncode, said) == (0, b"")
        return [int(line) for line in Path(file.name).read_bytes().split()]

    output("topic", "create", topic, "-p", 4)
    # Files, because a record in a pipe is not committed before it is read.
    with (
        (tmp_path / "first").open("wb") as first_file,
        (tmp_path / "second").open("wb") as second_file,
        consuming(topic, "-g", topic, stdout=first_file) as first,
        consuming(topic, "-g", topic, stdout=second_file) as second,
    ):
        wait_until(lambda: shares(topic) == [2, 2], "both members")
        wait_until(lambda: all(row["lag"] == 0 for row in result("group", "describe", topic)["partitions"]), "the first commits")
        produce(range(100))
        of_first = interrupt(first, first_file)
        assert len(shares(topic)) == 1
        produce(range(100, 200))
        of_second = interrupt(second, second_file)
    assert 0 < len(of_first) < 100
    assert sorted(of_first + of_second) == list(range(200))
    assert result("group", "describe", topic)["state"] == "Empty"


def test_the_client_id_is_millrace(topic):
    output("topic", "create", topic)
    with consuming(topic, "-g", topic):
        wait_until(lambda: shares(topic), "the member")
        assert result("group", "describe", topic)["members"][0]["client_id"] == "millrace"


def test_a_removed_member_rejoins_and_does_not_repeat_its_records(cluster, topic):
    output("topic", "create", topic)
    # More than a pipe holds, so the consumer blocks before its first commit.
    produced = lines(range(40_000))
    output("topic", "produce", topic, stdin=produced)
    with consuming(topic, "-g", topic, "-e") as consumer:
        start = consumer.stdout.read(1)
        [member] = result("group", "describe", topic)["members"]
        # The same as a session timeout, without the wait.
        with raw_members.coordinator(cluster, topic) as connection:
            impostor = raw_members.Consumer(connection, topic)
            impostor.id = member["member"]
            assert impostor.beat(-1) == 0
        printed, said = consumer.communicate(timeout=SECONDS_MAX)
    assert (consumer.returncode, start + printed) == (0, produced)
    assert b"rejoining" in said
    assert result("group", "describe", topic)["total_lag"] == 0


def test_records_that_could_not_be_written_are_not_committed(topic):
    output("topic", "create", topic)
    output("topic", "produce", topic, stdin=lines(range(40_000)))
    with open("/dev/full", "wb") as full, consuming(topic, "-g", topic, stdout=full) as consumer:
        assert consumer.wait(SECONDS_MAX) == 1
    assert output("topic", "consume", topic, "-g", topic, "-n", 1) == b"0\n"


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_with_members_is_described_and_not_changed(cluster, topic, protocol):
    output("topic", "create", topic, "-p", 3)
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": topic, "group.protocol": protocol, "client.id": "reader"})
    try:
        consumer.subscribe([topic])
        wait_until(lambda: consumer.poll(0.1) or len(consumer.assignment()) == 3, "the assignment")
        group = result("group", "describe", topic)
        [member] = group["members"]
        assert (group["type"], member["client_id"], member["partitions"]) == (protocol, "reader", 3)
        assert [row["member"] for row in group["partitions"]] == [member["member"]] * 3
        assert "active members" in error("group", "reset-offsets", topic, "--topic", topic, "--to-latest", "--execute")
        assert "active members" in error("group", "delete", topic)
        assert "active members" in error("topic", "consume", topic, "-g", topic, "-p", 0)
    finally:
        consumer.close()


def test_a_long_input_is_stored_once_and_in_order_although_a_leader_is_killed(cluster, topic):
    output("topic", "create", topic, "-p", 6)
    values = [b"%06d" % number + bytes(200).replace(b"\0", b".") for number in range(40_000)]
    text = b"".join(b"%d\t%s\n" % (number % 50, value) for number, value in enumerate(values))
    command = [program(), "topic", "produce", topic, "-K", "\\t", "-b", cluster.all_brokers]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as producer:
        producer.stdin.write(text[: len(text) // 2])
        os.kill(cluster.pid("broker", 2), signal.SIGKILL)
        producer.communicate(text[len(text) // 2 :], SECONDS_MAX)
    cluster.start("broker", 2)
    assert producer.returncode == 0
    stored = output("topic", "consume", topic, "--until-end", "-f", "%k %s\\n").splitlines()
    by_key = sorted(stored, key=lambda line: int(line.split()[0]))
    assert by_key == [b"%d %s" % (key, value) for key in range(50) for value in values[key::50]]
    wait_until(lambda: run("cluster", "status").returncode == 0, "the killed broker to catch up")


def test_producer_and_consumer_follow_a_new_leader_and_status_reports_the_failure(cluster, topic):
    output("topic", "create", topic, "-p", 3)
    status = result("cluster", "status")
    assert [row["state"] for row in status["brokers"]] == ["active"] * 3
    assert [row["role"] for row in status["controllers"]] == ["leader"]
    partition = next(row["partition"] for row in result("topic", "describe", topic)["partitions"] if row["leader"] == 1)
    producer = subprocess.Popen([program(), "topic", "produce", topic, "-p", str(partition)], stdin=subprocess.PIPE, bufsize=0)
    consumer = subprocess.Popen([program(), "topic", "consume", topic, "-n", "2"], stdout=subprocess.PIPE, bufsize=0)
    try:
        producer.stdin.write(b"before\n")
        assert consumer.stdout.readline() == b"before\n"
        # It is also their only bootstrap address.
        cluster.kill("broker", 1)
        producer.communicate(b"after\n", SECONDS_MAX)
        assert consumer.communicate(timeout=SECONDS_MAX)[0] == b"after\n"
        assert (producer.returncode, consumer.returncode) == (0, 0)
    finally:
        producer.kill()
        consumer.kill()
    done = run("cluster", "status", "--json", "-b", f"127.0.0.1:{cluster.port + 1}")
    assert done.returncode == 1
    assert "broker 1 is fenced" in json.loads(done.stdout)["problems"]
    with_controllers = json.loads(run("cluster", "status", "--json", "--profile", cluster.data / "profile.toml").stdout)
    assert [it for it in with_controllers["problems"] if "fenced" in it] == ["broker 1 is fenced"]
    cluster.start("broker", 1)
