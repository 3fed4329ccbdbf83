"""Partitions are pinned to shards anew when a broker is started with another number of them."""

import os
import signal
from pathlib import Path

from cluster import wait_until
from libraries import create_topic
from secure import SecureCluster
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


def test_a_fetch_gets_its_minimum_although_one_shard_has_nearly_all_the_records(topic):
    with SecureCluster({"OPEN": "PLAINTEXT"}, shards=3) as cluster, cluster.connect() as client:
        client.create_topic(topic, partitions=12)
        busy = [1, 4, 7, 10]
        assert client.produce(topic, b"v")["error_code"] == 0
        for partition in busy * 10:
            assert client.produce(topic, bytes(9_000), partition=partition)["error_code"] == 0
        partitions = [{"partition": it, "fetch_offset": 0, "partition_max_bytes": 100_000} for it in [0, *busy, 2, 5, 8]]
        limits = {"min_bytes": 300_000, "max_bytes": 400_000, "max_wait_ms": 2_000}
        response = client.call("Fetch", 12, replica_id=-1, topics=[{"topic": topic, "partitions": partitions}], **limits)
        assert sum(len(it["records"] or b"") for it in response["responses"][0]["partitions"]) >= 300_000
