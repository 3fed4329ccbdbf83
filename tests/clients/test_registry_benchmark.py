"""`scripts/bench --registry` runs once against a real broker. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs


def test_each_kind_of_lookup_is_measured(tmp_path):
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    command = [SCRIPTS / "bench", "--registry", "--rounds=1", "--schemas=30", "--lookups=10", "--out", tmp_path]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    (run,) = json.loads((tmp_path / "registry.json").read_text())["lookups"]["millrace"]
    assert min(run[key] for key in ("start_ms", "by_id", "latest", "by_text", "first_ms", "mebibytes")) > 0
