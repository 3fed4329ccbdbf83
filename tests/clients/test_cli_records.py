"""The formats, bounds, subscriptions and share groups of `millrace topic consume`, and the inputs of `topic produce`."""

import json
import os
import pty
import signal
import subprocess

import pytest
from confluent_kafka import Producer

from cluster import running_cluster, wait_until
from millrace_command import SECONDS_MAX, error, output, program, result, run
from skips import needs
from test_cli import consuming, lines, records, shares

TIME = 1_700_000_000_000
SAMPLES = [
    {"key": b"k", "value": b"two\nlines", "headers": [("a", b"1"), ("a", None), ("b", b"\xff")], "partition": 0, "timestamp": TIME + 5},
    {"key": b"k", "value": None, "partition": 0, "timestamp": TIME},
    {"key": None, "value": b"", "partition": 0, "timestamp": TIME + 9},
    {"key": b"", "value": b"\xfe\x00\x1b[2J", "partition": 1, "timestamp": TIME},
]


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_SHARDS", "1")
        with running_cluster(controllers=1, brokers=3) as started:
            patch.setenv("MILLRACE_BOOTSTRAP", started.bootstrap)
            yield started


def create(topic, partitions=1):
    output("topic", "create", topic, "-p", partitions, "-c", "retention.ms=-1")


def produce(cluster, topic, messages):
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    for message in messages:
        producer.produce(topic, **message)
    assert producer.flush(SECONDS_MAX) == 0


@pytest.fixture(scope="module")
def samples(cluster):
    create("samples", 2)
    produce(cluster, "samples", SAMPLES)
    return "samples"


@pytest.mark.parametrize("codec", ["gzip", "snappy"])
def test_records_that_grow_when_compressed_stay_within_the_limit_of_the_topic(topic, codec):
    output("topic", "create", topic, "-c", "max.message.bytes=100000")
    text = b"".join(os.urandom(9_980).replace(b"\n", b".") + b"\n" for _ in range(40))
    output("topic", "produce", topic, "--binary", "-z", codec, stdin=text)
    assert output("topic", "consume", topic, "--until-end") == text


def queue(topic, partitions=1):
    """Creates a topic, and configures a share group of the same name to read all of it."""
    create(topic, partitions)
    output("group", "config", topic, "--set", "share.auto.offset.reset=earliest")


@needs("kcat")
@pytest.mark.parametrize(
    "flags", [["-f", r"%t [%p] %o %T\t%K:%k %S:%s 100%%\x21\n"], ["-Z", "-f", r"%k|%s\n"], ["-Z", "-K", ":", "-D", ";;"]]
)
def test_text_is_printed_as_by_kcat(cluster, samples, flags):
    # With -Z, kcat also prints an empty value as NULL, so only the first two records can be compared.
    count = 2 if "-Z" in flags else 3
    kcat = ["kcat", "-C", "-q", "-b", cluster.bootstrap, "-t", samples, "-p", "0", "-c", str(count), *flags]
    expected = subprocess.run(kcat, capture_output=True, check=True, timeout=SECONDS_MAX).stdout
    assert output("topic", "consume", samples, "-p", 0, "-n", count, *flags) == expected


def test_rpk_tokens_headers_and_nulls_are_printed(samples):
    def printed(*flags):
        return output("topic", "consume", samples, "-e", "-p", 0, *flags)

    assert printed("-n", 1, "-f", "%d %V %v{hex} %k{base64} %{%H%} %h") == b"%d 9 74776f0a6c696e6573 aw== {3} a=1,a=NULL,b=\xff" % (
        TIME + 5
    )
    assert printed("-o", 1) == b"\n\n"
    assert printed("-o", 1, "-Z", "-K", "=") == b"k=NULL\nNULL=\n"
    assert printed("-f", "json") == printed("--json")


def test_a_terminal_gets_the_format_as_typed_and_the_record_escaped(samples):
    reader, terminal = pty.openpty()
    with consuming(samples, "-e", "-p", 1, "-f", r"\x1b[1m%v\t", stdout=terminal) as consumer:
        assert consumer.wait(SECONDS_MAX) == 0
    os.close(terminal)
    assert os.read(reader, 1000).decode() == "\x1b[1m\ufffd\\u0000\\u001b[2J\t"
    os.close(reader)


def test_bad_flags_are_explained(samples):
    for flags, cause in [
        (["-f", "%z"], "%z is not a token"),
        (["-f", "%v%"], "write %%"),
        (["-f", "%d{go[2006]}"], "takes no modifier"),
        (["-f", "%v{unpack[i]}"], "{hex} and {base64}"),
        (["-f", r"%v\q"], "the escapes are"),
        (["-f", r"%v\x4"], "two hex digits"),
        (["-f", "yaml"], "text with a token"),
        (["-f", "%v", "--json"], "cannot be used with"),
        (["-D", ""], "the delimiter is empty"),
        (["missing"], "topic missing does not exist"),
        (["-r", "sample"], "no topic matches `sample`"),
        (["-r", "("], "invalid pattern"),
        (["-o", 3, "--end-offset", 2], "is before --offset"),
        (["-o", "1:2"], "--end-offset"),
        (["--start-time", "1m", "--end-time", "2m"], "is before --start-time"),
        (["--end-time", "2999-01-01"], "in the future"),
        (["--share-group", "a", "-o", 1], "cannot be used with"),
    ]:
        assert cause in error("topic", "consume", samples, "-e", *flags), flags


def test_json_lines_round_trip(samples, topic):
    def content(name, *fields):
        return sorted(json.dumps([it[field] for field in ("key", "value", "headers", *fields)]) for it in records(name))

    exported = output("topic", "consume", samples, "-e", "--json")
    create(topic, 2)
    output("topic", "produce", topic, "-f", "json", "--keep", "partition,timestamp", stdin=exported)
    assert content(topic, "partition", "offset", "timestamp") == content(samples, "partition", "offset", "timestamp")
    create(f"{topic}-one")
    output("topic", "produce", f"{topic}-one", "-f", "json", stdin=exported + b"\n")
    assert content(f"{topic}-one") == content(samples) and len(content(samples)) == len(SAMPLES)
    assert min(it["timestamp"] for it in records(f"{topic}-one")) > TIME + 9


def test_json_input_stops_at_a_bad_line(topic):
    create(topic)
    cases = [
        ('{"payload": "x"}', "`payload` is not one of"),
        ('{"key": "x"}', "write null for a tombstone"),
        ('{"value": {"a": 1}}', "expected null, a string"),
        ('{"value": {"base64": "!"}}', "invalid base64"),
        ('{"value": "x", "headers": {"a": "b"}}', "must be a list"),
        ('{"value": "x", "partition": 1}', "has no partition 1"),
        ('{"value": "x"}', "`partition` must be"),
        ("{", "invalid JSON"),
    ]
    good = '{"value": "good", "partition": 0}'
    for line, cause in cases:
        said = error("topic", "produce", topic, "-f", "json", "--keep", "partition", stdin=f"{good}\n{line}\n{good}\n".encode())
        assert cause in said and "so far: 1): line 2" in said, said
    assert output("topic", "consume", topic, "-e") == b"good\n" * len(cases)
    assert "--keep needs" in error("topic", "produce", topic, "--keep", "timestamp")


def test_a_delimiter_permits_newlines(topic):
    create(topic)
    output("topic", "produce", topic, "-D", "--", "-K", ":", stdin=b"a:1\n-2----b:3-")
    output("topic", "produce", topic, "-D", r"\0", stdin=b"x\n\0")
    assert [(it["key"], it["value"]) for it in records(topic)] == [("a", "1\n-2"), (None, ""), ("b", "3-"), (None, "x\n")]


def test_a_record_is_sent_while_the_next_delimiter_is_incomplete(topic):
    create(topic)
    with subprocess.Popen([program(), "topic", "produce", topic, "-D", ";;"], stdin=subprocess.PIPE, bufsize=0) as producer:
        producer.stdin.write(b"a;;b;")
        assert output("topic", "consume", topic, "-n", 1) == b"a\n"
        producer.communicate(b";c", SECONDS_MAX)
    assert output("topic", "consume", topic, "-e") == b"a\nb\nc\n"


def test_consuming_stops_before_an_offset_or_a_time(cluster, topic):
    create(topic)
    produce(cluster, topic, [{"value": str(number), "timestamp": TIME + number} for number in range(6)])
    assert output("topic", "consume", topic, "-o", 1, "--end-offset", 3) == lines([1, 2])
    assert output("topic", "consume", topic, "--start-time", TIME + 2, "--end-time", TIME + 4) == lines([2, 3])
    assert output("topic", "consume", topic, "--end-time", "1s") == lines(range(6))
    assert output("topic", "consume", topic, "--end-offset", 99, "-e") == lines(range(6))
    assert output("topic", "consume", topic, "--end-offset", 2, "-g", topic) == lines([0, 1])
    assert result("group", "describe", topic)["partitions"][0]["committed"] == 2
    with consuming(topic, "-o", 5, "--end-offset", 7) as consumer:
        assert consumer.stdout.readline() == b"5\n"
        output("topic", "produce", topic, stdin=lines([6, 7]))
        assert (consumer.communicate(timeout=SECONDS_MAX)[0], consumer.returncode) == (b"6\n", 0)


def test_transaction_markers_do_not_count_as_records_of_a_time(cluster, topic):
    create(topic)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic})
    producer.init_transactions(SECONDS_MAX)
    for number in range(5):
        producer.begin_transaction()
        producer.produce(topic, str(number), timestamp=TIME + number)
        producer.commit_transaction(SECONDS_MAX)
    assert output("topic", "consume", topic, "--start-time", TIME + 2, "--end-time", TIME + 4) == lines([2, 3])
    assert output("topic", "consume", topic, "--start-time", TIME + 5, "-e") == b""


@pytest.mark.parametrize("flag", [None, "--group", "--share-group"])
def test_a_recreated_topic_ends_a_named_consumer_and_restarts_a_pattern(topic, flag):
    queue(topic)
    output("topic", "produce", topic, stdin=b"old\n")
    with consuming(topic) as named, consuming(topic, "--regex", *([flag, topic] if flag else [])) as matching:
        assert (named.stdout.readline(), matching.stdout.readline()) == (b"old\n", b"old\n")
        if flag:
            # The total lag is 0 before the first commit too, and a late commit would reach the new topic.
            wait_until(lambda: [it["lag"] for it in result("group", "describe", topic)["partitions"]] == [0], "the commit")
        for consumer in (named, matching):
            consumer.send_signal(signal.SIGSTOP)
        output("topic", "delete", topic)
        create(topic)
        output("topic", "produce", topic, stdin=b"first\nsecond\n")
        for consumer in (named, matching):
            consumer.send_signal(signal.SIGCONT)
        assert b"created again" in named.communicate(timeout=SECONDS_MAX)[1] and named.returncode == 1
        assert b"first\n" in iter(matching.stdout.readline, b"")


def test_several_topics_are_read_and_committed(topic):
    names = [f"{topic}-{letter}" for letter in "ab"]
    for name in [*names, f"{topic}-ab"]:
        create(name, 2)
        output("topic", "produce", name, "-p", 1, stdin=b"x\n")
    assert sorted(it["topic"] for it in records(*names, names[0])) == names
    assert sorted(it["topic"] for it in records(f"{topic}-.", "--regex")) == names
    assert sorted(it["topic"] for it in records(*names, "-g", topic)) == names
    assert [it["topic"] for it in records(f"{topic}-.*", "--regex", "-g", topic)] == [f"{topic}-ab"]


@pytest.mark.parametrize("flag", [None, "--group", "--share-group"])
def test_a_pattern_follows_created_and_deleted_topics(topic, flag):
    queue(topic)
    output("topic", "produce", topic, stdin=b"old\n")
    with consuming(f"{topic}.*", "--regex", "-n", 2, *([flag, topic] if flag else [])) as consumer:
        assert consumer.stdout.readline() == b"old\n"
        if flag:
            wait_until(lambda: result("group", "describe", topic)["total_lag"] == 0, "the commit")
        output("topic", "delete", topic)
        create(f"{topic}-new")
        output("topic", "produce", f"{topic}-new", stdin=b"new\n")
        printed, said = consumer.communicate(timeout=SECONDS_MAX)
    assert (printed, consumer.returncode) == (b"new\n", 0), said


def test_a_share_consumer_takes_only_what_it_prints(topic):
    queue(topic)
    output("topic", "produce", topic, "-z", "zstd", stdin=lines(range(1200)))
    assert output("topic", "consume", topic, "--share-group", topic, "-n", 3) == lines(range(3))
    group = result("group", "describe", topic)
    assert (group["type"], group["members"], group["partitions"][0]["start"]) == ("share", [], 3)
    rest = records(topic, "--share-group", topic)
    assert [(it["value"], it["delivery_count"]) for it in rest] == [(str(number), 1) for number in range(3, 1200)]
    assert records(topic, "--share-group", topic) == []


def test_a_share_consumer_releases_what_it_cannot_write(topic):
    queue(topic)
    output("topic", "produce", topic, stdin=lines(range(5)))
    with open("/dev/full", "wb") as full, consuming(topic, "--share-group", topic, stdout=full) as consumer:
        assert consumer.wait(SECONDS_MAX) == 1
    assert shares(topic) == []
    again = records(topic, "--share-group", topic)
    assert [(it["value"], it["delivery_count"]) for it in again] == [(str(number), 2) for number in range(5)]


def test_a_share_consumer_skips_markers_and_aborted_records(cluster, topic):
    queue(topic)
    output("group", "config", topic, "--set", "share.isolation.level=read_committed")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic, "transaction.timeout.ms": 900_000})
    producer.init_transactions(SECONDS_MAX)
    for value, end in [("a", producer.commit_transaction), ("b", producer.abort_transaction), ("c", producer.commit_transaction)]:
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush(SECONDS_MAX)
        end(SECONDS_MAX)
    producer.begin_transaction()
    producer.produce(topic, "open")
    producer.flush(SECONDS_MAX)
    assert output("topic", "consume", topic, "--share-group", topic, "-e") == b"a\nc\n"


def test_a_new_share_group_says_where_it_starts(samples, topic):
    done = run("topic", "consume", samples, "--share-group", topic, "-e")
    assert (done.returncode, done.stdout) == (0, b"") and b"starts at the end" in done.stderr
    assert "cannot join group" in error("topic", "consume", samples, "--group", topic, "-e")


def test_share_consumers_divide_the_records_and_leave_on_a_signal(topic, tmp_path):
    queue(topic, 3)
    path = tmp_path / "printed"
    flags = ["--share-group", topic]
    with path.open("ab") as file, consuming(topic, *flags, stdout=file) as first, consuming(topic, *flags, stdout=file) as second:
        wait_until(lambda: len(shares(topic)) == 2, "both members")
        for partition in range(3):
            output("topic", "produce", topic, "-p", partition, stdin=lines(range(partition, 3000, 3)))
        wait_until(lambda: len(path.read_bytes().split()) >= 3000, "all records")
        first.send_signal(signal.SIGINT)
        second.send_signal(signal.SIGTERM)
        assert (first.wait(SECONDS_MAX), second.wait(SECONDS_MAX)) == (0, 0)
    assert sorted(map(int, path.read_bytes().split())) == list(range(3000))
    assert (shares(topic), result("group", "describe", topic)["total_lag"]) == ([], 0)


def test_a_share_consumer_follows_a_new_leader(cluster, topic):
    queue(topic, 3)
    partition = next(row["partition"] for row in result("topic", "describe", topic)["partitions"] if row["leader"] == 2)
    output("topic", "produce", topic, "-p", partition, stdin=b"before\n")
    with consuming(topic, "--share-group", topic, "-n", 2) as consumer:
        assert consumer.stdout.readline() == b"before\n"
        wait_until(lambda: result("group", "describe", topic)["total_lag"] == 0, "the acknowledgement")
        cluster.kill("broker", 2)
        output("topic", "produce", topic, "-p", partition, stdin=b"after\n")
        printed, said = consumer.communicate(timeout=SECONDS_MAX)
    cluster.start("broker", 2)
    assert (printed, consumer.returncode) == (b"after\n", 0), said
