"""Data that a release wrote opens, also when the migration is interrupted. `release_data.record` describes the archives."""

import itertools
import shutil
import signal
import socket
import subprocess

import pytest

from cluster import wait_until
from launcher import as_peers
from release_cluster import BROKERS, CONTROLLERS, RELEASES, ReleaseCluster, current_programs, unpack
from release_data import RESERVED, contents, produce
from wire import NONE, Connection, batch

# The one release whose controller directories are rewritten.
MIGRATED = "475ee4b"
INVALID_TOPIC, INVALID_REQUEST = 17, 42
# System calls, in the syntax of strace.
STEPS = ["/^mkdir", "/^rename", "fsync", "fdatasync"]


def wait_healthy(cluster):
    """`status` also compares the controllers' digests, so it fails if they have migrated to different states."""
    wait_until(lambda: cluster.run("controller", "status").returncode == 0, "a healthy status", every=0.2)


def forbid_unclean_elections(cluster, topic):
    """The archive allows them. After a kill of both brokers, the wrong one may return first and win, which `status` reports as a loss."""
    key = "unclean.leader.election.enable"
    with Connection(cluster) as connection:
        assert connection.set_config(topic, key, "false") == NONE
    wait_until(lambda: contents(cluster)[topic][key] == "false", "the config to be in force")


def check_the_reserved_topic_can_only_be_deleted(cluster):
    with Connection(cluster) as connection:
        assert connection.produce(RESERVED, batch([b"value"]))[0] == INVALID_TOPIC
        assert connection.delete_topic(RESERVED) == NONE
        assert connection.create_topic(RESERVED) == INVALID_REQUEST


@pytest.mark.parametrize("release", RELEASES)
def test_the_data_of_a_release_opens_and_survives_raising_the_level(release, tmp_path):
    expected = unpack(release, tmp_path)
    with ReleaseCluster(current_programs(), tmp_path) as cluster:
        cluster.start_archive(release)
        wait_healthy(cluster)
        assert contents(cluster) == expected
        with Connection(cluster) as connection:
            error, producer_id = connection.init_producer_id()
        assert error == 0 and producer_id >= 2000, "the archive's brokers have used the first blocks"

        if "replicated" in expected:
            forbid_unclean_elections(cluster, "replicated")
        produce(cluster.bootstrap, "segments", 2, 1)
        grown = contents(cluster)
        first, last = expected["segments/0"]["offsets"]
        assert grown["segments/0"]["offsets"] == [first, last + 1]
        newest = cluster.ask("features")[0]["supports"].split()[-1]
        cluster.ask("features", "--raise", newest)
        for member in list(cluster.processes):
            cluster.stop(*member, signal.SIGKILL)
        cluster.start_all()
        wait_healthy(cluster)
        assert contents(cluster) == grown
        if RESERVED in expected:
            check_the_reserved_topic_can_only_be_deleted(cluster)
    for number in range(1, BROKERS + 1):
        assert "ahead of the controllers" not in (tmp_path / f"broker-{number}.log").read_text()


def wait_blocked_by(cluster, process):
    """Until `status` names this process first among those that keep the level from being raised."""

    def is_named():
        lines = cluster.run("controller", "status").stdout.splitlines()
        return any("outdated: " in line and f"or remove: {process}" in line for line in lines)

    wait_until(is_named, f"status to name {process}", every=0.2)


@pytest.mark.parametrize("late", range(1, CONTROLLERS + 1))
def test_any_majority_may_migrate_first(late, tmp_path):
    """The entry that only the old leader has is truncated if that controller comes late."""
    expected = unpack(MIGRATED, tmp_path)
    with ReleaseCluster(current_programs(), tmp_path) as cluster:
        for number in {*range(1, CONTROLLERS + 1)} - {late}:
            cluster.start("controller", number)
        for number in range(1, BROKERS + 1):
            cluster.start("broker", number)
        wait_blocked_by(cluster, f"controller {cluster.controller_addresses()[late - 1]}")
        cluster.start_all()
        wait_healthy(cluster)
        assert contents(cluster) == expected


@pytest.mark.parametrize("release", [MIGRATED, "95020d4", "bb3ee3d", "d2308648"])
def test_a_missing_broker_blocks_the_upgrade_until_it_is_removed(release, tmp_path):
    unpack(release, tmp_path)
    broker = tmp_path / "broker-1"
    was_unclean = (broker / "boot.id").exists()
    with ReleaseCluster(current_programs(), tmp_path) as cluster:
        for member in [("controller", 1), ("controller", 2), ("controller", 3), ("broker", 1)]:
            cluster.start(*member)
        wait_blocked_by(cluster, "broker 2")
        before = files(broker / "topics"), (broker / "metadata.image").read_bytes()
        refusal = cluster.run("controller", "configs", "set", "log.cleanup.policy=compact")
        assert "finish its upgrade first" in refusal.stderr
        assert "this command needs 11" in cluster.run("controller", "mirror", "status").stderr
        wait_until(lambda: "stays fenced" in (tmp_path / "broker-1.log").read_text(), "the error in the log")
        assert not cluster.is_ready("broker", 1)
        cluster.stop("broker", 1)
        assert (files(broker / "topics"), (broker / "metadata.image").read_bytes()) == before
        assert (broker / "boot.id").exists() == was_unclean

        cluster.start("broker", 1)
        if release == MIGRATED:
            # Its level has no command to remove a broker.
            cluster.ask("features", "--raise", 2)
        wait_until(lambda: cluster.run("controller", "brokers", "remove", 2).returncode == 0, "the removal", every=0.2)
        wait_until(lambda: cluster.is_ready("broker", 1), "broker 1")
        assert {it["finalized"] for it in cluster.ask("features")} == {11}


@pytest.fixture
def migration(tmp_path):
    """Runs controller 2 on a port that is taken, so that it migrates its directory and exits."""
    unpack(MIGRATED, tmp_path)
    cluster = ReleaseCluster(current_programs(), tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        addresses = cluster.controller_addresses()
        addresses[1] = f"127.0.0.1:{taken.getsockname()[1]}"
        command = cluster.command("controller", 2, listen=addresses[1], peers=as_peers(addresses))

        def run(*wrapper):
            return subprocess.run([*wrapper, *command], capture_output=True, text=True, timeout=60)

        yield run, tmp_path / "controller-2"


def files(directory):
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


# `write` also wakes threads, where it cannot fail, so it gets no error.
@pytest.mark.parametrize(("fault", "steps"), [("signal=KILL", [*STEPS, "write"]), ("error=EIO", STEPS)], ids=["kill", "error"])
def test_a_migration_that_is_interrupted_at_any_step_has_the_same_result(migration, fault, steps, tmp_path):
    migrate, directory = migration
    pristine = shutil.copytree(directory, tmp_path / "pristine")
    original = files(pristine)
    assert "cannot listen" in migrate().stderr
    expected = files(directory)
    assert expected != original
    assert files(directory / "meta.475ee4b") == files(pristine / "meta")

    trace = tmp_path / "trace"
    for calls in steps:
        for step in itertools.count(1):
            shutil.rmtree(directory)
            shutil.copytree(pristine, directory)
            strace = ["strace", "-f", "-o", trace, "-e", f"trace={calls}", "-e", f"inject={calls}:{fault}:when={step}"]
            migrate(*strace)
            if "INJECTED" not in trace.read_text() and "killed by SIGKILL" not in trace.read_text():
                assert step > 1, f"the migration makes no call of {calls}"
                break
            if (directory / "identity").read_text().startswith("millrace-controller 1"):
                assert original.items() <= files(directory).items(), "the old release can still start"
            # The second attempt is interrupted too.
            migrate(*strace)
            assert "cannot listen" in migrate().stderr, (calls, step)
            assert files(directory) == expected, (calls, step)


@pytest.mark.parametrize("name", ["meta/snapshot", "offsets/log/r-00_000_000_000_000_000_000.wal"])
def test_corrupt_data_is_not_migrated_and_not_changed(migration, name):
    migrate, directory = migration
    content = bytearray((directory / name).read_bytes())
    content[60] ^= 1
    (directory / name).write_bytes(content)
    before = files(directory)
    error = migrate().stderr.splitlines()[-1]
    assert "cannot migrate" in error and "empty" not in error, error
    assert before.items() <= files(directory).items()
