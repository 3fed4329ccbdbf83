"""A Kafka Streams word count restores its state from a cleaned changelog, and counts exactly once. `scripts/applications` has more."""

import sys

import pytest

import java_clients
from cluster import ROOT, running_cluster

sys.path.append(str(ROOT / "tests"))

from applications import exactly_once, streams  # noqa: E402
from applications.client import Client  # noqa: E402

# Streams commits every 30 s by default. A static member replaces its killed predecessor without waiting for the session timeout.
WITHOUT_WAITS = {"commit.interval.ms": 500, "group.instance.id": "only"}


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
@pytest.mark.timeout(1500)
def test_a_word_count_restores_its_state_after_a_kill(tmp_path):
    with running_cluster(controllers=1, brokers=3) as cluster:
        client = Client(cluster.bootstrap)
        for broker in "123":
            client.set_config("broker", broker, "log.cleaner.backoff.ms", "500")
        try:
            streams.run("word-count", cluster, tmp_path, WITHOUT_WAITS)
        except Exception:
            print(*cluster.log_tails(), sep="\n")
            raise


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
@pytest.mark.timeout(1500)
def test_streams_and_a_copy_loop_process_each_record_once_despite_kills(tmp_path):
    with running_cluster(controllers=3, brokers=3) as cluster:
        try:
            exactly_once.run(cluster, tmp_path, kills=4, instances=1)
        except Exception:
            print(*cluster.log_tails(), sep="\n")
            raise
