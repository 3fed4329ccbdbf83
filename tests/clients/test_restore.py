"""Controllers restored from an older copy: brokers halt, and `restore --data` brings the cluster back."""

import contextlib
import os
import shutil
import signal
import subprocess

import pytest

import wire
from cluster import running_cluster, script, wait_until
from test_moves import create, metric, operate
from wire import NONE, Connection, batch

AHEAD = "millrace_metadata_ahead_of_controllers"
BROKERS = (1, 2, 3)
DELETE_RECORDS = 21
GROUP = "readers"


def controllers(cluster):
    return range(1, cluster.controllers + 1)


def stop(cluster, kind, numbers):
    for number in numbers:
        os.kill(cluster.pid(kind, number), signal.SIGTERM)
    wait_until(lambda: not any(cluster.is_running(kind, number) for number in numbers), f"every {kind} to exit")


def start(cluster, kind, numbers):
    """Does not wait for readiness, which a halted broker or a lone voter never reaches."""
    for number in numbers:
        script("start", kind, number, "--no-wait", "--data", cluster.data)
    wait_until(lambda: all(cluster.http(kind, number, "/healthz") for number in numbers), f"every {kind} to listen")


def is_well(cluster):
    with contextlib.suppress(AssertionError):
        return operate(cluster, "status")
    return None


def back_up(cluster, directory):
    for number in controllers(cluster):
        wait_until(lambda: is_well(cluster), "every controller to catch up")
        stop(cluster, "controller", [number])
        shutil.copytree(cluster.data / f"controller-{number}", directory / f"controller-{number}")
        cluster.start("controller", number)
        # Each backup then has other offsets.
        commit(cluster, "replicated", number)
    shutil.copytree(directory / f"controller-{cluster.controllers}", directory / "newest-backup")


def put_back(cluster, directory):
    for number in controllers(cluster):
        shutil.rmtree(cluster.data / f"controller-{number}")
        shutil.copytree(directory / f"controller-{number}", cluster.data / f"controller-{number}")


def copy_images(cluster, directory):
    (directory / "images").mkdir(exist_ok=True)
    for number in range(1, cluster.brokers + 1):
        shutil.copy(cluster.data / f"broker-{number}" / "metadata.image", directory / "images" / f"broker-{number}.image")


def restore(cluster, directory, number):
    images = sorted(it.relative_to(directory) for it in directory.glob("images/*.image"))
    return run_on_directory(cluster, directory, number, "restore", "--metadata", *images, "--offsets-from", "newest-backup", "--yes")


def copy_survivor(cluster, directory, number):
    return run_on_directory(cluster, directory, number, "backup", "--to", "newest-backup")


def run_on_directory(cluster, directory, number, *arguments):
    command = [cluster.binary("millrace"), *arguments, "--data", cluster.data / f"controller-{number}"]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=60, check=False)


def on_some_broker(cluster, request, what):
    """The rest of the first response whose error code is NONE."""

    def attempt():
        for broker in range(1, cluster.brokers + 1):
            with Connection(cluster, broker=broker) as connection:
                error, *rest = request(connection)
            if error == NONE:
                return rest
        return None

    return wait_until(attempt, what)


def write(cluster, topic, value, **producer):
    return on_some_broker(cluster, lambda connection: connection.produce(topic, batch([value], **producer)), f"a write to {topic}")[0]


def assert_stored(cluster, topic, values):
    def has_all():
        _, records = on_some_broker(cluster, lambda connection: connection.fetch(topic), f"a read of {topic}")
        return all(value in records for value in values)

    wait_until(has_all, f"{values} in {topic}")


def init_producer(connection):
    response = connection.exchange(wire.init_producer_id_request())
    response.take("i")
    return response.take("h"), response.take("q")


def delete_records_request(topic, before):
    partitions = wire.array(wire.i32(0) + wire.i64(before))
    return wire.header(DELETE_RECORDS, 1) + wire.array(wire.string(topic) + partitions) + wire.i32(1_000)


def first_partition(response):
    response.take("i"), response.string(), response.take("i"), response.take("i")
    return response


def commit(cluster, topic, offset):
    request = wire.commit_request(GROUP, topic, offset)
    on_some_broker(cluster, lambda connection: (first_partition(connection.exchange(request)).take("h"), offset), "a commit")


def committed(cluster, topic):
    def fetch(connection):
        response = connection.exchange(wire.fetch_offset_request(GROUP, topic))
        if response.take("i") == 0:
            return response.take("h"), None
        response.string(), response.take("i"), response.take("i")
        offset, _ = response.take("q"), response.string()
        return response.take("h") or response.take("h"), offset

    return on_some_broker(cluster, fetch, "the committed offset")[0]


@pytest.mark.parametrize(("voters", "brokers_keep_running"), [(1, False), (3, True)])
def test_brokers_halt_until_the_controllers_are_restored(tmp_path, voters, brokers_keep_running):
    with running_cluster(controllers=voters, brokers=len(BROKERS)) as cluster:
        create(cluster, "moved", [[1]])
        create(cluster, "replicated", [[1, 2, 3]])
        write(cluster, "moved", b"before")
        commit(cluster, "moved", 1)
        back_up(cluster, tmp_path)

        operate(cluster, "reassign", "moved", "--brokers", "2")
        create(cluster, "newer", [[3]])
        cluster.restart("broker", 1)
        (used_id,) = on_some_broker(cluster, init_producer, "a producer id")
        topics = ("moved", "replicated", "newer")
        for topic in topics:
            write(cluster, topic, b"after", producer_id=used_id, producer_epoch=0, base_sequence=0)

        if not brokers_keep_running:
            stop(cluster, "broker", BROKERS)
        stop(cluster, "controller", controllers(cluster))
        put_back(cluster, tmp_path)
        start(cluster, "controller", controllers(cluster))
        if not brokers_keep_running:
            start(cluster, "broker", BROKERS)
        for broker in BROKERS:
            wait_until(lambda broker=broker: metric(cluster, broker, AHEAD) == 1, f"broker {broker} to halt")
            assert cluster.http("broker", broker, "/readyz") is None
            with Connection(cluster, broker=broker) as connection:
                assert init_producer(connection)[0] != NONE
                assert connection.produce("moved", batch([b"refused"]))[0] != NONE
                connection.exchange(delete_records_request("moved", 1))
            assert "millrace restore" in (cluster.data / "logs" / f"broker-{broker}.log").read_text()
        assert not list(cluster.data.glob("broker-[23]/stray"))

        if brokers_keep_running:
            wait_until(lambda: b"newer" in (cluster.data / "broker-3" / "metadata.image").read_bytes(), "the image to be stored")
        copy_images(cluster, tmp_path)
        assert "in use" in restore(cluster, tmp_path, 1).stderr
        stop(cluster, "controller", controllers(cluster))
        for number in [1, *controllers(cluster)]:
            done = restore(cluster, tmp_path, number)
            assert done.returncode == 0, done.stderr
        # The controllers with the older backups form a majority first.
        start(cluster, "controller", controllers(cluster)[:2])
        cluster.raft_leader("offsets")
        start(cluster, "controller", controllers(cluster)[2:])

        for broker in BROKERS:
            cluster.wait_ready("broker", broker)
            assert metric(cluster, broker, AHEAD) == 0
            with Connection(cluster, broker=broker) as connection:
                error, new_id = init_producer(connection)
            assert error == NONE and new_id > used_id
        for topic in topics:
            write(cluster, topic, b"resumed", producer_id=new_id, producer_epoch=0, base_sequence=0)
            assert_stored(cluster, topic, [b"after", b"resumed"])
        assert_stored(cluster, "moved", [b"before"])
        assert committed(cluster, "moved") == 1
        commit(cluster, "moved", 2)
        assert voters == 1 or committed(cluster, "replicated") == voters - 1

        stop(cluster, "controller", [1])
        assert "already restored" in restore(cluster, tmp_path, 1).stderr
        cluster.start("controller", 1)


def test_controllers_without_a_backup_are_rebuilt_from_a_broker(tmp_path):
    with running_cluster(controllers=1, brokers=1) as cluster:
        create(cluster, "kept", [[1]])
        write(cluster, "kept", b"before")
        stop(cluster, "broker", [1])
        stop(cluster, "controller", [1])
        shutil.rmtree(cluster.data / "controller-1")
        copy_images(cluster, tmp_path)
        assert "not a controller's data directory" in restore(cluster, tmp_path, 1).stderr
        cluster.start("controller")
        stop(cluster, "controller", [1])
        shutil.copytree(cluster.data / "controller-1", tmp_path / "newest-backup")

        (tmp_path / "images" / "other.image").write_bytes(b"not an image")
        assert "other.image: the file is corrupt" in restore(cluster, tmp_path, 1).stderr
        (tmp_path / "images" / "other.image").unlink()

        # An interrupted command leaves this file.
        (cluster.data / "controller-1" / "restoring").touch()
        with pytest.raises(AssertionError, match="was interrupted"):
            cluster.start("controller")

        assert restore(cluster, tmp_path, 1).returncode == 0
        cluster.start("controller")
        cluster.start("broker")
        assert write(cluster, "kept", b"after") == 1
        assert_stored(cluster, "kept", [b"before", b"after"])


def test_the_survivor_of_three_controllers_restores_every_committed_offset(tmp_path, monkeypatch):
    monkeypatch.setenv("MILLRACE_CONTROLLER_SNAPSHOT_LOG_BYTES", "4096")
    with running_cluster(controllers=3, brokers=1) as cluster:
        for topic in ("early", "late"):
            create(cluster, topic, [[1]])
            write(cluster, topic, b"before")
        commit(cluster, "early", 1)
        leader = cluster.raft_leader("offsets")
        survivor, lost = (number for number in controllers(cluster) if number != leader)
        snapshot = cluster.data / f"controller-{survivor}" / "offsets" / "snapshot"
        wait_until(lambda: [commit(cluster, "late", 1) for _ in range(20)] and snapshot.exists(), "a snapshot of the offsets")

        # From now on a commit needs the survivor. It takes no more snapshots, so the last commit is only in its log.
        monkeypatch.delenv("MILLRACE_CONTROLLER_SNAPSHOT_LOG_BYTES")
        cluster.restart("controller", survivor)
        cluster.kill("controller", lost)
        before = snapshot.read_bytes()
        commit(cluster, "late", 77)
        cluster.kill("controller", survivor)
        cluster.kill("controller", leader)
        assert snapshot.read_bytes() == before
        wait_until(lambda: b"late" in (cluster.data / "broker-1" / "metadata.image").read_bytes(), "the image to be stored")
        cluster.kill("broker")

        done = copy_survivor(cluster, tmp_path, survivor)
        assert done.returncode == 0, done.stderr
        for number in controllers(cluster):
            shutil.rmtree(cluster.data / f"controller-{number}")
        start(cluster, "controller", controllers(cluster))
        for number in controllers(cluster):
            cluster.wait_ready("controller", number)
        stop(cluster, "controller", controllers(cluster))
        copy_images(cluster, tmp_path)
        for number in controllers(cluster):
            done = restore(cluster, tmp_path, number)
            assert done.returncode == 0, done.stderr
        start(cluster, "controller", controllers(cluster))
        cluster.start("broker")

        assert (committed(cluster, "early"), committed(cluster, "late")) == (1, 77)
        commit(cluster, "late", 78)
        assert write(cluster, "late", b"after") == 1


def test_the_offsets_of_another_cluster_are_refused(tmp_path):
    with running_cluster(controllers=1, brokers=1) as other:
        stop(other, "controller", [1])
        assert copy_survivor(other, tmp_path, 1).returncode == 0
    with running_cluster(controllers=1, brokers=1) as cluster:
        stop(cluster, "controller", [1])
        copy_images(cluster, tmp_path)
        assert "newest-backup belongs to cluster" in restore(cluster, tmp_path, 1).stderr
