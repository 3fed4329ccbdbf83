"""Partitions are pinned to shards anew when a broker is started with another number of them."""

import os
import signal
from pathlib import Path

from cluster import wait_until
from libraries import create_topic
from test_crash import PARTITIONS, Load, check_each_once_and_in_order, read_all


def test_another_number_of_shards_rewrites_no_log_and_reads_little_of_it(cluster, topic, monkeypatch):
    create_topic(cluster.bootstrap, topic, partitions=PARTITIONS, segment_bytes=str(1 << 20))
    load = Load(cluster, topic, idempotent=True, pause=0.005, padding_bytes=200_000)
    wait_until(lambda: load.count() > 300, "many segments")
    load.stop()

    def files():
        segments = sorted((cluster.data / "broker-1" / "topics").glob(f"{topic}-*/*/*.log"))
        return [(path, path.stat().st_ino, path.stat().st_mtime_ns) for path in segments]

    def restart(shards):
        """How many bytes the new process has read from the disk when it is ready."""
        os.kill(cluster.pid(), signal.SIGTERM)
        wait_until(lambda: not cluster.is_running(), "the broker to end")
        monkeypatch.setenv("MILLRACE_SHARDS", str(shards))
        cluster.start("broker")
        cluster.wait_ready()
        return int(Path(f"/proc/{cluster.pid()}/io").read_text().split("read_bytes: ")[1].split()[0])

    restart(1)
    before = files()
    for shards in (2, 1):
        assert restart(shards) < load.sent * 200_000 / 4
        wait_until(lambda: cluster.http("broker", 1, "/metrics").count("\nmillrace_tail_bytes{") == shards, "so many shards")
        check_each_once_and_in_order(load, read_all(cluster, topic))
        assert files() == before
