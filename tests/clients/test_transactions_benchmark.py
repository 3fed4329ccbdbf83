"""`scripts/bench --transactions` runs at a small size against a real broker. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from prerequisites import RDKAFKA_HEADER
from release_cluster import current_programs
from skips import needs


@needs("javac", "mvn", RDKAFKA_HEADER)
def test_a_small_run_commits_transactions(tmp_path):
    arguments = ["--only", "librdkafka", "--server", "millrace", "--producers", "2", "--rounds", "1", "--seconds", "3", "--out", tmp_path]
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    done = subprocess.run([SCRIPTS / "bench", "--transactions", *arguments], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "| librdkafka, 2 | millrace | " in done.stdout
    (run,) = json.loads((tmp_path / "transactions.json").read_text())["librdkafka, 2"]["millrace"]
    assert run["per_second"] > 0 and run["p99_ms"] >= run["p50_ms"] > 0
