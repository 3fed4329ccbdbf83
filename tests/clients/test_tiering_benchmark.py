"""`scripts/bench --tiering` runs at a small size against real brokers. Its figures are not judged here."""

import json
import os
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs
from skips import needs

pytestmark = needs("go")


def bench(*arguments):
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs())}
    command = [SCRIPTS / "bench", "--tiering", "--server", "millrace", "--rounds", "1", *map(str, arguments)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def runs_of(tmp_path, *arguments):
    """The only run of each case. The stores must be gone afterwards."""
    (stores := tmp_path / "stores").mkdir()
    done = bench(*arguments, "--store", stores, "--out", tmp_path)
    assert done.returncode == 0, done.stderr
    assert "not measured" not in done.stdout
    assert not any(stores.iterdir())
    return {case: by_server["millrace"][0] for case, by_server in json.loads((tmp_path / "tiering.json").read_text()).items()}


def test_each_request_to_the_store_is_delayed_once(tmp_path, monkeypatch):
    # This shrinks the block cache to less than the topic.
    monkeypatch.setenv("MILLRACE_MEMORY", "200")
    run = runs_of(tmp_path, "--only", "latency", "--megabytes", 40, "--partitions", 1)["latency-delayed"]
    assert run["downloaded_share"] > 0.5
    assert abs(run["store_opens"] - run["store_requests"]) <= 10 < run["store_opens"]
    assert 0 < run["delayed_in_flight"] <= 16, "the store has 16 threads, so a run with the delay cannot be faster"


def test_only_the_tiered_topic_uploads(tmp_path):
    runs = runs_of(tmp_path, "--only", "uploads", "--partitions", 1, "--megabytes-per-second", 1, "--seconds", 4)
    assert runs["uploads-untiered"]["uploaded_megabytes_per_second"] < 0.1 < runs["uploads-tiered"]["uploaded_megabytes_per_second"]


def test_only_the_run_with_a_backup_fills_the_store(tmp_path):
    runs = runs_of(tmp_path, "--only", "backup", "--partitions", 1, "--megabytes-per-second", 1, "--backup-seconds", 1)
    assert runs["backup-off"]["stored_megabytes"] < 0.1 < 1 < runs["backup-on"]["stored_megabytes"]


def test_growth_changes_only_the_remote_part(tmp_path):
    runs = runs_of(tmp_path, "--only", "growth", "--remote-megabytes", 2, "--local-megabytes", 2)
    small, large = runs["growth-small"], runs["growth-large"]
    assert 8 < large["remote_megabytes"] / small["remote_megabytes"] < 12
    assert 0.8 < large["local_megabytes"] / small["local_megabytes"] < 1.2
    assert large["move_seconds"] > 0 and large["restart_seconds"] > 0


def test_topics_are_restored_and_undeleted_whole(tmp_path):
    runs = runs_of(tmp_path, "--only", "restore", "--only", "undelete", "--megabytes", 8, "--partitions", 2, "--deleted-partitions", 4)
    assert runs["restore-load"]["seconds"] > 0
    assert runs["undelete-large"]["local_megabytes"] > 4 * runs["undelete-small"]["local_megabytes"]
