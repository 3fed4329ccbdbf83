"""`scripts/bench --security` runs at a small size against a real broker. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs
from skips import needs

pytestmark = needs("go", "openssl")


def bench(*arguments):
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    command = [SCRIPTS / "bench", "--security", *map(str, arguments)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_a_small_run_reports_throughput_and_the_cipher(tmp_path):
    done = bench("--only", "throughput", "--server", "millrace-cached", "--rounds", 1, "--seconds", 1, "--out", tmp_path)
    assert done.returncode == 0, done.stderr
    assert "| throughput | millrace-cached | " in done.stdout and "TLS 1.3, TLS_" in done.stdout
    (run,) = json.loads((tmp_path / "security.json").read_text())["throughput"]["millrace-cached"]
    assert run["produce_cpu_seconds_per_gigabyte"] > 0 and run["fetch_megabytes_per_second"] > 0


def test_a_benchmark_without_a_server_is_refused():
    done = bench("--only", "acls", "--server", "millrace")
    assert done.returncode == 2 and "acls measures only millrace-cached and kafka" in done.stderr, done.stderr
