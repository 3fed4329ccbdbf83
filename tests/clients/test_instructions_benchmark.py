"""`scripts/bench --instructions` sends every request shape to a real broker in lockstep. A stub replaces valgrind."""

import json
import os
import subprocess

from cluster import SCRIPTS, free_port
from release_cluster import current_programs

# Writes the profiles in advance, and runs the broker. Its first run reports 3% more than later ones.
VALGRIND = r"""#!/bin/bash
while [[ $1 == --* ]]; do
  if [[ $1 == --callgrind-out-file=* ]]; then out=${1#*=}; fi
  shift
done
if [[ -e $0.ran ]]; then cost=1000; else cost=1030; fi
: >"$0.ran"
for dump in {1..30}; do printf 'fn=(1) ring::reactor::Reactor::turn\n0 %s\n' $cost >"$out.$dump-02"; done
exec "$@"
"""


def test_every_shape_succeeds_and_a_rise_fails_the_command(tmp_path):
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ["millrace-bench", "millrace-broker", "millrace-controller"]:
        (programs / name).symlink_to(current_programs().resolve() / name)
    (programs / "valgrind").write_text(VALGRIND)
    (programs / "valgrind").chmod(0o755)
    (tmp_path / "valgrind").mkdir()
    macros = [f"#define CALLGRIND_{name}\n" for name in ["TOGGLE_COLLECT", "ZERO_STATS", "DUMP_STATS"]]
    (tmp_path / "valgrind/callgrind.h").write_text("".join(macros))
    environment = {**os.environ, "MILLRACE_BIN": str(programs), "CPATH": str(tmp_path), "PATH": f"{programs}:{os.environ['PATH']}"}
    arguments = ["--instructions", "--baseline", programs, "--requests", "10", "--port", str(free_port(1, 2)), "--out", tmp_path]

    done = subprocess.run([SCRIPTS / "bench", *arguments], env=environment, capture_output=True, text=True, check=False)

    assert "rose by more than 2%" in done.stderr, done.stderr
    assert done.returncode == 1
    shapes = json.loads((tmp_path / "instructions/counts.json").read_text())["shapes"]
    assert len(shapes) == done.stdout.count("+3.00% regressed") >= 10
    assert {shape["measured"]["instructions"] for shape in shapes} == {103}
