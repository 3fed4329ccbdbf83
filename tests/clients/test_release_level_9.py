"""The state that feature level 9 added opens whole: journals, transactions, compacted logs, users and ACLs.

bb3ee3d wrote the archive, and all its processes were killed. It has no shared memory, so some records are only in the journals.
"""

import shutil
import signal

import pytest

from cluster import wait_until
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from release_cluster import SECONDS_MAX, ReleaseCluster, current_programs, unpack
from test_release_data import wait_healthy


def read_logs(cluster, expected, isolation):
    """By topic and partition, the offset, key and value of each record."""
    logs = {topic: [[] for _ in partitions] for topic, partitions in expected["logs"].items()}
    unread = {(topic, number) for topic, partitions in logs.items() for number in range(len(partitions))}
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 20}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "isolation.level": isolation, "check.crcs": True, **settings})
    consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in unread])
    while unread:
        message = consumer.poll(SECONDS_MAX)
        assert message is not None, f"{unread} are not served"
        topic, number = message.topic(), message.partition()
        if not message.error():
            logs[topic][number].append([message.offset(), *(it and it.decode("latin-1") for it in (message.key(), message.value()))])
            continue
        assert message.error().code() == KafkaError._PARTITION_EOF
        rows = expected["logs"][topic][number]
        if not rows or message.offset() > rows[-1][0]:
            unread.discard((topic, number))
    consumer.close()
    return logs


def check_logs(cluster, expected):
    for isolation in ("read_uncommitted", "read_committed"):
        found = read_logs(cluster, expected, isolation)
        for topic, partitions in expected["logs"].items():
            visible = [[record for *record, committed in rows if committed or isolation == "read_uncommitted"] for rows in partitions]
            assert found[topic] == visible, (topic, isolation)


def check(cluster, expected):
    check_logs(cluster, expected)
    for group, offset in expected["offsets"].items():
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group})
        assert consumer.committed([TopicPartition("ledger", 0)], SECONDS_MAX)[0].offset == offset, group
        consumer.close()
    assert "2 users, 12 ACLs, 6 entities with quotas" in cluster.run("controller", "status").stdout


@pytest.mark.parametrize("damaged", [None, 1, 2, 3])
def test_the_data_opens_and_survives_raising_the_level(damaged, tmp_path, monkeypatch):
    """The first election has no epoch chain, and must not pick a broker that has lost a replica."""
    expected = unpack("bb3ee3d-level-9", tmp_path)
    if damaged:
        (replica,) = tmp_path.glob(f"broker-{damaged}/topics/replicated-table-*/0")
        shutil.rmtree(replica)
    # The archive has ACLs, and its brokers ignored them.
    monkeypatch.setenv("MILLRACE_AUTHORIZER_CLASS_NAME", "none")
    (tmp_path / "controller").rename(tmp_path / "controller-1")
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=3) as cluster:
        cluster.start_all()
        if damaged == 3:
            # It was the last to leave the ISR, so nobody can vouch for the other replicas.
            wait_until(lambda: "replicated-table" in cluster.run("controller", "losses", "--acknowledge").stdout, "the loss")
        wait_healthy(cluster)
        for name in expected["open"]:
            Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": name}).init_transactions(SECONDS_MAX)
        check(cluster, expected)
        newest = cluster.ask("features")[0]["supports"].split()[-1]
        wait_until(lambda: cluster.run("controller", "features", "--raise", newest).returncode == 0, "the newest level")
        for member in list(cluster.processes):
            cluster.stop(*member, signal.SIGKILL)
        cluster.start_all()
        wait_healthy(cluster)
        check(cluster, expected)
