"""A Kafka Streams word count restores its state, counts exactly once, and runs in a Streams group. `scripts/applications` has more."""

import re
import subprocess
import sys

import pytest

import java_clients
from cluster import ROOT, running_cluster

sys.path += [str(ROOT / "tests"), str(ROOT / "tests" / "conformance")]

import real  # noqa: E402
from applications import exactly_once, polling, streams  # noqa: E402
from applications.client import Client  # noqa: E402

# Streams commits every 30 s by default. A static member replaces its killed predecessor without waiting for the session timeout.
WITHOUT_WAITS = {"commit.interval.ms": 500, "group.instance.id": "only"}


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
@pytest.mark.timeout(1500)
def test_a_word_count_restores_its_state_after_a_kill(tmp_path):
    with running_cluster(controllers=1, brokers=3) as cluster:
        client = Client(cluster.bootstrap)
        for broker in "123":
            client.set_config("broker", broker, "log.cleaner.backoff.ms", "500")
        try:
            streams.run("word-count", "classic", cluster, tmp_path, WITHOUT_WAITS)
        except Exception:
            print(*cluster.log_tails(), sep="\n")
            raise


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
@pytest.mark.timeout(1500)
def test_streams_and_a_copy_loop_process_each_record_once_despite_kills(tmp_path):
    with running_cluster(controllers=3, brokers=3) as cluster:
        try:
            exactly_once.run(cluster, tmp_path, kills=4, instances=1, protocols=["classic"])
        except Exception:
            print(*cluster.log_tails(), sep="\n")
            raise


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
@pytest.mark.timeout(1500)
def test_a_streams_group_has_standbys_and_is_managed_with_kafkas_tool(tmp_path):
    with running_cluster(controllers=1, brokers=3) as cluster:
        try:
            application = streams.Application("word-count", "streams", cluster.bootstrap)
            count_with_standbys(application, tmp_path)
            reset_and_delete(application)
        except Exception:
            print(*cluster.log_tails(), sep="\n")
            raise


def streams_groups(application, arguments):
    """The output of `kafka-streams-groups`. The tool reports some errors only in its output."""
    bootstrap = application.properties["bootstrap.servers"]
    command = real.java("org.apache.kafka.tools.streams.StreamsGroupCommand", "--bootstrap-server", bootstrap, *arguments.split())
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    print(arguments, done.stdout, done.stderr, sep="\n")
    assert done.returncode == 0
    return done.stdout


def count_with_standbys(application, directory):
    """Two instances have a standby of each other's stateful tasks. One leaves, and the other counts on."""
    application.client.set_config("group", application.id, "streams.num.standby.replicas", "1")

    def instance(name):
        (directory / name).mkdir()
        return application.install(directory / name, {"processing.guarantee": "exactly_once_v2"})(directory / name / "streams.log")

    def tasks():
        """The number of each member's active tasks, and the number of standbys in the group."""
        members = streams_groups(application, f"--describe --group {application.id} --members")
        active, standby = (
            [len(re.findall(r"\d+[],]", listed)) for listed in re.findall(rf"{role}:((?: \d+:\[[\d,]+\];)+)", members)]
            for role in ("ACTIVE", "STANDBY")
        )
        return active, sum(standby)

    with instance("first") as first, instance("second") as second:
        application.send_records()
        application.wait_for_result(first)
        second.wait_for("the standbys", tasks, ([3, 3], 3))
        assert application.id in streams_groups(application, "--list").split()
        state = f"--describe --group {application.id} --state"
        second.wait_for("a stable group", lambda: streams_groups(application, state).split()[-3:], ["sticky", "Stable", "2"])
        first.process.terminate()
        first.process.wait(polling.SECONDS_MAX)
        application.send_records()
        application.wait_for_result(second)
        second.process.terminate()
        second.process.wait(polling.SECONDS_MAX)


def reset_and_delete(application):
    client, group, (lines,) = application.client, application.id, application.sent
    ends = client.end_offsets(lines)

    def internal_topics():
        return {topic for topic in client.admin.list_topics(timeout=60).topics if topic.startswith(group)} - {lines, application.output}

    streams_groups(application, f"--reset-offsets --group {group} --input-topic {lines} --to-offset 1 --execute")
    assert client.lag(group, lines) == {partition: end - 1 for partition, end in ends.items() if end > 1}
    streams_groups(application, f"--delete-offsets --group {group} --input-topic {lines}")
    assert client.lag(group, lines) == {partition: end for partition, end in ends.items() if end}
    assert internal_topics() == {f"{group}-counts-changelog", f"{group}-words-repartition"}
    streams_groups(application, f"--delete --group {group} --delete-all-internal-topics")
    polling.wait_for("the deletion of the internal topics", internal_topics, set())
    assert group not in streams_groups(application, "--list").split()
