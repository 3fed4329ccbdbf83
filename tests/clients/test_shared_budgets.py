"""One partition can use the budgets of the whole broker, however many shards that has."""

import sys
from pathlib import Path

import pytest

from cluster import running_cluster, wait_until
from secure_client import Client
from test_tiered_faults import BATCH_BYTES, DOWNLOADED, create_remote_topic, read_until_held

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from keyed_log import WAIT_SECONDS, KeyedLog, Record, configure_brokers  # noqa: E402

SHARDS = 4
PASSES = "millrace_cleaner_passes_total"


@pytest.fixture(scope="module")
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        # A shard's share of the cache for remote reads is then less than 10 MiB.
        patch.setenv("MILLRACE_MEMORY", "1GiB")
        with running_cluster("--tiered", "--shards", SHARDS, controllers=1) as started:
            yield started


def test_logs_that_are_due_together_take_turns_with_the_whole_key_map(cluster, topic):
    """The map holds 3,600 keys, so each log fills most of it."""
    configure_brokers(cluster.port, log_cleaner_backoff_ms=20, log_cleaner_dedupe_buffer_size=100_000)
    logs = [KeyedLog(cluster.port, f"{topic}-{number}", cleanup_policy="delete") for number in range(SHARDS)]
    for log in logs:
        log.append([Record(b"%d" % key, b"value", 1) for key in range(3000)])
    markers = [log.roll() for log in logs]
    for log in logs:
        log.configure(cleanup_policy="compact")
    for log, marker in zip(logs, markers, strict=True):
        wait_until(lambda log=log, marker=marker: not log.has(marker), f"{log.topic} to be cleaned", WAIT_SECONDS)
    wait_until(lambda: cluster.metric(PASSES) >= len(logs), "the passes to be counted")
    assert cluster.metric(PASSES) == len(logs)


def test_the_cache_of_one_shard_grows_beyond_its_share(cluster, topic):
    batches = 150
    create_remote_topic(cluster, topic, batches)
    with Client(cluster.port) as client:
        for _ in range(2):
            assert read_until_held(client, topic, batches) == batches
    assert batches * BATCH_BYTES < cluster.metric(DOWNLOADED) < 1.2 * batches * BATCH_BYTES
