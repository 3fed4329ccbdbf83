"""The log cleaner's metrics on a real broker, through a successful pass and through a corrupt batch."""

import sys
from pathlib import Path

import pytest
from cluster import running_cluster, wait_until
from test_bad_replicas import status
from test_moves import metric

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from keyed_log import WAIT_SECONDS, KeyedLog, Record, configure_brokers, latest  # noqa: E402
from records import now_ms  # noqa: E402

MANAGER = "kafka_log_logcleanermanager_"
VALUE_BYTES = 10_000


@pytest.fixture
def cluster():
    """Each test has its own, because the metrics cover all topics."""
    with running_cluster(controllers=1) as started:
        configure_brokers(started.port, log_cleaner_backoff_ms=20)
        yield started


def wait_for(cluster, name, condition):
    wait_until(lambda: condition(metric(cluster, 1, name)), f"{name} to change", WAIT_SECONDS)


def test_the_metrics_follow_a_pass(cluster, topic):
    log = KeyedLog(cluster.port, topic, min_cleanable_dirty_ratio=1, delete_retention_ms=0)
    log.append([Record(b"%d" % (number % 4), bytes(VALUE_BYTES), now_ms()) for number in range(20)])
    log.append([Record(b"0", None, now_ms())])
    log.roll()
    wait_for(cluster, MANAGER + "max_dirty_percent", lambda value: value == 100)
    assert metric(cluster, 1, "millrace_cleaner_passes_total") == 0

    log.configure(min_cleanable_dirty_ratio=0.5)
    # The first pass keeps the tombstone, and the second removes it.
    wait_for(cluster, "millrace_cleaner_passes_total", lambda value: value == 2)
    assert log.read() == latest(log.sent, tombstones=False)
    assert metric(cluster, 1, "millrace_cleaner_removed_tombstones_total") == 1
    assert metric(cluster, 1, "millrace_cleaner_removed_records_total") == 17 + 1 + 1, "values, the tombstone and the marker of `roll`"
    assert metric(cluster, 1, "millrace_cleaner_read_bytes_total") > 2 * 20 * VALUE_BYTES
    assert 3 * VALUE_BYTES < metric(cluster, 1, "millrace_cleaner_written_bytes_total") < 10 * VALUE_BYTES
    assert metric(cluster, 1, "millrace_cleaner_failures_total") == 0
    wait_for(cluster, MANAGER + "max_dirty_percent", lambda value: value == 0)

    configure_brokers(cluster.port, log_cleaner_backoff_ms=3_600_000)
    wait_for(cluster, MANAGER + "time_since_last_run_seconds", lambda value: value >= 2)
    configure_brokers(cluster.port, log_cleaner_backoff_ms=20)
    wait_for(cluster, MANAGER + "time_since_last_run_seconds", lambda value: value < 2)


def uncleanable_warnings(cluster):
    return [line for line in status(cluster)[1]["warnings"] if line.startswith("uncleanable:")]


def test_a_corrupt_batch_pauses_only_its_partition_until_it_is_restored(cluster, topic):
    log = KeyedLog(cluster.port, topic, cleanup_policy="delete")
    for value in (b"first", b"second", b"third"):
        log.append([Record(b"key", value.ljust(VALUE_BYTES), now_ms())])
    log.roll()
    cluster.stop()
    segment = min((cluster.data / "broker-1/topics").glob(f"{topic}-*/0/*.log"))
    intact = segment.read_bytes()
    segment.write_bytes(intact.replace(b"second", b"recond"))
    cluster.run()

    log.configure(cleanup_policy="compact")
    wait_for(cluster, MANAGER + "uncleanable_partitions", lambda value: value == 1)
    assert metric(cluster, 1, MANAGER + "uncleanable_bytes") > 3 * VALUE_BYTES
    assert metric(cluster, 1, "millrace_cleaner_failures_total") >= 1

    def is_logged():
        lines = (cluster.data / "logs/broker-1.log").read_text().splitlines()
        return any(all(part in line for part in ("ERROR", "cannot compact", f"{topic}-0")) for line in lines)

    wait_until(is_logged, "an error that names the partition")
    wait_until(lambda: any(f"{topic}-0 (broker 1)" in line for line in uncleanable_warnings(cluster)), "a warning in status")
    KeyedLog(cluster.port, "healthy").clean()
    assert metric(cluster, 1, MANAGER + "uncleanable_partitions") == 1

    restored = segment.with_name("restored")
    restored.write_bytes(intact)
    restored.rename(segment)
    wait_for(cluster, MANAGER + "uncleanable_partitions", lambda value: value == 0)
    wait_until(lambda: log.read() == latest(log.sent), "the retry to clean the log", WAIT_SECONDS)
    wait_until(lambda: not uncleanable_warnings(cluster), "the warning to go")
