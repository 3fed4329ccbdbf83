"""Records that were acknowledged from shared memory survive a kill, whatever an operator or systemd removed before."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

import wire
from cluster import running_cluster, wait_until

TOPIC = "cached"


@pytest.fixture
def cluster(monkeypatch):
    # With write.caching a small write waits up to 100 ms for more, so a kill at the acknowledgement finds the record in memory only.
    monkeypatch.setenv("MILLRACE_WRITE_CACHING", "true")
    monkeypatch.setenv("MILLRACE_SHARDS", "2")
    with running_cluster(controllers=1) as cluster:
        with wire.Connection(cluster) as connection:
            assert connection.create_topic(TOPIC) == wire.NONE
            wait_until(lambda: connection.produce(TOPIC, wire.batch([b"first"]))[0] == wire.NONE, "the first record to be acknowledged")
        yield cluster


def produce_and_kill(cluster):
    pid = cluster.pid()
    with wire.Connection(cluster) as connection:
        error, _ = connection.produce(TOPIC, wire.batch([b"last"]))
        os.kill(pid, signal.SIGKILL)
    assert error == wire.NONE
    wait_until(lambda: not cluster.is_running(), "the broker to end")


def restart_and_read(cluster):
    cluster.start("broker")
    cluster.wait_ready()
    command = ["kcat", "-q", "-b", cluster.bootstrap, "-t", TOPIC, "-C", "-e", "-o", "beginning"]
    return subprocess.run(command, capture_output=True, check=True, timeout=60).stdout.split()


def metric(cluster, name):
    lines = cluster.http("broker", 1, "/metrics").splitlines()
    return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith(name))


def broker_log(cluster):
    return (cluster.data / "logs" / "broker-1.log").read_text()


def test_the_lock_file_is_removed_after_a_kill(cluster):
    produce_and_kill(cluster)
    (cluster.data / "broker-1" / "lock").unlink()
    assert restart_and_read(cluster) == [b"first", b"last"]
    assert "may be lost" not in broker_log(cluster)


def test_the_list_of_files_is_removed_and_the_lock_file_is_corrupt_after_a_kill(cluster):
    produce_and_kill(cluster)
    (cluster.data / "broker-1" / "tails").unlink()
    (cluster.data / "broker-1" / "lock").write_text("keeps tailr\n")
    assert restart_and_read(cluster) == [b"first", b"last"]


def test_the_files_are_removed_under_the_running_broker(cluster):
    listed = cluster.data / "broker-1" / "tails"
    for path in listed.read_text().splitlines():
        Path(path).unlink()
    wait_until(lambda: metric(cluster, "millrace_tail_files_removed_total") == 2, "the broker to notice", seconds=20)
    wait_until(lambda: metric(cluster, "millrace_kept_bytes_max") == 0, "the metric to say that nothing is acknowledged from memory")
    wait_until(lambda: not listed.read_text(), "the files to be taken off the list")
    produce_and_kill(cluster)
    assert restart_and_read(cluster) == [b"first", b"last"]
    assert broker_log(cluster).count("the shared-memory file was removed") == 2
    assert "may be lost" not in broker_log(cluster)


def test_a_tail_directory_on_a_disk_is_not_used(monkeypatch):
    # It must not be a tmpfs, which the temporary directory may be.
    directory = Path(__file__).parent
    monkeypatch.setenv("MILLRACE_TAIL_DIR", str(directory))
    with running_cluster(controllers=1) as cluster:
        assert "not a tmpfs" in broker_log(cluster)
        assert not (cluster.data / "broker-1" / "tails").exists()
        checked = subprocess.run([cluster.binary("millrace-broker"), "check"], capture_output=True, text=True, check=True)
    assert f"!!  shared memory  {directory}: not a tmpfs" in checked.stdout
