"""Busy partitions move to another shard under load, and the broker is killed while they do."""

import os
import random
import time

import pytest

from libraries import create_topic
from test_crash import PARTITIONS, Load, check_acknowledged_are_there, check_each_once_and_in_order, read_all

KILLS = int(os.environ.get("MILLRACE_KILLS", "1"))
BETWEEN_MOVES_SECONDS = 0.25
MOVED = "moved partitions to other shards"


@pytest.fixture(scope="module", autouse=True)
def two_shards():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_SHARDS", "2")
        yield


class PacedLoad(Load):
    def delivered(self, fault, message):
        """A delivery ends the producer's pause."""
        super().delivered(fault, message)
        time.sleep(self.pause)


def await_move(log):
    log.seek(0, os.SEEK_END)
    deadline = time.monotonic() + 180
    while MOVED not in log.readline():
        assert time.monotonic() < deadline, "no partition moved"
        time.sleep(0.001)


def test_a_broker_that_is_killed_around_moves_keeps_every_record(cluster, topic):
    loads = []
    # A topic's partitions alternate between the shards, and the first topic outweighs the second.
    for number, padding_bytes in enumerate([40_000, 15_000]):
        name = f"{topic}-{number}"
        create_topic(cluster.bootstrap, name, partitions=PARTITIONS)
        loads.append(PacedLoad(cluster, name, idempotent=True, pause=0.01, padding_bytes=padding_bytes, padded=[0, 2]))
    for _ in range(KILLS):
        with open(cluster.data / "logs" / "broker-1.log") as log:
            await_move(log)
        # Just after this move, or during the next.
        time.sleep(random.choice([0, BETWEEN_MOVES_SECONDS]) + random.uniform(0, 0.01))
        cluster.kill("broker")
        cluster.start("broker")
        cluster.wait_ready()
        loads[0].wait_for_more()
    for load in loads:
        load.stop()
    for load in loads:
        found = read_all(cluster, load.topic)
        check_acknowledged_are_there(load, found)
        check_each_once_and_in_order(load, found)
