"""`scripts/bench --incidents`: its accounting, its page, its disks, and one short run."""

import json
import os
import shutil
import subprocess
import sys

import faulty_disk
import hosts
import pytest
from cluster import ROOT, SCRIPTS
from release_cluster import current_programs

sys.path[:0] = [str(ROOT / "bench"), str(ROOT / "tests/conformance"), str(ROOT / "tests")]

from driver.incidents import accounting, page  # noqa: E402
from driver.incidents.accounting import Ack, RecordId  # noqa: E402

PAGE = ROOT / "docs/concepts/performance.md"
OBSTACLE = hosts.missing() or faulty_disk.missing()
needs_root = pytest.mark.skipif(OBSTACLE is not None, reason=str(OBSTACLE))


def bench(out, *arguments):
    command = [SCRIPTS / "bench", "--incidents", "--out", out, *map(str, arguments)]
    return subprocess.run(command, env={**os.environ, "MILLRACE_BIN": str(current_programs())}, capture_output=True, text=True)


@pytest.mark.parametrize(("times", "seconds"), [([], 10), ([9, 21], 10), ([12, 12.25, 12.5, 19.75], 9.25), ([10.25, 10.5], 9.5)])
def test_a_served_partition_does_not_hide_the_outage_of_another(times, seconds):
    served = [Ack(RecordId(0, ""), 0, quarter / 4) for quarter in range(100)]
    assert accounting.seconds_without_writes(served, 1, 10, 20) == 0
    assert accounting.seconds_without_writes(served + [Ack(RecordId(1, ""), 0, at) for at in times], 2, 10, 20) == seconds


def test_only_acknowledged_records_count_as_lost():
    acks = accounting.acks_of(line.split() for line in ["acked t 0 a 0 1 2", "acked t 1 a 0 1 2", "fault b", "end 1"])
    assert accounting.lost(acks, {RecordId(0, "a"), RecordId(1, "unacknowledged")}) == 1


def test_the_p99_includes_late_acknowledgements():
    acks = [Ack(RecordId(0, ""), 5, 5 + wait) for wait in range(1, 101)]
    assert accounting.p99_ms(acks, 5, 6) == 99_000
    assert accounting.p99_ms(acks, 6, 200) is None


def test_an_update_replaces_only_what_was_measured(tmp_path):
    expected = page.results_of(PAGE)
    assert page.summary(expected) in PAGE.read_text()
    for file in (PAGE, PAGE.with_suffix(".json")):
        shutil.copy(file, tmp_path)
    expected["power-loss"]["millrace"][0]["acks_all"]["lost"] = 123456
    expected["power-loss"]["millrace"][0]["acks_1"]["lost"] = 654321
    newer = tmp_path / "newer.json"
    newer.write_text(json.dumps({"power-loss": {"millrace": expected["power-loss"]["millrace"]}}))
    done = bench(tmp_path / "out", "--from", newer, "--update", tmp_path / PAGE.name)
    assert done.returncode == 0, done.stderr
    assert page.results_of(tmp_path / PAGE.name) == expected
    assert "| 123,456 |" in (tmp_path / PAGE.name).read_text()
    assert "| 123,456 / 654,321 |" in done.stdout
    newer.write_text("[]")
    assert "does not hold results" in bench(tmp_path / "out", "--from", newer).stderr


@needs_root
def test_a_failed_disk_refuses_writes_and_keeps_flushed_data(tmp_path):
    with faulty_disk.Disk(tmp_path / "disk", 16) as disk:
        file = disk.path / "file"
        file.write_text("flushed")
        hosts.do("sync", file, disk.path)
        disk.fail()
        with pytest.raises(OSError):
            file.write_text("refused")
        disk.remount()
        assert file.read_text() == "flushed"


@needs_root
def test_a_short_incident_loses_no_acks_all_record(tmp_path):
    done = bench(tmp_path, "--server", "millrace", "--only", "short-cut", "--seconds", 6, "--seconds-max", 6, "--lead-in-seconds", 1)
    assert done.returncode == 0, done.stderr
    (run,) = json.loads((tmp_path / "incidents.json").read_text())["short-cut"]["millrace"]
    assert run["acks_all"]["acknowledged"] > 0
    assert run["acks_all"]["lost"] == 0
    assert "| short-cut |" in done.stdout


@needs_root
def test_writes_go_on_while_no_broker_reaches_the_active_controller(tmp_path):
    # The observation outlasts the 30 s for which a silent cluster is not fenced, so only the relay can pass it.
    timing = ["--seconds", 38, "--seconds-max", 120, "--lead-in-seconds", 1]
    done = bench(tmp_path, "--server", "millrace", "--only", "controller-cut", *timing)
    assert done.returncode == 0, done.stderr
    (run,) = json.loads((tmp_path / "incidents.json").read_text())["controller-cut"]["millrace"]
    assert run["acks_all"]["recovered"]
    assert run["acks_all"]["lost"] == 0
