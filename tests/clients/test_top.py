"""`millrace top` in tmux, through the profile that `millrace dev` writes, and `millrace dev status`."""

import os
import re
import shlex
import signal
import subprocess
import threading
from pathlib import Path

import pytest

from cluster import running_cluster, wait_until
from millrace_command import error, output, program, result
from test_crash import Load


class Terminal:
    def __init__(self, socket):
        self.socket = socket

    def tmux(self, *arguments):
        command = ["tmux", "-u", "-f", "/dev/null", "-S", self.socket, *arguments]
        return subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=60, check=True).stdout

    def press(self, *keys):
        self.tmux("send-keys", *keys)

    def screen(self):
        return self.tmux("capture-pane", "-p")

    def wait_for(self, pattern):
        try:
            wait_until(lambda: re.search(pattern, self.screen()), pattern, every=0.2)
        finally:
            print(self.screen())


@pytest.fixture
def terminal(tmp_path, monkeypatch):
    # tmux runs commands with the user's shell, which may be fish or nologin.
    monkeypatch.setenv("SHELL", "/bin/sh")
    started = Terminal(tmp_path / "tmux")
    started.tmux("new-session", "-d", "-x", 100, "-y", 30, "sh")
    yield started
    started.tmux("kill-server")


def test_top_follows_the_cluster_and_restores_the_terminal(terminal):
    with running_cluster(controllers=1, brokers=2) as cluster:
        profile = ["--profile", cluster.data / "profile.toml"]
        assert "needs a terminal" in error("top", *profile)
        output("topic", "create", "busy", "-p", 4, *profile)
        output("topic", "create", "calm", "-p", 1, "-r", 1, "-c", "follower.replication.throttled.replicas=*", *profile)
        output("topic", "produce", "calm", *profile, stdin=(b"x" * 100_000 + b"\n") * 20)
        output("topic", "consume", "calm", "-p", 0, "-n", 3, "--group", "slow\x1b[2J", *profile)
        terminal.press(shlex.join(map(str, [program(), "top", "--interval", "300ms", *profile])) + "; echo status $?", "Enter")
        terminal.wait_for(r"2 brokers, 2 topics, 5 partitions")
        terminal.wait_for(r"slow\\.*2J +Empty +17")
        terminal.wait_for(r"│2 +0 +\d+% +\d")

        load = Load(cluster, "busy", idempotent=True, pause=0.01)
        terminal.wait_for(r"busy +4 +[1-9]\d* ")
        terminal.press("6")
        terminal.wait_for(r"│rdkafka +User:ANONYMOUS +\d+ +[1-9]\d* +[1-9]\S+ +[1-9]\S+ +0% +0 ")
        terminal.press("0")
        load.stop()

        (partition,) = result("topic", "describe", "calm", *profile)["partitions"]
        source, destination = partition["leader"], 3 - partition["leader"]
        output("cluster", "config", "--set", "follower.replication.throttled.rate=1", *profile)
        output("partition", "move", "calm", "-p", 0, "--replicas", destination, "--no-wait", *profile)
        terminal.wait_for(rf"calm-0 +{source} +{destination} +\S+ of 1\.9M +operator")

        terminal.press("3")
        wait_until(lambda: "Brokers" not in terminal.screen(), "one table")
        terminal.tmux("resize-window", "-x", 10, "-y", 3)
        terminal.press("Down", "NPage", "0")
        terminal.tmux("resize-window", "-x", 100, "-y", 30)
        assert [it["state"] for it in result("dev", "status", "--data", cluster.data)] == ["ready"] * 3
        cluster.kill("broker", 2)
        terminal.wait_for(r"│2 +DOWN")
        assert "broker 2 is stopped" in error("dev", "status", "--data", cluster.data)
        cluster.kill("broker", 1)
        terminal.wait_for("outdated: no sample from the brokers")

        terminal.press("q")
        terminal.wait_for("status 0")
        terminal.press("echo typed", "Enter")
        terminal.wait_for(r"echo typed\ntyped")
        assert "Topics" not in terminal.screen()


def test_top_notices_a_silent_broker_and_ends_with_its_terminal(terminal, tmp_path):
    with running_cluster(controllers=1, brokers=1) as cluster:
        command = shlex.join(map(str, [program(), "top", "--profile", cluster.data / "profile.toml"]))
        terminal.tmux("new-window", f"echo $$ > {tmp_path}/pid; exec {command}")
        terminal.wait_for("1 brokers")
        os.kill(cluster.pid("broker", 1), signal.SIGSTOP)
        try:
            terminal.wait_for(r"outdated: the last sample is \d+ s old")
        finally:
            os.kill(cluster.pid("broker", 1), signal.SIGCONT)
        status = Path(f"/proc/{int((tmp_path / 'pid').read_text())}/status")
        terminal.tmux("kill-window")

        def has_ended():
            try:
                return "zombie" in status.read_text()
            except OSError:
                return True

        wait_until(has_ended, "top to end")


def test_top_reads_keys_that_arrive_with_a_resize(terminal, tmp_path):
    with running_cluster(controllers=1, brokers=1) as cluster:
        command = shlex.join(map(str, [program(), "top", "--profile", cluster.data / "profile.toml"]))
        terminal.tmux("new-window", f"echo $$ > {tmp_path}/pid; exec {command}")
        terminal.wait_for("1 Brokers")
        pid = int((tmp_path / "pid").read_text())
        for key, title in [("3", "3 Topics"), ("4", "4 Groups")] * 10:
            pressing = threading.Thread(target=terminal.press, args=[key])
            pressing.start()
            while pressing.is_alive():
                os.kill(pid, signal.SIGWINCH)
            terminal.wait_for(f"\n┌ {title}[^┌]*$")
