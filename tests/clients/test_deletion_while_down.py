"""A broker that missed a topic's deletion deletes its files at the next start, on whichever shards they are."""

from glob import glob

from confluent_kafka.admin import AdminClient, NewTopic

from cluster import running_cluster, wait_until
from millrace_command import output

PARTITIONS = 48


def test_no_partition_of_a_deleted_topic_is_moved_to_stray(monkeypatch):
    monkeypatch.setenv("MILLRACE_SHARDS", "2")
    with running_cluster(controllers=1, brokers=2) as cluster:
        data = cluster.data / "broker-2"
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        output("cluster", "config", "--set", "deleted.topic.retention.ms=0", "-b", cluster.bootstrap)
        admin.create_topics([NewTopic("gone", PARTITIONS, 2)])["gone"].result()
        wait_until(lambda: len(list(data.glob("topics/gone-*/*"))) == PARTITIONS, "the logs to open")
        wait_until(lambda: b"gone" in (data / "metadata.image").read_bytes(), "the metadata to be stored")
        cluster.kill("broker", 2)
        admin.delete_topics(["gone"], operation_timeout=0)["gone"].result()
        cluster.start("broker", 2)
        # Unlike Path.glob, this one tolerates a directory that is removed while it looks.
        wait_until(lambda: not glob("topics/gone-*/*", root_dir=data), "the files to go")
        assert not list(data.glob("stray/gone-*/*"))
