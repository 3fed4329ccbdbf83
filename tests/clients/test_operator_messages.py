"""The operator's commands and the broker's log name the actual cause, and a setting that does less than it says gets a warning."""

import json
import subprocess

import pytest

import millrace_command
from cluster import wait_until
from test_cluster_operations import ask, run_operator
from test_moves import metric, operate
from wire import FETCH, NONE, Connection, frame, header

CONTROLLERS = 3
INVALID_REQUEST, TOPIC_DELETION_DISABLED = 42, 73


def test_an_empty_group_of_the_consumer_protocol_is_described(cluster, topic):
    at = ["--bootstrap", cluster.bootstrap]
    millrace_command.output("topic", "create", topic, *at)
    millrace_command.output("topic", "produce", topic, *at, stdin=b"a\nb\n")
    millrace_command.output("topic", "consume", topic, "--group", topic, "--count", 1, *at)
    described = millrace_command.result("group", "describe", topic, *at)
    assert (described["state"], [(row["topic"], row["lag"]) for row in described["partitions"]]) == ("Empty", [(topic, 1)])
    assert "does not exist" in millrace_command.error("group", "describe", "no-such-group", *at)


@pytest.mark.parametrize(
    ("setting", "reason"),
    [
        ("log.retention.msec=1", "did you mean `log.retention.ms`?"),
        ("retention.ms=1", "is a topic config"),
        ("broker.rack=a", "is a static setting"),
        ("log.retention.ms=soon", "Not a number"),
    ],
)
def test_a_rejected_config_has_its_own_reason(cluster, setting, reason):
    assert reason in operate(cluster, "configs", "set", setting, succeeds=False)


def test_a_config_without_effect_gets_a_warning(cluster):
    done = run_operator(cluster, "configs", "set", "num.io.threads=4", "num.partitions=1")
    assert (done.returncode, done.stderr) == (0, b"warning: `num.io.threads` is stored, but has no effect in Millrace\n")


def test_a_batch_limit_above_the_maximum_gets_a_warning(cluster, topic):
    done = millrace_command.run("topic", "create", topic, "-c", "max.message.bytes=20000000", "--bootstrap", cluster.bootstrap)
    assert done.returncode == 0 and b"rejects batches over 16777216 bytes" in done.stderr
    warnings = json.loads(run_operator(cluster, "status", "--json").stdout)["warnings"]
    assert any(warning.startswith("batch limit") and topic in warning for warning in warnings)


def test_only_leaders_report_whether_they_have_a_majority(cluster):
    rows = json.loads(run_operator(cluster, "status", "--json").stdout)["controllers"]
    assert {row["majority"] for row in rows if row["role"] == "follower"} == {None}
    assert all(isinstance(row["majority"], bool) for row in rows if row["role"] == "leader")


def test_a_forgotten_secret_is_named(cluster):
    command = [cluster.binary("millrace-controller"), "status", "--controllers", f"127.0.0.1:{cluster.port + 3000}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1 and "this process has none; set --secret-file" in done.stderr


def test_a_client_with_an_old_version_is_logged_and_counted(cluster):
    with Connection(cluster) as connection:
        connection.send(frame(header(FETCH, 0)))
        assert connection.is_closed()
    wait_until(lambda: "version 0 of Fetch is not supported" in (cluster.data / "logs/broker-1.log").read_text(), "the log line")
    assert metric(cluster, 1, "millrace_unsupported_requests_total") == 1


def test_topic_deletion_can_be_disabled(cluster, topic):
    def delete(version):
        return ask(cluster, "DeleteTopics", version, topic_names=[topic], timeout_ms=10_000)["responses"][0]["error_code"]

    def set_enabled(value):
        operate(cluster, "configs", "set", f"delete.topic.enable={value}")
        resources = [{"resource_type": 4, "resource_name": "1", "configuration_keys": ["delete.topic.enable"]}]
        wait_until(lambda: ask(cluster, "DescribeConfigs", 4, resources=resources)["results"][0]["configs"][0]["value"] == value, value)

    with Connection(cluster) as connection:
        assert connection.create_topic(topic) == NONE
    set_enabled("false")
    assert (delete(5), delete(2)) == (TOPIC_DELETION_DISABLED, INVALID_REQUEST)
    subprocess.run([cluster.binary("millrace-broker"), "smoke", "--bootstrap", cluster.bootstrap], check=True, timeout=60)
    set_enabled("true")
    assert delete(5) == NONE
