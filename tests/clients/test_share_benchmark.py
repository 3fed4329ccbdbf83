"""`scripts/bench --share` runs at a small size against a real broker. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs
from skips import needs


@needs("go")
def test_several_consumers_drain_the_topic_once(tmp_path):
    sizes = ["--consumers", 4, "--records", 100_000, "--rounds", 1, "--seconds", 120, "--settle-seconds", 0]
    command = [SCRIPTS / "bench", "--share", "--server", "millrace", *map(str, sizes), "--out", tmp_path]
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    (run,) = json.loads((tmp_path / "share.json").read_text())["share-4"]["millrace"]
    assert 80_000 <= run["count"] <= 101_000
    assert run["per_second"] > 0 and run["cpu_micros"] > 0
    assert "| share-4 | millrace | flushed |" in done.stdout
