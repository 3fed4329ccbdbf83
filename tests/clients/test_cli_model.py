"""All commands show one health, lag and size."""

import json
import shlex

import pytest

from cluster import running_cluster, wait_until
from millrace_command import output, program, result, run
from secure_client import Client
from test_tiered_storage import tiered_cluster
from test_top import terminal  # noqa: F401


def profile_of(cluster):
    return ["--profile", cluster.data / "profile.toml"]


def verdicts(cluster):
    """Of `status`, and of `cluster status` with and without the controllers."""
    commands = [
        ["status", *profile_of(cluster)],
        ["cluster", "status", *profile_of(cluster)],
        ["cluster", "status", "-b", cluster.bootstrap],
    ]
    return [json.loads(run(*words, "--json").stdout)["verdict"] for words in commands]


@pytest.fixture
def top(terminal):  # noqa: F811
    def start(cluster):
        terminal.press(shlex.join(map(str, [program(), "top", "--interval", "300ms", *profile_of(cluster)])), "Enter")
        return terminal

    return start


def test_every_command_has_the_same_verdict(top):
    with running_cluster(controllers=1, brokers=2) as cluster:
        profile = profile_of(cluster)
        screen = top(cluster)
        output("topic", "create", "moving", "-p", 1, "-r", 1, "-c", "follower.replication.throttled.replicas=*", *profile)
        output("topic", "create", "strict", "-p", 1, "-r", 2, "-c", "min.insync.replicas=2", *profile)
        output("topic", "produce", "moving", *profile, stdin=(b"x" * 100_000 + b"\n") * 20)
        output("cluster", "config", "--set", "follower.replication.throttled.rate=1", *profile)
        destination = 3 - result("topic", "describe", "moving", *profile)["partitions"][0]["leader"]
        output("partition", "move", "moving", "-p", 0, "--replicas", destination, "--no-wait", *profile)
        wait_until(lambda: len(result("topic", "describe", "moving", *profile)["partitions"][0]["replicas"]) == 2, "the move")
        # A replica that is being added is not missing.
        assert result("cluster", "status", "-b", cluster.bootstrap)["under_replicated"] == 0
        assert verdicts(cluster) == ["well"] * 3
        screen.wait_for(r"^well: 2 brokers, 2 topics, 2 partitions, 0 offline, 0 under-replicated")

        status = output("status", *profile).decode()
        assert status.startswith("verdict: well\n") and "SNAPSHOT AGE" not in status
        assert f"controllers at 127.0.0.1:{cluster.port + 3000}" in status
        assert "SNAPSHOT AGE" in output("status", "--verbose", *profile).decode()

        cluster.kill("broker", 2)
        wait_until(lambda: verdicts(cluster) == ["not well"] * 3, "the verdicts", every=0.3)
        screen.wait_for(r"^not well: ")
        for command in (["status", *profile], ["cluster", "status", "-b", cluster.bootstrap]):
            wait_until(lambda command=command: b"under min ISR" in run(*command).stdout, "the ISR to shrink", every=0.3)
            verdict, problem, remedy, *_ = run(*command).stdout.decode().splitlines()
            assert verdict == "verdict: not well" and "fenced" in problem and "to do: start the broker" in remedy


def test_top_shows_the_lag_of_a_share_group_and_the_remote_size_of_a_topic(top):
    with tiered_cluster(shards=1) as cluster:
        profile = profile_of(cluster)
        configs = ["-c", "remote.storage.enable=true", "-c", "segment.bytes=1048576", "-c", "local.retention.bytes=1"]
        output("topic", "create", "jobs", *configs, *profile)
        output("topic", "produce", "jobs", *profile, stdin=(b"x" * 10_000 + b"\n") * 400)

        def storage():
            return result("topic", "describe-storage", "jobs", *profile)[0]

        wait_until(lambda: storage()["local_start_offset"] > 200, "local retention", 120, 0.5)
        found = storage()
        assert (found["start_offset"], found["end_offset"]) == (0, 400)
        assert found["local_start_offset"] <= found["remote_end_offset"] <= 400
        assert 10_000 * found["local_start_offset"] < found["remote_bytes"] < 4_100_000
        assert result("cluster", "log-dirs", "--topic", "jobs", *profile)[0]["remote_bytes"] >= found["remote_bytes"]
        assert result("status", *profile)["object_store"]["tiered_bytes"] >= found["remote_bytes"]

        def heartbeat(epoch, **more):
            return client.call("ShareGroupHeartbeat", 1, group_id="workers", member_id="m", member_epoch=epoch, **more)["error_code"] == 0

        with Client(cluster.port) as client:
            wait_until(lambda: heartbeat(0, subscribed_topic_names=["jobs"]), "the group")
            assert heartbeat(-1)
        output("group", "reset-offsets", "workers", "--topic", "jobs", "--to-earliest", "--execute", *profile)
        output("group", "reset-offsets", "界" * 30, "--topic", "jobs", "--to-latest", "--execute", *profile)
        assert result("group", "describe", "workers", *profile)["total_lag"] == 400
        screen = top(cluster)
        screen.wait_for(r"workers +Empty +400")
        screen.wait_for(r"jobs +1 +0 +\S+ +[23]\.\dM")
        screen.wait_for(r"界…")


def test_singular_and_plural_nouns_both_work_and_brokers_shows_maintenance():
    with running_cluster(controllers=1) as cluster:
        profile = profile_of(cluster)
        for noun in ("topic", "group", "txn", "transaction", "quota", "user", "mirror", "profile"):
            assert result(f"{noun}s", "list", *profile) == result(noun, "list", *profile)
        assert output("broker", "maintenance", 1, *profile) == b"broker 1 is in maintenance\n"
        for words in (["brokers"], ["broker", "list"], ["brokers", "ls"]):
            assert [it["mode"] for it in result(*words, *profile)] == ["maintenance"]
