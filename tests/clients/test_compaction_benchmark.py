"""`scripts/bench --compaction` runs at a small size against a real broker. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs


def bench(*arguments):
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    command = [SCRIPTS / "bench", "--compaction", "--server", "millrace", *map(str, arguments)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_a_small_run_reports_the_pass_and_the_latencies(tmp_path):
    small = ["--rounds", 1, "--megabytes", 8, "--keys", 4000, "--idle-seconds", 1, "--megabytes-per-second", 1]
    done = bench("--only", "latency", *small, "--out", tmp_path)
    assert done.returncode == 0, done.stderr
    assert "| latency: 1,000 B, 4,000 keys | millrace | " in done.stdout
    (run,) = json.loads((tmp_path / "compaction.json").read_text())["latency"]["millrace"]
    (only_pass,) = run["passes"]
    assert only_pass["read_gigabytes"] > 0.016 and 0.004 < only_pass["written_gigabytes"] < 0.005
    assert run["idle_p99_ms"] > 0 and run["cleaning_p99_ms"] > 0


def test_more_keys_than_records_are_refused():
    done = bench("--megabytes", 8)
    assert done.returncode == 2 and "needs more records than its 1000000 keys" in done.stderr, done.stderr
