"""`scripts/bench --profiles`: that its conditions take effect, and one short run of its check."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import time

import faulty_disk
import hosts
import pytest
from cluster import ROOT, SCRIPTS
from release_cluster import current_programs

sys.path[:0] = [str(ROOT / "bench"), str(ROOT / "tests/conformance"), str(ROOT / "tests")]

from driver.incidents import accounting  # noqa: E402
from driver.incidents.accounting import Ack, RecordId  # noqa: E402
from driver.suites.profiles import faults_of  # noqa: E402

OBSTACLE = hosts.missing() or faulty_disk.missing()
needs_root = pytest.mark.skipif(OBSTACLE is not None, reason=str(OBSTACLE))


def test_writes_have_resumed_when_each_partition_has_acknowledged_a_later_record():
    acks = [Ack(RecordId(0, ""), 11, 14), Ack(RecordId(0, ""), 11, 12), Ack(RecordId(1, ""), 9, 11)]
    assert accounting.resumed_at(acks, 2, 10) is None
    assert accounting.resumed_at([*acks, Ack(RecordId(1, ""), 11, 13)], 2, 10) == 13


@pytest.mark.parametrize(
    "fault",
    [{"lost": 1}, {"elections": 1}, {"fenced": 1}, {"false_alarms": ["down"]}, {"site_resume_seconds": 2.1}, {"acks_all": {"lost": 1}}],
)
def test_each_broken_promise_fails_a_run(fault):
    run = {"lost": 0, "elections": 0, "fenced": 0, "site_resume_seconds": 2, "resume_seconds_max": 2}
    assert faults_of(run) == []
    assert len(faults_of(run | fault)) == 1


@contextlib.contextmanager
def connected(network, port=1):
    """Both ends of a connection between the hosts `one` and `two`."""
    with network.entered("two"):
        listener = socket.create_server((network.address("two"), port))
    with listener, network.entered("one"), socket.create_connection(listener.getsockname(), 60) as near, listener.accept()[0] as far:
        yield near, far


@needs_root
def test_only_packets_between_sites_are_delayed_also_after_the_repair_of_a_cut():
    with hosts.Network(["one", "two", "far"]) as network:
        network.spread([["one", "two"], ["far"]], 600_000, 0)
        network.separate(["one"], ["two"])
        network.heal()
        with connected(network) as (near, far):
            near.send(b"soon")
            assert far.recv(4) == b"soon"
        # Without the delay, the host would refuse it.
        with network.entered("one"), pytest.raises(TimeoutError):
            socket.create_connection((network.address("far"), 1), 0.3)


@needs_root
def test_the_firewall_silently_drops_only_an_idle_connection():
    with hosts.Network(["one", "two"]) as network:
        network.drop_idle_connections(1)
        with connected(network) as (near, far):
            time.sleep(1.5)
            near.send(b"late")
            far.settimeout(0.3)
            with pytest.raises(TimeoutError):
                far.recv(4)
        network.drop_idle_connections(600)
        with connected(network, port=2) as (near, far):
            near.send(b"soon")
            assert far.recv(4) == b"soon"


@needs_root
def test_a_disk_with_slow_flushes_keeps_flushed_data_in_a_power_loss(tmp_path):
    with faulty_disk.Disk(tmp_path / "disk", 16, flush_seconds=0.01) as disk:
        file = disk.path / "file"
        file.write_text("flushed")
        hosts.do("sync", file, disk.path)
        disk.fail()
        disk.remount()
        assert file.read_text() == "flushed"


@needs_root
def test_a_distant_cluster_without_dns_or_log_readers_survives_the_loss_of_a_site(tmp_path):
    # Elections and the time until writes resume depend on the machine's load, so only the benchmark judges them.
    flags = ["--only=combined", "--kill=site", "--quiet-seconds=0", "--samples=1", "--seconds-max=120", "--out", tmp_path]
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    done = subprocess.run([SCRIPTS / "bench", "--profiles", *flags], env=environment, capture_output=True, text=True)
    (run,) = json.loads((tmp_path / "profiles.json").read_text())["combined"]["check"]
    assert "error" not in run, done.stderr
    assert run["acknowledged"] > 0
    assert run["lost"] == 0
    assert "| combined |" in done.stdout
