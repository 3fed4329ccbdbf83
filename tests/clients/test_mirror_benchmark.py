"""`scripts/bench --mirror` runs at a small size between two real clusters. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs
from skips import needs


@needs("javac", "mvn")
def test_topics_of_both_sizes_are_copied_whole(tmp_path):
    sizes = ["--partitions", 20, "--lead-in-megabytes", 10, "--rounds", 1, "--memory", 200]
    command = [SCRIPTS / "bench", "--mirror", "--only", "partitions", "--source", "millrace", *map(str, sizes), "--out", tmp_path]
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    runs = json.loads((tmp_path / "mirror.json").read_text())
    for case in ("partitions-2", "partitions-20"):
        (run,) = runs[case]["millrace"]
        assert 10 <= run["megabytes"] < 11 and run["peak_memory_megabytes"] > 0
        assert f"| {case} | millrace |" in done.stdout
