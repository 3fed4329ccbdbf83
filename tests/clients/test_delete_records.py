"""DeleteRecords waits for the followers of all its partitions at the same time."""

import os
import signal
from unittest import mock

import pytest

from cluster import running_cluster
from test_cluster_operations import create, delete_records, produce
from wire import batch

REQUEST_TIMED_OUT = 7


@pytest.fixture(scope="module")
def cluster():
    # A paused broker then stays in the ISR. The controller must run, because it stores the log start.
    long_sessions = mock.patch.dict(os.environ, MILLRACE_CONTROLLER_SESSION_MS="60s")
    with long_sessions, running_cluster(controllers=1, brokers=3) as running:
        yield running


def test_a_slow_follower_delays_delete_records_only_for_its_partitions(cluster, topic):
    assert create(cluster, topic, [[1, 3], [1, 2]]) == 0
    for partition in range(2):
        assert produce(cluster, topic, batch([b"value"] * 5), partition=partition) == 0
    paused = cluster.pid("broker", 3)
    os.kill(paused, signal.SIGSTOP)
    try:
        assert delete_records(cluster, topic, [2, 3], timeout_ms=2_000) == [(REQUEST_TIMED_OUT, -1), (0, 3)]
    finally:
        os.kill(paused, signal.SIGCONT)
