"""Commands that must not lose or misread records: confirmations, pipes, and the files that people import."""

import base64
import json
import pty
import subprocess
import time

import pytest
from confluent_kafka import Producer

from cluster import running_cluster, wait_until
from millrace_command import SECONDS_MAX, error, output, program, result, run
from test_cli import configs, consuming, lines, records

GROUP_FLAGS = ["--group", "--share-group"]


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_SHARDS", "1")
        with running_cluster(controllers=1, brokers=1) as started:
            patch.setenv("MILLRACE_BOOTSTRAP", started.bootstrap)
            yield started


def fill(topic, count, *options):
    """A share group of the same name reads all of the topic."""
    output("topic", "create", topic, *options)
    output("group", "config", topic, "--set", "share.auto.offset.reset=earliest")
    output("topic", "produce", topic, "-K", ":", stdin=lines(f"k{number}:{number}" for number in range(count)))


def on_terminal(reply, command):
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
        keys.write(f"{reply}\n".encode())
        return subprocess.run([program(), *command.split()], stdin=stdin, capture_output=True, text=True, timeout=SECONDS_MAX)


def declined(command):
    """The question of a command that is answered with no."""
    done = on_terminal("no", command)
    assert done.returncode == 1 and "nothing was changed" in done.stderr, done
    return done.stderr


def pairs(topic):
    return [(it["key"], it["value"]) for it in records(topic)]


def test_deleting_a_topic_or_offsets_asks_on_a_terminal_and_says_how_many(topic):
    fill(topic, 7, "-p", 2)
    output("topic", "consume", topic, "-e", "-g", topic)
    assert "up to 7 records" in declined(f"topic delete {topic} missing")
    assert "2 offsets" in declined(f"group delete {topic}")
    assert "2 offsets" in declined(f"group delete-offsets {topic} --topic {topic} --execute")
    assert len(records(topic)) == 7 and len(result("group", "export", topic)) == 2
    assert on_terminal("yes", f"group delete {topic}").returncode == 0
    in_script = run("topic", "delete", topic)
    assert in_script.returncode == 0 and b"up to 7 records" in in_script.stderr


def test_every_route_to_a_shorter_retention_asks_and_a_harmless_change_does_not(topic, tmp_path):
    file = tmp_path / "configs"
    file.write_text("retention.ms=1d")
    output("topic", "create", topic, "-c", "retention.ms=-1")
    month_ago = int(time.time() - 30 * 86400) * 1000
    old = json.dumps({"key": "k", "value": "old", "timestamp": month_ago})
    output("topic", "produce", topic, "-f", "json", "--keep", "timestamp", stdin=lines([old] * 3))
    output("topic", "produce", topic, stdin=lines(range(2)))
    for change, count in [
        ("alter {} --set retention.ms=1d", 3),
        ("alter {} --unset retention.ms", 3),
        (f"config {{}} --import {file} --execute", 3),
        ("config {} --set retention.ms=10m", 5),
        ("alter {} --set retention.bytes=1", 5),
        ("alter {} --set cleanup.policy=compact", 5),
    ]:
        assert f"up to {count} records of topic {topic}" in declined(f"topic {change.format(topic)}"), change
    assert configs(topic) == {"retention.ms": "-1"}
    assert on_terminal("no", f"topic alter {topic} --set retention.ms=90d --set retention.bytes=1GiB").returncode == 0

    fill(f"{topic}-inherits", 1)
    for scope in ("", "--broker 1"):
        assert f"{topic}-inherits" in declined(f"cluster config {scope} --set log.retention.ms=5m")
    assert on_terminal("no", "cluster config --set log.retention.ms=30d").returncode == 0


def test_a_script_must_confirm_a_short_retention_without_a_unit_and_an_omitted_one(topic):
    fill(topic, 1, "-c", "retention.ms=-1")
    for command in [
        f"topic create {topic}-new -c retention.ms=7",
        f"topic alter {topic} --set retention.ms=7",
        f"topic config {topic} --import - --execute",
        "cluster config --set log.retention.ms=168",
    ]:
        assert "write a unit" in error(*command.split(), stdin=b"retention.ms=7"), command
    assert "which the file omits" in error("topic", "config", topic, "--import", "-", "--execute", stdin=b"segment.ms=1h")
    assert configs(topic) == {"retention.ms": "-1"}
    output("topic", "alter", topic, "--set", "retention.ms=50s")
    output("topic", "alter", topic, "--set", "retention.ms=40000", "--yes")


def test_the_controller_program_counts_and_guards_too(cluster, topic):
    fill(topic, 3)
    refused = cluster.execute("controller", "configs", "set", "log.retention.ms=168")
    assert refused.returncode == 1 and "write a unit" in refused.stderr and "delete up to" in refused.stderr, refused


def test_only_committed_records_are_printed_by_default(cluster, topic):
    output("topic", "create", topic)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic})
    producer.init_transactions(SECONDS_MAX)
    for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction), ("open", None)]:
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush(SECONDS_MAX)
        if end:
            end(SECONDS_MAX)
    done = run("topic", "consume", topic, "-e")
    assert done.stdout == output("topic", "consume", topic, "-e", "--read-committed") == b"committed\n"
    assert b"open transaction" in done.stderr
    assert output("topic", "consume", topic, "-e", "--read-uncommitted") == b"aborted\ncommitted\nopen\n"


@pytest.mark.parametrize("flag", GROUP_FLAGS)
def test_head_takes_only_the_records_that_it_prints(topic, flag):
    fill(topic, 50)
    printed = b""
    # There are more runs than a share group's record has delivery attempts.
    for count in [1, 1, 1, 1, 1, 1, 9, 2]:
        with consuming(topic, flag, topic) as consumer:
            with subprocess.Popen(["head", "-n", str(count)], stdin=consumer.stdout, stdout=subprocess.PIPE) as head:
                consumer.stdout.close()
                printed += head.communicate(timeout=SECONDS_MAX)[0]
            assert consumer.wait(SECONDS_MAX) == 0
    assert printed + output("topic", "consume", topic, flag, topic, "-e") == lines(range(50))


@pytest.mark.parametrize("flag", GROUP_FLAGS)
def test_a_reader_that_dies_within_a_large_record_leaves_it_to_the_group(topic, flag):
    fill(topic, 1)
    large = b"x" * 30_000 + b"\n"
    output("topic", "produce", topic, stdin=large)
    with consuming(topic, flag, topic, "-e") as consumer:
        assert consumer.stdout.readline() + consumer.stdout.read(1) == b"0\nx"
        consumer.stdout.close()
        assert consumer.wait(SECONDS_MAX) == 0
    assert output("topic", "consume", topic, flag, topic, "-e") == large


def test_a_share_consumer_keeps_a_record_locked_for_a_slow_reader(topic):
    fill(topic, 2)
    output("cluster", "config", "--set", "group.share.min.record.lock.duration.ms=2s")
    output("group", "config", topic, "--set", "share.record.lock.duration.ms=2s")
    with consuming(topic, "--share-group", topic, "-e") as consumer:
        assert consumer.stdout.readline() == b"0\n"
        wait_until(lambda: result("group", "describe", topic)["total_lag"] == 1, "the first acknowledgement")
        time.sleep(3)
        assert consumer.communicate(timeout=SECONDS_MAX) == (b"1\n", b"")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16-le", "utf-16-be"])
def test_windows_text_is_produced_as_it_is_meant(topic, encoding):
    def saved(text):
        return (("\ufeff" if "16" in encoding else "") + text).encode(encoding)

    output("topic", "create", topic)
    output("topic", "produce", topic, "-K", ":", "-Z", stdin=saved("é:\r\nb:a\rb\r\n"))
    output("topic", "produce", topic, "-f", "json", stdin=saved('{"key": "c", "value": "\u010a"}\r\n'))
    assert "CR alone" in error("topic", "produce", topic, stdin=saved("a\rb\r"))
    assert pairs(topic) == [("é", None), ("b", "a\rb"), ("c", "\u010a")]


@pytest.mark.parametrize(("flags", "end"), [(["--binary"], b"\n"), (["-D", r"\0"], b"\0")])
def test_binary_input_keeps_every_byte(topic, flags, end):
    output("topic", "create", topic)
    output("topic", "produce", topic, *flags, stdin=b"\xff\xfea\r" + end)
    assert output("topic", "consume", topic, "-e") == b"\xff\xfea\r\n"


def test_records_that_an_earlier_release_saved_are_refused_until_their_encoding_is_named(topic):
    def line(key, value):
        return json.dumps({"topic": "t", "partition": 0, "offset": 1, "timestamp": 1, "key": key, "value": value, "headers": []})

    copy = f"{topic}-copy"
    output("topic", "create", topic, copy)
    saved = lines([line("Ym9i", "bGFtcA==")])
    assert "--encoding base64" in error("topic", "produce", topic, "-f", "json", stdin=saved)
    output("topic", "produce", topic, "-f", "json", "--encoding", "base64", stdin=saved)
    # These words are valid Base64, but the second line shows that the file is an export.
    output("topic", "produce", topic, "-f", "json", stdin=lines([line("user", "book"), line("bob", None)]))
    assert pairs(topic) == [("bob", "lamp"), ("user", "book"), ("bob", None)]
    output("topic", "produce", copy, "-f", "json", stdin=output("topic", "consume", topic, "-o", 1, "-n", 1, "--json"))
    assert pairs(copy) == [("user", "book")]


def test_a_header_key_need_not_be_utf8(topic):
    headers = [{"key": {"base64": base64.b64encode(b"\xff").decode()}, "value": "v"}]
    output("topic", "create", topic)
    output("topic", "produce", topic, "-f", "json", stdin=json.dumps({"value": "x", "headers": headers}).encode())
    assert records(topic)[0]["headers"] == headers
    assert output("topic", "consume", topic, "-e", "-f", "%h") == b"\xff=v"


def test_an_import_skips_no_row_silently(topic):
    def imported(text):
        return run("group", "import", topic, "-", "--json", stdin=text.replace("T", topic).encode())

    fill(topic, 40, "-p", 2)
    for text in ["T,0,1\nT,1,2,", "topic;partition;offset\r\nT;0;1\r\n;;\r\nT;1;2", "T 0 1\rT 1 2\r"]:
        assert [row["new"] for row in json.loads(imported(text).stdout)] == [1, 2], text
    for text in ['T,0,1\nT,1,"1,200"', "T,0,1\nT,1,1,200", "T,T,0,1\nT,1,2", "T,T,0,1\nother,T,1,x"]:
        assert b"line 2" in imported(text).stderr, text
    assert b"skipping 1 offset of group other" in imported("T,T,0,1\nother,T,1,2").stderr
    for text in [b"segment.ms=1h\nsegment.ms=2h", b'{"segment.ms": "1h", "segment.ms": "2h"}', b'{"segment.ms": null}']:
        assert b"`segment.ms`" in run("topic", "config", topic, "--import", "-", stdin=text).stderr, text


def test_the_advice_for_server_properties_converts_units_and_rejects_several_directories(tmp_path):
    def check(text):
        (file := tmp_path / "server.properties").write_text(text)
        done = subprocess.run([f"{program()}-broker", "check", "--config", file], capture_output=True, text=True, timeout=SECONDS_MAX)
        assert done.returncode == 1, done
        return done.stderr

    for line, advice in [
        ("log.retention.hours=168", "log.retention.ms=604800000`"),
        ("log.retention.hours=-1", "log.retention.ms=-1`"),
        ("log.retention.minutes: 5", "log.retention.ms=300000`"),
        ("log.dirs=/a,/b", "one data directory"),
        (f'data = "{tmp_path}/a,{tmp_path}/b"', "one data directory"),
    ]:
        assert advice in check(line), line
