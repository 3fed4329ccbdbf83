"""`scripts/bench --published` runs at a small size against a running cluster. Its figures are not judged."""

import json
import subprocess
from xml.etree import ElementTree

from cluster import SCRIPTS
from confluent_kafka.admin import AdminClient
from skips import needs


def bench(cluster, out, replicas):
    sizes = f"--only omb-backlog --rounds 1 --seconds 4 --lead-in-seconds 1 --megabytes-per-second 1 --replicas {replicas}"
    command = [SCRIPTS / "bench", "--published", "--bootstrap", cluster.bootstrap, *sizes.split(), "--out", out]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@needs("go")
def test_a_run_reports_latency_over_time_and_deletes_its_topic(cluster, tmp_path):
    done = bench(cluster, tmp_path, replicas=1)
    assert done.returncode == 0, done.stderr
    (run,) = json.loads((tmp_path / "published.json").read_text())["omb-backlog"][cluster.bootstrap]
    assert {interval["count"] for interval in run["intervals"][:2]} <= {976, 977}
    assert run["backlog_records"] > 100 and run["commits"] > 0
    assert "cpu_seconds_per_gigabyte" not in run
    paths = ElementTree.parse(tmp_path / "published.svg").findall("{*}path[@stroke-width='1.5']")
    assert [path.get("d").count(",") for path in paths] == [len(run["intervals"]), len(run["percentiles"])]
    topics = AdminClient({"bootstrap.servers": cluster.bootstrap}).list_topics(timeout=30).topics
    assert not [name for name in topics if name.startswith("millrace-bench-")]


@needs("go")
def test_a_cluster_with_too_few_brokers_fails_the_command(cluster, tmp_path):
    done = bench(cluster, tmp_path, replicas=3)
    assert done.returncode == 1
    assert "INVALID_REPLICATION_FACTOR" in done.stderr


@needs("go")
def test_a_run_that_is_too_short_for_its_retention_is_refused(cluster):
    command = [SCRIPTS / "bench", "--published", "--bootstrap", cluster.bootstrap, "--only", "sustained", "--seconds", "3"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "sustained needs at least 30 seconds" in done.stderr
