"""An exactly-once Kafka Streams application under load loses every disk of its cluster, and continues after the restore."""

import contextlib
import shutil
import sys
import time

import confluent_kafka
import pytest

import hosts
import java_clients
import seaweedfs
from cluster import ROOT
from launcher import wait_until
from test_backup import BackupSite, in_background

sys.path += [str(ROOT / "tests")]

from applications import exactly_once, jvm, polling, streams  # noqa: E402

MISSING = hosts.missing() or seaweedfs.missing() or java_clients.missing()
pytestmark = pytest.mark.skipif(MISSING is not None, reason=str(MISSING))

LINES_PER_SECOND = 200


@pytest.fixture
def cluster(tmp_path):
    # The package registries cannot be reached from the namespace.
    jvm.libraries("streams")
    with hosts.Network([]) as network, network.entered(), seaweedfs.SeaweedFS(tmp_path / "store") as s3:
        with BackupSite(tmp_path / "cluster", 9092, 3, s3.flags(), shards=2) as site:
            site.start_with_backup()
            yield site


@pytest.mark.timeout(1500)
def test_a_word_count_continues_with_counts_that_match_its_restored_input(cluster, tmp_path):
    application = streams.Application("word-count", "classic", cluster.all_brokers)
    client, (topic,) = application.client, application.sent
    acknowledged = []

    def note(error, message):
        if error is None:
            acknowledged.append((time.time(), message.partition(), message.offset(), message.value()))

    def feed(stopping):
        producer = confluent_kafka.Producer({**client.config, "enable.idempotence": True, "sticky.partitioning.linger.ms": 0})
        while not stopping.wait(1 / LINES_PER_SECOND):
            producer.produce(topic, streams.line(application.draw).value, on_delivery=note)
            producer.poll(0)
        producer.purge()

    def committed(name):
        instance.keep_running()
        return client.read(name)

    (directory := tmp_path / "counter").mkdir()
    instance = exactly_once.streams_instance(application, directory)
    with contextlib.closing(instance.stack):
        with in_background(feed) as stopping:
            polling.wait_for("the first counts", lambda: len(committed(application.output)) > 1000)
            cluster.wait_for_backup()
            recovery_point = cluster.recovery_point()
            count = len(acknowledged)
            wait_until(lambda: len(acknowledged) > count + 50, "more input")
            stopping.set()
            cluster.kill_all()
        instance.stack.close()
        # The local state is newer than the restored changelog.
        shutil.rmtree(directory / "state")
        cluster.restore_all()

        restored = {(it.partition, offset, it.value) for offset, it in polling.retry(lambda: client.read_with_offsets(topic))}
        promised = {line[1:] for line in acknowledged if line[0] < recovery_point}
        assert promised and promised <= restored
        print(f"{len(restored)} of {len(acknowledged)} lines are restored; {len(promised)} were before the recovery point")
        expected = streams.word_counts(client.read(topic))
        counts = streams.table(client.read(application.output))
        assert counts and all(int(count) <= int(expected[word]) for word, count in counts.items()), "an output lacks its input"

        instance.restart()
        application.send_records()
        lines = client.read(topic)
        polling.wait_for("the counts", lambda: streams.table(committed(application.output)), streams.word_counts(lines))
        exactly_once.check_counts(lines, committed(application.output))
