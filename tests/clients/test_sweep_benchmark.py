"""The cells of `scripts/bench --sweep`, and a short run of some. Its figures are not judged here."""

import json
import os
import subprocess

import pytest
from driver.sweep_cells import DIMENSIONS, covering_cells, feasible_cells

from cluster import SCRIPTS
from release_cluster import current_programs
from skips import needs


def test_the_cells_cover_every_feasible_pair():
    def pairs(cells):
        return {pair for cell in cells for pair in cell.pairs}

    cells = covering_cells()
    assert pairs(cells) == pairs(feasible_cells())
    for name, values in DIMENSIONS.items():
        assert {getattr(cell, name) for cell in cells} == set(values)


@needs("go", "openssl")
@pytest.mark.parametrize("client", ["franz-go", "sarama"])
def test_a_cell_produces_and_consumes(tmp_path, client):
    small = (n for n, cell in enumerate(covering_cells(), 1) if cell.client == client and cell.record_bytes == 100_000 and cell.fan_out)
    number = str(next(small))
    command = [SCRIPTS / "bench", "--sweep", "--only", number, "--server", "millrace", "--seconds", "2", "--out", tmp_path]
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    (run,) = json.loads((tmp_path / "sweep.json").read_text())[number]["millrace"]
    assert run["count"] > 0 and run["consumed"] > 0 and run["cpu_seconds_per_gigabyte"] > 0
