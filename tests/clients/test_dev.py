"""`millrace dev` in the foreground, its errors, and the scripts that wrap it."""

import shlex
import shutil
import signal
import socket
import subprocess

import pytest

from cluster import Cluster, running_cluster, script, wait_until
from millrace_command import SECONDS_MAX, error, output, program, result, run


@pytest.fixture
def local():
    cluster = Cluster(controllers=1, brokers=2)
    yield cluster
    if (cluster.data / "cluster.env").exists():
        cluster.stop()
    cluster.remove()


def flags(cluster):
    return ["--data", str(cluster.data), "--port", str(cluster.port), "--controllers", "1", "--shards", "1"]


def test_ctrl_c_stops_the_cluster_and_the_directory_remembers_it(local):
    with subprocess.Popen([program(), "dev", *flags(local)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as dev:
        try:
            assert dev.stdout.readline() == f"bootstrap: {local.bootstrap}\n"
            assert "already runs" in error("dev", "--data", local.data)
            assert "broker 1 already runs" in error("dev", "start", "broker", 1, "--data", local.data)
            assert "has no broker 2" in error("dev", "kill", "broker", 2, "--data", local.data)
            output("dev", "kill", "broker", 1, "--data", local.data)
            output("dev", "start", "broker", 1, "--data", local.data)
        finally:
            dev.send_signal(signal.SIGINT)
        printed, said = dev.communicate(timeout=SECONDS_MAX)
    assert printed.endswith("stopped\n")
    assert "broker 1 ended (signal: 9" in said
    assert dev.returncode == 0
    assert local.http("broker", 1, "/healthz") is None and local.http("controller", 1, "/healthz") is None
    assert (local.data / "secret").stat().st_mode & 0o777 == 0o600
    assert output("dev", "stop", "--data", local.data).startswith(b"nothing runs")
    assert f"was made with --port {local.port}" in error("dev", "--data", local.data, "--port", local.port + 1)


def test_sigterm_during_the_start_leaves_no_process(local):
    with subprocess.Popen([program(), "dev", *flags(local)], stdout=subprocess.PIPE, text=True) as dev:
        wait_until((local.data / "secret").exists, "the first process", every=0)
        dev.terminate()
        assert dev.communicate(timeout=SECONDS_MAX)[0].endswith("stopped\n")
    assert dev.returncode == 0
    assert subprocess.run(["pgrep", "-f", f"{local.data}/"]).returncode == 1


def test_a_restart_with_fewer_brokers_warns_and_the_directory_may_start_with_a_tilde(local, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(local.data.parent))
    monkeypatch.chdir(tmp_path)
    data = f"--data=~/{local.data.name}"
    output("dev", "--detach", *flags(local), "--brokers", 2, data)
    assert script("stop", data) == "stopped\n"
    done = run("dev", "--detach", "--brokers", 1, data)
    assert done.returncode == 0 and b"starting 1 of the 2 brokers" in done.stderr
    assert list(tmp_path.iterdir()) == []


def test_start_fails_if_the_process_ends_before_it_is_ready(local):
    output("dev", "--detach", *flags(local))
    local.stop()
    command = [program(), "dev", "start", "broker", "1", "--data", local.data]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as start:
        # Without a controller, the broker is alive and never ready.
        wait_until(lambda: local.http("broker", 1, "/healthz"), "the broker", every=0.5)
        local.kill("broker")
        assert "broker 1 ended while starting" in start.communicate(timeout=SECONDS_MAX)[1]
    assert start.returncode == 1


def test_a_port_in_use_is_named_and_not_remembered(local):
    with socket.create_server(("127.0.0.1", local.port + 1000)):
        assert f"127.0.0.1:{local.port + 1000} is in use" in error("dev", *flags(local))
    assert "no cluster in" in error("dev", "stop", "--data", local.data)


def test_a_process_that_fails_to_start_shows_its_log(local, monkeypatch):
    monkeypatch.setenv("MILLRACE_CONTROLLER_SESSION_MS", "never")
    said = error("dev", *flags(local))
    assert "controller 1 ended while starting" in said and "never" in said
    assert local.http("broker", 1, "/healthz") is None


def test_every_subcommand_prints_json(local):
    data = ["--data", local.data]
    started = result("dev", "--detach", *flags(local))
    assert started["bootstrap"] == local.bootstrap and started["security"] is None
    assert result("topic", "list", "--profile", started["profile"]) == []
    assert result("dev", "kill", "broker", 1, *data) == {"process": "broker 1", "state": "stopped", "pid": None}
    assert result("dev", "start", "broker", 1, *data) == {"process": "broker 1", "state": "ready", "pid": local.pid()}
    assert [it["state"] for it in result("dev", "status", *data)] == ["ready"] * 2
    local.kill("broker")
    assert result("dev", "start", "broker", 1, "--no-wait", *data)["state"] == "started"
    assert result("dev", "stop", *data) == {"data": started["data"], "was_running": True, "deleted": False}
    assert result("dev", "stop", *data)["was_running"] is False


def test_only_a_new_cluster_forms_without_waiting_for_an_existing_one(local):
    output("dev", "--detach", *flags(local))
    log = local.data / "logs/controller-1.log"
    assert "waiting briefly" not in log.read_text()
    local.kill("broker")
    local.kill("controller")
    shutil.rmtree(local.data / "controller-1")
    local.start("controller")
    assert "waiting briefly" in log.read_text()


@pytest.mark.parametrize("knows", [True, False], ids=["after it exited", "while it was down"])
def test_a_cluster_restarts_without_a_removed_controller(knows):
    with running_cluster("--shards", 1) as cluster:
        data = ["--data", cluster.data]
        profile = ["--profile", cluster.data / "profile.toml"]
        if not knows:
            cluster.kill("controller", 3)
        output("quorum", "remove", 3, "--yes", *profile)
        for _ in range(2):
            wait_until(lambda: b"controller 3  ready" not in run("dev", "status", *data).stdout, "the controller to exit")
            cluster.stop()
            output("dev", "--detach", *data)
            wait_until(lambda: b"removed" in run("dev", "status", *data).stdout, "the controller to show as removed")
        assert [it["state"] for it in result("dev", "status", *data)] == ["ready", "ready", "removed", "ready"]
        wait_until(lambda: run("status", *profile).returncode == 0, "a healthy cluster")


def test_the_scripts_run_a_directory_that_has_only_the_servers(local, tmp_path, monkeypatch):
    servers = tmp_path / "older release"
    servers.mkdir()
    for name in ["millrace-broker", "millrace-controller"]:
        (servers / name).write_text(f'#!/bin/sh\ntouch "$0.ran"\nexec {shlex.quote(str(program().with_name(name)))} "$@"\n')
        (servers / name).chmod(0o755)
    monkeypatch.setenv("MILLRACE_BIN", str(servers))
    assert script("run", "--detach", "--shards", 2, *flags(local)) == f"bootstrap: {local.bootstrap}\n"
    local.kill("broker")
    (servers / "millrace-broker.ran").unlink()
    local.start("broker")
    assert (servers / "millrace-broker.ran").exists()
    sourced = subprocess.check_output(["bash", "-c", 'source "$0"; echo "$shards $bin"', local.data / "cluster.env"], text=True)
    assert sourced == f"1 {servers.resolve()}\n"
