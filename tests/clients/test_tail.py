"""A broker's shared memory for recent records: how it grows and shrinks, and that nobody else takes it away."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from cluster import free_port, running_cluster, wait_until
from millrace_command import output, result

MIB = 1 << 20


@pytest.fixture
def memory(tmp_path, monkeypatch):
    """Shared memory of the test's own, which it can fill."""
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "tails", tmp_path], capture_output=True, check=False).returncode:
        pytest.skip("this user may not mount a file system")
    monkeypatch.setenv("MILLRACE_TAIL_DIR", str(tmp_path))
    monkeypatch.setenv("MILLRACE_SHARDS", "1")
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def tail_bytes(cluster):
    lines = cluster.http("broker", 1, "/metrics").splitlines()
    return sum(int(line.rsplit(" ", 1)[1]) for line in lines if line.startswith("millrace_tail_bytes{"))


class Numbers:
    """Large records, each of which is its number again and again."""

    def __init__(self, cluster):
        self.kcat, self.sent = ["kcat", "-q", "-b", cluster.bootstrap, "-t", "numbers", "-p", "0"], b""

    def produce(self, mib):
        first = self.sent.count(b"\n")
        lines = b"".join(b"%8d" % number * (MIB // 64) + b"\n" for number in range(first, first + 8 * mib))
        subprocess.run([*self.kcat, "-P", "-X", "acks=1", "-X", "max.in.flight=1"], input=lines, check=True, timeout=120)
        self.sent += lines

    def are_there(self):
        return subprocess.run([*self.kcat, "-C", "-e", "-o", "beginning"], capture_output=True, check=True, timeout=120).stdout == self.sent

    def lag_until_grown(self, cluster):
        """Reads what is long out of memory, while more comes."""
        least = tail_bytes(cluster)
        for _ in range(10):
            with subprocess.Popen([*self.kcat, "-C", "-e", "-o", "beginning"], stdout=subprocess.DEVNULL):
                self.produce(30)
            if tail_bytes(cluster) > least:
                return
        raise AssertionError(f"it has not grown from {least // MIB} MiB, and is at {tail_bytes(cluster) // MIB} MiB")


def test_it_grows_for_consumers_that_lag_and_shrinks_when_others_need_the_room(memory):
    with running_cluster(controllers=1) as cluster:
        numbers, least = Numbers(cluster), tail_bytes(cluster)
        numbers.produce(150)
        assert tail_bytes(cluster) == least, "nobody reads"
        numbers.lag_until_grown(cluster)
        numbers.produce(10)
        with (memory / "other").open("wb") as other:
            def is_given_back():
                free = shutil.disk_usage(memory).free
                os.posix_fallocate(other.fileno(), other.seek(0, os.SEEK_END), max(1, free - 20 * MIB))
                return tail_bytes(cluster) == least
            wait_until(is_given_back, "memory to be given back")
        (memory / "other").unlink()
        assert shutil.disk_usage(memory).used < least + 8 * MIB
        wait_until(numbers.are_there, "all records to be read")
        numbers.lag_until_grown(cluster)
        numbers.produce(10)
        cluster.restart("broker")
        wait_until(numbers.are_there, "all records to be read after a kill")


def test_it_does_not_grow_for_a_replica_that_the_balancer_moves(memory):
    with running_cluster(controllers=1, brokers=2) as cluster:
        profile = ["--profile", cluster.data / "profile.toml"]
        cluster.ignore_disk_use()
        output("brokers", "cordon", 2, *profile)
        output("cluster", "config", "--set", f"balancer.bytes.per.second={50 * MIB}", *profile)
        output("topic", "create", "numbers", "-p", 1, "-r", 1, *profile)
        numbers, least = Numbers(cluster), tail_bytes(cluster)
        numbers.produce(250)
        output("brokers", "uncordon", 2, *profile)
        output("cluster", "config", "--broker", 1, "--set", "balancer.broker.state=decommission", *profile)

        def has_moved():
            numbers.produce(5)
            return result("topic", "describe", "numbers", *profile)["partitions"][0]["replicas"] == [2]

        wait_until(has_moved, "the move to end")
        assert tail_bytes(cluster) == least


def test_a_broker_on_a_copy_of_the_data_leaves_it_alone(tmp_path):
    """The second one found its files' names taken, and removed what had them."""
    with running_cluster(controllers=1) as cluster:
        data = cluster.data / "broker-1"
        files = [Path(line) for line in (data / "tails").read_text().splitlines()]
        shutil.copy(data / "disk.id", tmp_path)
        port = free_port(1, 1)
        command = [cluster.binary("millrace-broker"), "--id", "1", "--data", tmp_path, "--listen", f"127.0.0.1:{port}",
                   "--controllers", f"127.0.0.1:{port + 3000}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as second:
            started = any("broker started" in line for line in second.stdout)
            second.kill()
        assert started and files and all(file.exists() for file in files)
