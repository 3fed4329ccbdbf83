"""Servers do not trust a data directory that is gone, empty or someone else's."""

import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest

from launcher import SECONDS_MAX, wait_until
from release_cluster import ReleaseCluster, current_programs
from test_moves import create
from wire import NONE, Connection, batch

AS_INSTALLED = {"MILLRACE_CONTROLLER_AUTO_INIT": "false", "MILLRACE_TAIL_DIR": "none"}
NOBODY = 65534


@pytest.fixture
def single(tmp_path):
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=1) as cluster:
        cluster.start_all()
        create(cluster, "orders", [[1]])
        assert wait_until(lambda: produce(cluster) == NONE, "a write")
        yield cluster


def produce(cluster):
    with Connection(cluster) as connection:
        return connection.produce("orders", batch([b"one"]))[0]


@pytest.mark.parametrize("controllers", [1, 3])
def test_a_cluster_forms_only_on_request(tmp_path, controllers):
    with ReleaseCluster(current_programs(), tmp_path, controllers=controllers, brokers=1) as cluster:
        numbers = range(1, controllers + 1)

        def start_empty():
            for number in numbers:
                cluster.log_file("controller", number).unlink(missing_ok=True)
                cluster.spawn("controller", number, environment=AS_INSTALLED)
            cluster.wait_for_log("millrace quorum init", "controller", 1)
            # `status` waits longer for a leader than a cluster takes to form.
            status = cluster.run("controller", "status")
            assert status.returncode != 0
            assert "quorum init" in status.stdout + status.stderr
            assert not any(cluster.is_ready("controller", it) for it in numbers)

        start_empty()
        assert cluster.ask("quorum", "init") == {"status": "formed"}
        cluster.start_all()
        cluster_id = cluster.ask("status")["cluster_id"]
        assert cluster.ask("quorum", "init") == {"status": "formed"}
        assert cluster.ask("status")["cluster_id"] == cluster_id

        # The hosts boot without their disks.
        cluster.kill_all()
        for number in numbers:
            (tmp_path / f"controller-{number}").rename(tmp_path / f"unmounted-{number}")
        start_empty()


@pytest.mark.parametrize("controllers", [1, 3])
def test_no_cluster_forms_for_a_broker_that_has_data(tmp_path, controllers):
    with ReleaseCluster(current_programs(), tmp_path, controllers=controllers, brokers=1) as cluster:
        numbers = range(1, controllers + 1)
        cluster.start_all()
        create(cluster, "orders", [[1]])
        image = tmp_path / "broker-1/metadata.image"
        wait_until(lambda: image.exists() and b"orders" in image.read_bytes(), "the image to be stored")
        refusal = f"a broker has the data of cluster {cluster.ask('status')['cluster_id']}"
        if controllers > 1:
            # The loss of one disk needs no restore.
            cluster.kill("controller", 1)
            shutil.rmtree(tmp_path / "controller-1")
            cluster.start_all()
            assert cluster.ask("quorum", "init") == {"status": "formed"}
            assert refusal not in cluster.log("controller", 1)
        for number in numbers:
            cluster.kill("controller", number)
            shutil.rmtree(tmp_path / f"controller-{number}")

        # With --auto-init.
        for number in numbers:
            cluster.start("controller", number)
        cluster.wait_for_log(refusal, "controller", 1)
        done = cluster.run("controller", "quorum", "init")
        assert done.returncode == 1 and refusal in done.stderr, done
        cluster.ask("restore", "--metadata", image)
        wait_until(lambda: produce(cluster) == NONE, "a write")


@pytest.mark.parametrize("kind", ["broker", "controller"])
@pytest.mark.parametrize("remove", [shutil.rmtree, lambda it: it.rename(f"{it}.moved")], ids=["removed", "moved"])
def test_a_server_exits_when_its_directory_is_gone(single, kind, remove):
    # A running server may create a file in a directory that is being removed, which fails the removal.
    single.processes[kind, 1].send_signal(signal.SIGSTOP)
    os.waitpid(single.processes[kind, 1].pid, os.WUNTRACED)
    remove(single.data / f"{kind}-1")
    single.processes[kind, 1].send_signal(signal.SIGCONT)
    assert single.processes[kind, 1].wait(SECONDS_MAX) != 0
    assert f"removed, moved or unmounted while the {kind} ran" in single.log(kind)


def test_a_partition_goes_offline_when_its_files_are_gone(single):
    (segment,) = (single.data / "broker-1").glob("topics/orders-*/0/*.log")
    segment.unlink()
    wait_until(lambda: produce(single) != NONE, "a refused write", every=0.5)
    single.wait_for_log("its files were removed or moved")
    assert single.run("controller", "status").returncode != 0


def test_a_removed_broker_stays_out_until_it_is_admitted(tmp_path):
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=2) as cluster:
        cluster.start_all()
        cluster.stop("broker", 2)
        wait_until(lambda: cluster.run("controller", "brokers", "remove", 2).returncode == 0, "the removal")
        cluster.stop("controller", 1)
        cluster.start("controller", 1)
        cluster.start("broker", 2)
        assert cluster.processes["broker", 2].wait(SECONDS_MAX) != 0
        assert "brokers admit 2" in cluster.log("broker", 2)
        assert len(cluster.ask("brokers")) == 1
        cluster.ask("brokers", "admit", 2)
        cluster.start("broker", 2)
        cluster.wait_ready("broker", 2)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(("kind", "pattern"), [("controller", "meta/log/*.wal"), ("broker", "replicas.checkpoint")])
def test_a_file_of_another_user_is_named(single, kind, pattern):
    single.stop(kind, 1)
    # pytest's directories admit only their owner.
    with tempfile.TemporaryDirectory(prefix="millrace-") as name:
        home = Path(name)
        data = shutil.copytree(single.data / f"{kind}-1", home / "data")
        shutil.copy(single.binary(f"millrace-{kind}"), home)
        foreign = next(data.glob(pattern))
        foreign.chmod(0o600)
        for path in {home, *home.rglob("*")} - {foreign}:
            os.chown(path, NOBODY, NOBODY)
        single.programs = home
        prefix = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        assert single.spawn(kind, 1, prefix=prefix, environment=AS_INSTALLED, data=data).wait(SECONDS_MAX) != 0
    message = single.log(kind).splitlines()[-1]
    assert str(foreign) in message and "chown" in message and "corrupt" not in message
