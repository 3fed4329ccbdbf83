"""A fully cleaned random history has the records and offsets that Apache Kafka had. `scripts/conformance --cleaner` records those."""

import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import cleaner_differential as differential  # noqa: E402
from keyed_log import configure_brokers  # noqa: E402


@pytest.mark.parametrize("expire", [False, True], ids=["retained", "expired"])
@pytest.mark.parametrize("seed", differential.RECORDED_SEEDS)
def test_cleaning_leaves_what_kafka_left(cluster, seed, expire):
    configure_brokers(cluster.port, log_cleaner_backoff_ms=differential.BACKOFF_MS)
    assert differential.play(cluster.port, seed, expire) == differential.recorded()[differential.case_name(seed, expire)]
