"""`scripts/bench --keyed` runs a chosen line against real brokers. Its figures are not judged here."""

import json
import os
import subprocess

import pytest
from cluster import ROOT, SCRIPTS

PROGRAMS = os.environ.get("MILLRACE_BIN", str(ROOT / "target" / "release"))


def bench(*arguments):
    environment = {**os.environ, "MILLRACE_BIN": PROGRAMS}
    command = [SCRIPTS / "bench", "--keyed", "--server", "millrace", *map(str, arguments)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_a_replicated_line_reaches_all_brokers_and_counts_device_writes(tmp_path):
    short = ["--rounds", 1, "--seconds", 1, "--lead-in-seconds", 1, "--megabytes-per-second", 1]
    done = bench("--only", "keyed-12-replicated", *short, "--out", tmp_path)
    assert done.returncode == 0, done.stderr
    assert "| keyed-12-replicated | millrace | " in done.stdout
    (run,) = json.loads((tmp_path / "keyed.json").read_text())["keyed-12-replicated"]["millrace"]
    assert (run["records"], run["error"]) == (1000, None)
    assert run["settings"]["connections"] == "12", "each of four producers connects to three brokers"
    assert run["device_writes"] > 0
    assert run["write_amplification"] >= run["device_bytes"] / run["bytes"] >= 2, "a quorum of replicas has flushed each record"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--only", "keyed-10001"], "unknown benchmark 'keyed-10001'"),
        (["--only", "keyed-10-limited-replicated"], "unknown benchmark"),
        (["--seconds", 0], "expected a positive integer"),
        (["--baseline", "/nowhere"], "/nowhere has no millrace-broker"),
    ],
)
def test_wrong_arguments_are_refused(arguments, message):
    done = bench(*arguments)
    assert done.returncode == 2 and message in done.stderr, done.stderr
