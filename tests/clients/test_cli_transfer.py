"""Export and import of offsets and configs, and units in configs and quotas."""

import json

import pytest

from cluster import running_cluster, wait_until
from millrace_command import error, output, result, run
from test_cli import configs, consuming, lines, shares


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_SHARDS", "1")
        with running_cluster(controllers=1, brokers=1) as started:
            patch.setenv("MILLRACE_BOOTSTRAP", started.bootstrap)
            for name in "ab":
                output("topic", "create", name, "-p", 2)
                for partition in range(2):
                    output("topic", "produce", name, "-p", partition, stdin=lines(range(10)))
            yield started


def offsets(group):
    rows = result("group", "describe", group)["partitions"]
    found = {f"{row['topic']}{row['partition']}": row.get("committed", row.get("start")) for row in rows}
    return {name: offset for name, offset in found.items() if offset is not None}


def commit(group, text, *flags):
    output("group", "import", group, "-", "--execute", *flags, stdin=text.encode())


def test_exported_offsets_are_imported_only_with_execute(topic, tmp_path):
    commit(topic, "a 0 3\na 1 4\nb 1 5\n")
    assert output("group", "export", topic) == b"a 0 3\na 1 4\nb 1 5\n"
    assert result("group", "export", topic, "--topic", "b") == [{"topic": "b", "partition": 1, "offset": 5}]
    for number, flags in enumerate([[], ["--json"]]):
        copy, file = f"{topic}-{number}", tmp_path / "offsets"
        file.write_bytes(output("group", "export", topic, *flags))
        commit(copy, "a 0 9\nb 0 1")
        assert result("group", "import", copy, file)[0] == {"topic": "a", "partition": 0, "committed": 9, "new": 3}
        assert offsets(copy) == {"a0": 9, "b0": 1}
        output("group", "import", copy, file, "--execute")
        assert offsets(copy) == {"a0": 3, "a1": 4, "b0": 1, "b1": 5}


@pytest.mark.parametrize("text", ["\ufeff# note\r\na\t0  2\r\n\r\nb 1 7", 'a,0,2\n"b",1,7\n', '"G,x",a,0,9\nG,a,0,2\n"G","b",1,7\n'])
def test_the_files_of_rpk_and_kafka_are_imported(topic, text):
    commit(topic, text.replace("G", topic))
    assert offsets(topic) == {"a0": 2, "b1": 7}


def test_a_bad_file_changes_nothing(topic):
    commit(topic, "a 0 1")
    for line, cause in [
        ("a 1", "line 2: expected TOPIC PARTITION OFFSET"),
        ("a 1 -1", "the offset must be"),
        ("a x 1", "the partition must be"),
        ("a 0 6", "two different offsets"),
        ("a 2 1", "has no partition 2"),
        ("missing 0 1", "topic missing does not exist"),
    ]:
        assert cause in error("group", "import", topic, "-", "--execute", stdin=f"a 0 5\n{line}".encode())
    assert "has no offsets" in error("group", "import", topic, "-", "--execute", stdin=b"other,a,0,5")
    assert "is not a share group" in error("group", "import", topic, "-", "--share", stdin=b"a 0 5")
    assert "cannot import /missing" in error("group", "import", topic, "/missing")
    assert "does not exist" in error("group", "export", "missing")
    assert offsets(topic) == {"a0": 1}
    done = run("group", "import", topic, "-", "--execute", stdin=b"a 0 99")
    assert b"offset 99 is outside partition a-0; using 10" in done.stderr and offsets(topic) == {"a0": 10}


@pytest.mark.parametrize("flags", [[], ["--share"]], ids=["consumer", "share"])
def test_offsets_are_copied_from_a_group_and_deleted_by_topic(topic, flags):
    copy = f"{topic}-copy"
    commit(topic, "a 0 3\na 1 4\nb 1 5", *flags)
    assert [row["new"] for row in result("group", "reset-offsets", copy, "--to-group", topic)] == [3, 4, 5]
    assert "does not exist" in error("group", "describe", copy)
    output("group", "reset-offsets", copy, "--to-group", topic, "--topic", "a", "--execute")
    assert offsets(copy) == {"a0": 3, "a1": 4}
    assert (result("group", "describe", copy)["type"] == "share") == bool(flags)
    assert "does not exist" in error("group", "reset-offsets", copy, "--to-group", "missing")
    assert "cannot be used with" in error("group", "reset-offsets", copy, "--to-group", topic, "--to-latest")
    plan = result("group", "delete-offsets", topic, "--topic", "a")
    assert [row["committed"] for row in plan] == [3, 4] and len(offsets(topic)) == 3
    assert result("group", "delete-offsets", topic, "--topic", "a", "--execute") == plan
    assert offsets(topic) == {"b1": 5}
    assert "in topic a" in error("group", "delete-offsets", topic, "--topic", "a", "--execute")
    done = run("group", "delete-offsets", copy, "--topic", "a", "-p", 1, "--execute")
    assert (done.returncode, offsets(copy)) == ((1, {"a0": 3, "a1": 4}) if flags else (0, {"a0": 3}))


def test_members_protect_the_offsets_of_their_topics(topic):
    commit(topic, "a 0 10\na 1 10\nb 0 1")
    with consuming("a", "-g", topic):
        wait_until(lambda: shares(topic), "the member")
        assert "active members" in error("group", "import", topic, "-", "--execute", stdin=b"a 0 1")
        assert "subscribe to the topic" in error("group", "delete-offsets", topic, "--topic", "a", "--topic", "b", "--execute")
        assert output("group", "export", topic) == b"a 0 10\na 1 10\n"


@pytest.mark.parametrize(
    ("command", "first", "second"),
    [
        ("cluster config", "log.retention.ms", "log.roll.ms"),
        ("cluster config --broker 1", "log.retention.ms", "log.roll.ms"),
        ("topic config b", "delete.retention.ms", "segment.ms"),
        ("group config g", "consumer.session.timeout.ms", "share.record.lock.duration.ms"),
    ],
)
@pytest.mark.parametrize("flags", [[], ["--json"]], ids=["text", "json"])
def test_an_import_restores_the_exported_configs(command, first, second, flags, tmp_path):
    command, file = command.split(), tmp_path / "configs"
    original = output(*command, "--export")
    output(*command, "--set", f"{first}=3600s" if first.startswith("log") else f"{first}=50s")
    saved = result(*command, "--export")
    assert saved[first] in ("3600000", "50000")
    file.write_bytes(output(*command, "--export", *flags))
    output(*command, "--unset", first, "--set", f"{second}=1m")
    changed = result(*command, "--export")
    plan = result(*command, "--import", file)
    assert plan == [
        {"config": first, "action": "set", "old": None, "new": saved[first]},
        {"config": second, "action": "unset", "old": "60000", "new": None},
    ]
    assert result(*command, "--export") == changed
    assert result(*command, "--import", file, "--execute") == plan
    assert result(*command, "--export") == saved
    assert result(*command, "--import", file, "--execute") == []
    output(*command, "--import", "-", "--execute", stdin=original)


def test_an_export_has_no_inherited_values(topic):
    output("cluster", "config", "--set", "log.retention.bytes=1GiB")
    output("topic", "create", topic)
    assert result("topic", "config", topic, "--export") == {}
    assert "log.retention.bytes" not in result("cluster", "config", "--broker", 1, "--export")


def test_a_bad_import_fails_in_the_plan_and_changes_nothing(topic):
    output("topic", "create", topic, "-c", "retention.ms=1h")
    for text, cause in [("\n", "it is empty"), ("no.such=1", "no.such"), ("segment.ms=x", "segment.ms"), ("segment.ms=1MiB", "a duration")]:
        for flags in [], ["--execute"]:
            assert cause in error("topic", "config", topic, "--import", "-", *flags, stdin=text.encode())
    assert "--import" in error("topic", "config", topic, "--execute")
    assert configs(topic) == {"retention.ms": "3600000"}


def test_units_are_converted_only_for_times_and_sizes(topic):
    output("topic", "create", topic, "-c", "retention.ms=7d", "-c", "segment.bytes=10MiB")
    output("topic", "alter", topic, "--set", "segment.ms=1h 30m", "--set", "retention.bytes=-1")
    assert configs(topic) == {"retention.ms": "604800000", "segment.bytes": "10485760", "segment.ms": "5400000", "retention.bytes": "-1"}
    output("cluster", "config", "--set", "balancer.bytes.per.second=1GiB")
    assert result("cluster", "config", "--export")["balancer.bytes.per.second"] == str(1 << 30)
    output("cluster", "config", "--set", "leader.replication.throttled.rate=10MiB")
    assert result("cluster", "config", "--export")["leader.replication.throttled.rate"] == str(10 << 20)
    for setting, cause in [
        ("retention.ms=10MiB", "a duration"),
        ("retention.ms=1M", "a duration"),
        ("retention.bytes=7d", "a size"),
        ("flush.messages=1k", "Invalid value 1k"),
    ]:
        assert cause in error("topic", "alter", topic, "--set", setting)
    output("quota", "set", "--client-id", topic, "producer_byte_rate=10MiB")
    assert [row["limit"] for row in result("quota", "list")] == [10 << 20]
    assert "not a number" in error("quota", "set", "--client-id", topic, "request_percentage=1k")


def test_an_unset_that_changes_nothing_says_so(topic):
    output("topic", "create", topic, "-c", "retention.ms=1h")
    assert "did you mean `retention.ms`" in error("topic", "alter", topic, "--unset", "retention.sm", "--set", "segment.ms=1h")
    assert result("topic", "alter", topic, "--unset", "segment.ms")[0]["status"] == "unchanged"
    assert configs(topic) == {"retention.ms": "3600000"}
    assert json.loads(output("topic", "alter", topic, "--unset", "retention.ms", "--json"))[0]["status"] == "altered"
