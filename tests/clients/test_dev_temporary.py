"""`millrace dev --temporary`: a free port, and nothing left behind however it ends."""

import contextlib
import json
import os
import platform
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from cluster import script, wait_until
from container import container
from millrace_command import SECONDS_MAX, error, output, program, result
from restricted import refuse_io_uring

PWRITEV2 = {"x86_64": 328, "aarch64": 287}

# Runs the real server. The first time, it inherits a socket that has taken its port after `millrace dev` checked it.
PORT_THIEF = """#!{python}
import os, socket, sys
if "--listen" in sys.argv and not os.path.exists(sys.argv[0] + ".port"):
    host, port = sys.argv[sys.argv.index("--listen") + 1].split(":")
    taken = socket.create_server((host, int(port)))
    taken.set_inheritable(True)
    with open(sys.argv[0] + ".port", "w") as file:
        file.write(port)
os.execv({server!r}, sys.argv)
"""


@pytest.fixture(autouse=True)
def with_the_default_registry(monkeypatch):
    monkeypatch.delenv("MILLRACE_DEV_NO_REGISTRY")


@pytest.fixture(autouse=True)
def scratch(tmp_path, monkeypatch):
    """The parent of the temporary directories."""
    directory = tmp_path / "with space"
    directory.mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    yield directory
    for file in directory.glob("*/cluster.env"):
        output("dev", "stop", "--data", file.parent)


@contextlib.contextmanager
def launched(*flags, prefix=()):
    command = [*prefix, program(), "dev", "--temporary", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as dev:
        try:
            yield dev
        finally:
            dev.terminate()


def server_pids(cluster):
    return [it["pid"] for it in result("dev", "status", "--data", cluster["data"])]


def is_running(pid):
    return Path(f"/proc/{pid}/exe").exists()


def test_several_run_at_once_and_each_has_its_own_records(scratch):
    with contextlib.ExitStack() as stack:
        commands = [stack.enter_context(launched("--json")) for _ in range(3)]
        addresses = [json.loads(dev.stdout.readline())["bootstrap"] for dev in commands]
        for address in addresses:
            output("topic", "create", "orders", "-b", address)
            output("topic", "produce", "orders", "-b", address, stdin=address.encode())
        for address in addresses:
            assert output("topic", "consume", "orders", "-e", "-b", address).decode() == f"{address}\n"
    assert list(scratch.iterdir()) == []


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
def test_a_signal_removes_everything(scratch, how):
    with launched("--json") as dev:
        cluster = json.loads(dev.stdout.readline())
        pids = server_pids(cluster)
        assert len(pids) == 3 and Path(cluster["data"]).stat().st_mode & 0o777 == 0o700
        assert not any("/dev/shm" in Path(f"/proc/{pid}/maps").read_text() for pid in pids)
        os.killpg(dev.pid, how)
        assert dev.communicate(timeout=SECONDS_MAX)[0] == ""
    if how == signal.SIGKILL:
        wait_until(lambda: not any(scratch.iterdir()), "the watchdog")
    else:
        assert dev.returncode == 0
    assert list(scratch.iterdir()) == [] and not any(map(is_running, pids))


@pytest.mark.parametrize("crashes", [False, True])
def test_a_crash_prints_the_logs_and_fails_but_a_stop_does_not(scratch, capfd, crashes):
    with launched("--json") as dev:
        cluster = json.loads(dev.stdout.readline())
        if crashes:
            for pid in server_pids(cluster):
                os.kill(pid, signal.SIGKILL)
        else:
            output("dev", "stop", "--data", cluster["data"])
        assert dev.wait(SECONDS_MAX) == int(crashes)
    assert ("broker started" in capfd.readouterr().err) == crashes
    assert list(scratch.iterdir()) == []


def test_a_supervisor_copies_the_logs_and_ends_with_a_server_that_no_command_stopped(scratch, capfd):
    with launched("--json", "--supervise") as dev:
        cluster = json.loads(dev.stdout.readline())
        output("dev", "kill", "controller", 1, "--data", cluster["data"])
        output("dev", "start", "controller", 1, "--data", cluster["data"])
        os.kill(int(Path(cluster["data"], "pids/broker-1").read_text()), signal.SIGKILL)
        assert dev.wait(SECONDS_MAX) == 1
    lines = capfd.readouterr().err.splitlines()
    assert any(line.startswith("broker 1: ") and "broker started" in line for line in lines)
    assert "broker 1 has ended, so the cluster stops" in lines[-1]
    assert list(scratch.iterdir()) == []


def test_it_ends_with_the_process_that_started_it(scratch):
    with launched(prefix=["sh", "-c", '"$@"; true', "sh"]) as parent:
        assert parent.stdout.readline().startswith("bootstrap: 127.0.0.1:")
        assert parent.stdout.readline().startswith("registry: http://127.0.0.1:")
        assert parent.stdout.readline().startswith(f"data: '{scratch}/")
        parent.kill()
        assert parent.communicate(timeout=SECONDS_MAX)[0] == "stopped\n"
    assert list(scratch.iterdir()) == []


def test_a_detached_one_stays_until_it_is_stopped(scratch):
    cluster = json.loads(script("run", "--temporary", "--detach", "--json"))
    pids = server_pids(cluster)
    configs = output("cluster", "config", "--profile", cluster["profile"]).decode()
    assert ["group.initial.rebalance.delay.ms", "0"] in [line.split()[:2] for line in configs.splitlines()]
    assert result("dev", "stop", "--data", cluster["data"])["deleted"] is True
    assert list(scratch.iterdir()) == [] and not any(map(is_running, pids))


@pytest.mark.parametrize("name", ["millrace-broker", "millrace-controller"])
def test_a_port_that_is_taken_during_the_start_is_replaced(tmp_path, scratch, name):
    for each in ("millrace-broker", "millrace-controller"):
        if each != name:
            (tmp_path / each).symlink_to(program().with_name(each))
    (tmp_path / name).write_text(PORT_THIEF.format(python=sys.executable, server=str(program().with_name(name))))
    (tmp_path / name).chmod(0o755)
    cluster = result("dev", "--temporary", "--detach", "--bin-dir", tmp_path)
    assert (tmp_path / f"{name}.port").exists()
    assert list(scratch.iterdir()) == [Path(cluster["data"])]
    assert cluster["bootstrap"] in output("cluster", "status", "-b", cluster["bootstrap"]).decode()
    assert "is in use" in error("dev", "--temporary", "--port", cluster["port"])


def test_it_runs_with_the_system_calls_of_an_emulator():
    command = [program(), "dev", "--temporary", "--detach", "--json"]
    started = subprocess.check_output(command, preexec_fn=lambda: refuse_io_uring((PWRITEV2[platform.machine()],)), timeout=SECONDS_MAX)
    cluster = json.loads(started)
    profile = ["--profile", cluster["profile"]]
    output("topic", "create", "orders", *profile)
    output("topic", "produce", "orders", *profile, stdin=b"record\n")
    output("dev", "kill", "broker", 1, "--data", cluster["data"])
    output("dev", "start", "broker", 1, "--data", cluster["data"])
    assert output("topic", "consume", "orders", "--count", 1, *profile) == b"record\n"


def test_a_failed_start_leaves_nothing(scratch, monkeypatch):
    assert "cannot be used with" in error("dev", "--temporary", "--data", scratch)
    monkeypatch.setenv("MILLRACE_CONTROLLER_SESSION_MS", "never")
    assert "never" in error("dev", "--temporary")
    assert list(scratch.iterdir()) == []


def test_a_directory_of_the_user_is_never_deleted(tmp_path):
    (tmp_path / "cluster.env").write_text("temporary=true\n")
    assert "is not deleted" in error("dev", "stop", "--data", tmp_path)
    assert (tmp_path / "cluster.env").exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_it_runs_in_150_mebibytes(monkeypatch):
    # The container's user cannot enter this test's directory.
    monkeypatch.delenv("TMPDIR")
    with container(memory_mib=150) as box:
        cluster = json.loads(box.output(f"TMPDIR={box.home}", "millrace", "dev", "--temporary", "--detach", "--json"))
        records = b"".join(b"%01000d\n" % number for number in range(5000))
        output("topic", "create", "orders", "-b", cluster["bootstrap"])
        output("topic", "produce", "orders", "-b", cluster["bootstrap"], stdin=records)
        assert output("topic", "consume", "orders", "-e", "-g", "readers", "-b", cluster["bootstrap"]) == records
        assert box.oom_kills() == 0
