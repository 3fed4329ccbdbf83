"""A new topic has three replicas, or as many as there are brokers, and two in sync from three on."""

import confluent_kafka.admin as admin

from launcher import wait_until
from release_cluster import ReleaseCluster, current_programs
from wire import NONE, Connection, batch

NOT_ENOUGH_REPLICAS = 19


def create(cluster, topic, **options):
    client = admin.AdminClient({"bootstrap.servers": cluster.bootstrap})
    client.create_topics([admin.NewTopic(topic, 1, **options)])[topic].result(30)


def replication(cluster, topic):
    """The number of replicas, and `min.insync.replicas`."""
    client = admin.AdminClient({"bootstrap.servers": cluster.bootstrap})
    partitions = wait_until(lambda: client.list_topics(topic, 30).topics[topic].partitions, "the topic")
    (future,) = client.describe_configs([admin.ConfigResource("topic", topic)]).values()
    return len(partitions[0].replicas), int(future.result(30)["min.insync.replicas"].value)


def test_the_defaults_follow_the_brokers_and_leave_existing_topics_alone(tmp_path):
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=4) as cluster:
        cluster.start("controller", 1)
        for number in range(1, 5):
            cluster.start("broker", number)
            cluster.wait_ready("broker", number)
            create(cluster, f"of-{number}")
        create(cluster, "single", replication_factor=1)
        create(cluster, "explicit", config={"min.insync.replicas": "1"})
        found = [replication(cluster, it) for it in ("of-1", "of-2", "of-3", "of-4", "single", "explicit")]
        assert found == [(1, 1), (2, 1), (3, 2), (3, 2), (1, 1), (3, 1)]

        # A broker that is down does not lower the default.
        for number in (2, 3, 4):
            cluster.stop("broker", number)
        with Connection(cluster) as connection:
            wait_until(lambda: connection.produce("of-3", batch([b"one"]))[0] == NOT_ENOUGH_REPLICAS, "a refusal")
            assert connection.produce("of-2", batch([b"one"]))[0] == NONE
        cluster.run("", "topic", "create", "late", "--bootstrap", cluster.bootstrap).check_returncode()
        assert replication(cluster, "late") == (3, 2)
