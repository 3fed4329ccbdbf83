"""`scripts/bench --table` runs at a small size against a real broker. Its figures are not judged here."""

import json
import os
import signal
import subprocess

import faulty_disk
import pytest
from cluster import SCRIPTS
from prerequisites import RDKAFKA_HEADER
from release_cluster import current_programs
from skips import needs

pytestmark = needs("javac", "mvn", "go", RDKAFKA_HEADER)


def start(directory, *arguments):
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs()), "TMPDIR": str(directory / "data")}
    (directory / "data").mkdir()
    command = [SCRIPTS / "bench", "--table", "--seconds", "1", "--out", directory, *arguments]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def test_a_stock_producer_runs_against_millrace(tmp_path):
    bench = start(tmp_path, "--only", "keyed-12", "--server", "millrace", "--rounds", "1")
    stdout, stderr = bench.communicate()
    assert bench.returncode == 0, stderr
    results = json.loads((tmp_path / "table.json").read_text())
    (run,) = results["runs"]["keyed-12"]["millrace"]
    assert run["bytes"] > 0 and run["cpu_seconds_per_gigabyte"] > 0
    assert "| keyed-12 | millrace | " in stdout
    assert results["complete"]


def test_a_capped_row_holds_the_server_to_its_share_of_a_core(tmp_path):
    if not os.access("/sys/fs/cgroup", os.W_OK):
        pytest.skip("needs root and cgroups")
    bench = start(tmp_path, "--only", "bulk-8-capped", "--server", "millrace", "--rounds", "1")
    _, stderr = bench.communicate()
    assert bench.returncode == 0, stderr
    (run,) = json.loads((tmp_path / "table.json").read_text())["runs"]["bulk-8-capped"]["millrace"]
    assert run["bytes"] > 0 and 0 < run["server_cores"] < 0.2


def test_a_row_with_a_slow_device_waits_for_it(tmp_path):
    if reason := faulty_disk.missing():
        pytest.skip(reason)
    bench = start(tmp_path, "--only", "transactions-librdkafka-1-1ms", "--server", "millrace", "--rounds", "1")
    _, stderr = bench.communicate()
    assert bench.returncode == 0, stderr
    (run,) = json.loads((tmp_path / "table.json").read_text())["runs"]["transactions-librdkafka-1-1ms"]["millrace"]
    # A commit waits three times, and a busy host only adds to that.
    assert run["p50_ms"] > 3
    assert list((tmp_path / "data").iterdir()) == []


def test_an_interrupted_benchmark_keeps_its_results_and_removes_its_data(tmp_path):
    bench = start(tmp_path, "--only", "quiet-1", "--rounds", "100")
    assert any("round 1 of 100" in line for line in bench.stderr)
    bench.send_signal(signal.SIGTERM)
    bench.communicate()
    assert bench.returncode == 1
    results = json.loads((tmp_path / "table.json").read_text())
    first = results["runs"]["quiet-1"]["millrace"][0]
    assert first["p99_ms"] >= first["p50_ms"] > 0 and first["unfinished"] == 0
    assert not results["complete"]
    assert list((tmp_path / "data").iterdir()) == []
