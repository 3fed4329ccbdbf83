"""A log reader that stalls stops no server, and a health check notices work that is stuck."""

import contextlib
import os
import re
import signal

import pytest

import faulty_disk
from cluster import free_port, wait_until
from launcher import Launcher, Server
from release_cluster import current_programs


class Pair(Launcher):
    def __init__(self, directory):
        super().__init__(directory, free_port(1, 1), controllers=1, brokers=1)
        self.programs = current_programs()

    def must(self, program, *words):
        done = self.execute(program, *words, seconds=30, stdin="value\n")
        assert done.returncode == 0, done.stderr


@pytest.fixture
def pair(tmp_path):
    pair = Pair(tmp_path)
    pair.logs.mkdir()
    yield pair
    pair.kill_all()
    pair.remove()


class LogPipe(contextlib.AbstractContextManager):
    """A named pipe in place of a log file. It starts full, and is read only on demand."""

    def __init__(self, path):
        os.mkfifo(path)
        self.descriptor, self.text = os.open(path, os.O_RDWR | os.O_NONBLOCK), ""
        self.fill()

    def __exit__(self, *_):
        os.close(self.descriptor)

    def fill(self):
        for size in (4096, 1):
            with contextlib.suppress(BlockingIOError):
                while True:
                    os.write(self.descriptor, b"\n" * size)

    def read_until(self, wanted):
        def has_arrived():
            with contextlib.suppress(BlockingIOError):
                self.text += os.read(self.descriptor, 1 << 16).decode(errors="replace")
            return wanted in self.text

        wait_until(has_arrived, f"`{wanted}` in the log", every=0.001)


def test_servers_work_and_stop_while_their_logs_are_not_read(pair):
    def dropped(kind):
        page = pair.http("controller", 1, "/metrics") or ""
        return sum(map(int, re.findall(rf'^millrace_log_lines_dropped_total{{kind="{kind}"}} (\d+)', page, re.MULTILINE)))

    with LogPipe(pair.log_file("controller", 1)) as controller_log, LogPipe(pair.log_file("broker", 1)) as broker_log:
        controller = pair.spawn("controller", 1, environment={"MILLRACE_LOG": "trace"})
        broker = pair.spawn("broker", 1, tail_dir="none")
        wait_until(lambda: pair.http("broker", 1, "/readyz"), "the broker")
        for server in (controller, broker):
            server.send_signal(signal.SIGHUP)
        bootstrap = f"--bootstrap={pair.bootstrap}"
        pair.must("", "topic", "create", "orders", bootstrap)
        pair.must("", "topic", "alter", "orders", "--set", "retention.ms=8d", bootstrap)
        pair.must("", "topic", "produce", "orders", bootstrap)

        wait_until(lambda: dropped("info"), "the queue to overflow", every=0.01)
        pair.must("controller", "configs", "set", "num.partitions=7")
        controller_log.read_until("num.partitions=7")
        controller_log.read_until("log lines were dropped")
        assert dropped("audit") == 0

        broker_log.read_until("broker started")
        pair.kill("broker", how=signal.SIGTERM)
        broker_log.read_until("broker stopped")
        controller_log.fill()
        pair.kill("controller", how=signal.SIGTERM)


def test_a_fatal_error_ends_a_server_whose_log_is_not_read(pair):
    (pair.data / "file").touch()
    with LogPipe(pair.log_file("controller", 1)), LogPipe(pair.log_file("broker", 1)):
        servers = [pair.spawn(kind, 1, data=pair.data / "file") for kind in ("controller", "broker")]
        assert [server.wait(60) for server in servers] == [1, 1]


def test_a_local_cluster_stops_while_its_output_is_not_read(pair):
    command = [pair.binary("millrace"), "dev", "--temporary", "--port", pair.port]
    with LogPipe(pair.logs / "dev"), Server(command, pair.logs / "dev") as dev:
        wait_until(lambda: pair.http("broker", 1, "/readyz"), "the broker")
        assert dev.end(signal.SIGTERM) == 0
    assert pair.http("broker", 1, "/healthz") is None


def test_a_controller_is_unhealthy_while_its_disk_hangs(pair):
    if reason := faulty_disk.missing():
        pytest.skip(reason)
    change = [pair.binary("millrace-controller"), "configs", "set", "num.partitions=2", "--controllers", *pair.controller_addresses()]
    with faulty_disk.StallingDisk(pair.data / "disk", 256) as disk, pair.spawn("controller", 1, data=disk.path / "data"):
        pair.wait_ready("controller")
        with disk.stalled(), Server(change, pair.logs / "change.log"):
            wait_until(lambda: not pair.http("controller", 1, "/healthz"), "the check to fail", every=0.5)
            wait_until(lambda: "Raft group meta is stuck" in pair.log("controller"), "the report")
        wait_until(lambda: pair.http("controller", 1, "/healthz"), "the recovery")
