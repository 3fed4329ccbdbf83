"""Which cluster a command without flags reaches while `millrace dev` runs. Each test has a network namespace of its own."""

import contextlib
import os
import pty
import socket
import subprocess
from pathlib import Path

import hosts
import pytest
from cluster import forget_memory
from millrace_command import SECONDS_MAX, error, output, program, result, run

pytestmark = pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a cluster with one topic, and returns what `millrace dev` printed."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("TMPDIR", str(tmp_path))

    def start(name, *flags):
        data = [] if "--temporary" in flags else ["--data", tmp_path / name]
        cluster = result("dev", "--detach", "--controllers", 1, "--shards", 1, *data, *flags)
        output("topic", "create", name, "--profile", cluster["profile"])
        return cluster

    with hosts.Network([]) as network, network.entered():
        try:
            yield start
        finally:
            for file in list(tmp_path.glob("*/cluster.env")):
                output("dev", "stop", "--data", file.parent)
                forget_memory(file.parent)


def topics(*flags):
    return [it["topic"] for it in result("topic", "list", *flags)]


def assert_top_shows(text):
    screen, terminal = pty.openpty()
    subprocess.run(["stty", "rows", "50", "columns", "160"], stdin=terminal, check=True)
    with subprocess.Popen(["timeout", str(SECONDS_MAX), program(), "top"], stdin=terminal, stdout=terminal, stderr=terminal) as top:
        os.close(terminal)
        shown = b""
        with contextlib.suppress(OSError):
            while text.encode() not in shown:
                shown += os.read(screen, 65536)
        top.terminate()
        os.close(screen)
    assert text.encode() in shown, shown


@pytest.mark.parametrize("flags", [[], ["--port", 9192], ["--secure"], ["--temporary", "--secure"]], ids=str)
def test_commands_need_no_flags_until_the_cluster_stops(start, tmp_path, flags):
    cluster = start("orders", *flags)
    assert topics() == ["orders"]
    assert cluster["controllers"] in output("status").decode()
    assert cluster["bootstrap"] in output("brokers").decode()
    assert_top_shows("orders")
    assert cluster["profile"] in run("topic", "create", "other").stderr.decode(), "a change names its cluster"
    output("dev", "stop", "--data", cluster["data"])
    assert "--controllers" in error("status")
    assert "127.0.0.1:9092" in error("topic", "list")
    assert not (tmp_path / "config").exists()


def test_flags_variables_and_the_current_profile_come_first(start, tmp_path, monkeypatch):
    other = start("other", "--port", 9192)
    output("profile", "create", "other", "-b", other["bootstrap"])
    output("profile", "use", "other")
    started = run("dev", "--detach", "--data", tmp_path / "local", "--controllers", 1, "--shards", 1)
    assert b"still use the current profile other" in started.stderr
    assert topics() == ["other"]
    assert "--controllers" in error("status"), "the profile is not completed from the local cluster"
    monkeypatch.chdir(tmp_path / "config")
    output("profile", "create", "elsewhere", "-b", "127.0.0.1:9292")
    output("topic", "create", "own", "--profile", "other")
    output("topic", "delete", "own")
    output("profile", "use", "elsewhere")
    assert "`millrace dev` runs in this directory" in error("topic", "delete", "other")
    output("profile", "use")
    assert topics() == []
    assert topics("-b", other["bootstrap"]) == ["other"]
    monkeypatch.setenv("MILLRACE_BOOTSTRAP", other["bootstrap"])
    assert topics() == ["other"]
    assert "--controllers" in error("status")


def test_the_default_address_keeps_its_meaning(start):
    local = start("local", "--port", 9192)
    with socket.create_server(("127.0.0.1", 9092)):
        assert f"another program listens on 127.0.0.1:9092; add --profile {local['profile']}" in error("status")
    default = start("default")
    assert topics() == ["default"]
    assert f"--profile {default['profile']} or --profile {local['profile']}" in error("topic", "delete", "default")
    # Now its broker is like one that `millrace dev` did not start.
    parameters = Path(default["data"], "cluster.env")
    hidden = parameters.rename(parameters.with_name("hidden"))
    try:
        assert topics() == ["default"]
        assert "--controllers" in error("status")
        assert "more than one cluster" in error("topic", "delete", "default")
        assert "more than one cluster" in error("topic", "produce", "default", stdin=b"x")
    finally:
        hidden.rename(parameters)


def test_one_of_several_clusters_is_not_guessed(start):
    first = start("first", "--port", 9192)
    start("throwaway", "--temporary")
    assert topics() == ["first"]
    second = start("second", "--port", 9292)
    for command in (["status"], ["topic", "delete", "first"]):
        assert f"add --profile {first['profile']} or --profile {second['profile']}" in error(*command)
