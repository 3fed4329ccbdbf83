"""`scripts/bench --temporary` runs once against a real broker. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs


def test_one_start_is_measured(tmp_path):
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    command = [SCRIPTS / "bench", "--temporary", "--rounds", "1", "--out", tmp_path]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "| median | " in done.stdout
    (run,) = json.loads((tmp_path / "temporary.json").read_text())["start"]["millrace"]
    assert run["first_record_ms"] > run["ready_ms"] > 0
    assert run["pss_mebibytes"] > run["anonymous_mebibytes"] > 0
    assert run["processes"] == 5, "the command, its watchdog, the controller, the broker and the registry"
