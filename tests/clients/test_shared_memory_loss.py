"""Records are acknowledged from shared memory only if it outlives the broker. They survive a kill, or their loss is reported."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

import wire
from cluster import forget_memory, running_cluster, wait_until
from secure import SecureCluster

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


def has_marker(cluster):
    return any((cluster.data / "broker-1").glob("unflushed/*"))


def produce_and_kill(cluster):
    pid = cluster.pid()
    with wire.Connection(cluster) as connection:
        # Until the topic's marker is stored, a record waits for its flush.
        wait_until(lambda: connection.produce(TOPIC, wire.batch([b"filler"])) and has_marker(cluster), "the marker")
        connection.produce(TOPIC, wire.batch([b"filler"]))
        error, _ = connection.produce(TOPIC, wire.batch([b"last"]))
        os.kill(pid, signal.SIGKILL)
    assert error == wire.NONE
    wait_until(lambda: not cluster.is_running(), "the broker to end")


def restart_and_read(cluster):
    cluster.start("broker")
    cluster.wait_ready()
    command = ["kcat", "-q", "-b", cluster.bootstrap, "-t", TOPIC, "-C", "-e", "-o", "beginning"]
    return [it for it in subprocess.run(command, capture_output=True, check=True, timeout=60).stdout.split() if it != b"filler"]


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


def losses(cluster):
    done = cluster.execute("controller", "losses", "--json")
    assert done.returncode == 0, done
    return [(it["topic"], it["cause"]) for it in json.loads(done.stdout)]


def test_lost_memory_is_reported_only_for_topics_that_may_have_lost_records(cluster):
    with wire.Connection(cluster) as connection:
        assert connection.create_topic("idle") == wire.NONE
        wait_until(lambda: connection.produce("idle", wire.batch([b"value"]))[0] == wire.NONE, "a record in the other topic")
    produce_and_kill(cluster)
    assert restart_and_read(cluster) == [b"first", b"last"]
    assert losses(cluster) == []

    with wire.Connection(cluster) as connection:
        assert connection.produce("idle", wire.batch([b"value"]))[0] == wire.NONE
    wait_until(lambda: has_marker(cluster), "the marker of the other topic")
    wait_until(lambda: not has_marker(cluster), "its record to be flushed")
    produce_and_kill(cluster)
    forget_memory(cluster.data)
    restart_and_read(cluster)
    assert losses(cluster) == [(TOPIC, "unflushed-records")]
    status = cluster.execute("controller", "status")
    assert status.returncode != 0 and "data loss" in status.stdout + status.stderr


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_memory_is_used_only_with_evidence_that_it_outlives_the_broker(tmp_path):
    own = f"mount -t tmpfs -o size=200m shm {tmp_path}"
    sandbox = f"{own}; mount --make-shared {tmp_path}; unshare -m --propagation slave"
    with SecureCluster({}, tail_dir=tmp_path) as cluster:
        cluster.kill("broker", how=signal.SIGTERM)
        cluster.spawn("broker", 1, prefix=["unshare", "-m", "sh", "-c", f'{own}; exec "$@"', "sh"])
        cluster.wait_ready()
        assert "not using shared memory" in cluster.log() and not (cluster.data / "broker-1" / "tails").exists()
        check = ["unshare", "-m", "sh", "-c", f'{sandbox} "$@"', "sh", cluster.binary("millrace-broker"), "check", "--tail-dir", tmp_path]
        assert f"{tmp_path} has room" in subprocess.run(check, capture_output=True, text=True, check=True).stdout
