"""`scripts/bench --counts` runs one load against a real broker."""

import json
import os
import subprocess

import pytest

import faulty_disk
from cluster import SCRIPTS
from release_cluster import current_programs


def test_an_acknowledgement_waits_for_the_disk_once(tmp_path):
    if reason := faulty_disk.missing():
        pytest.skip(reason)
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    command = [SCRIPTS / "bench", "--counts", "--only", "acknowledgements", "--out", tmp_path]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    counts = {it["name"]: it["figure"] for it in json.loads((tmp_path / "counts.json").read_text())}
    assert len(counts) == 7, done.stderr
    # Unrelated commits of the file system add a share that grows with the time, so the limits are left to an idle host.
    assert [round(counts[f"Waits of {name}"]) for name in ("a batch of 1 kB", "a batch of 64 kB", "an offset commit")] == [1, 1, 1]
