"""A broker as a user without privileges, with io_uring refused and with limits on memory, CPU, shared memory and open files."""

import os
import re
import socket

import confluent_kafka.admin
import pytest
from cluster import free_port, running_cluster, wait_until
from container import container
from container_soak import Soak
from release_data import set_default
from test_cluster_operations import run_operator
from test_moves import metric
from test_transaction_partitions import Connection as SchemaConnection
from wire import NONE, Connection

POLICY_VIOLATION, GROUP_MAX_SIZE_REACHED = 44, 81
BROKER = ["millrace-broker", "--id=1", "--data=data", "--controllers=127.0.0.1:1"]


@pytest.fixture
def box():
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with container() as made:
        yield made


def test_check_reports_the_fallback_and_the_limits(box):
    report = box.output("millrace-broker", "check")
    assert "seccomp" in report and "falls back to epoll" in report
    assert "512 MiB (the cgroup's limit): a tail of 128 MiB" in report
    assert re.search(r"ok +shared memory +/dev/shm is not used", report)
    assert ("1, not pinned" in report) == (len(os.sched_getaffinity(0)) > 1)
    report = box.output("millrace-broker", "check", "--io=epoll", "--memory=256MiB", "--pin")
    assert "falls back" not in report and "256 MiB (--memory)" in report and "1, pinned" in report


def test_what_cannot_work_is_refused_by_the_start_and_by_check(box):
    refusals = {"--io=uring": "seccomp", "--shards=16": "limit is 512 MiB", "--tail-mib=400": "not enough memory", "--memory=1GiB": "512"}
    for flag, message in refusals.items():
        for command in (BROKER, [*BROKER, "check"]):
            done = box.run(*command, flag)
            assert done.returncode > 0 and message in done.stderr, done
    assert "512 MiB of memory is not enough" in box.run("millrace", "dev", "--brokers=4", f"--port={free_port(3, 4)}").stderr
    assert box.output("ls", "/dev/shm") == ""


def test_dev_serves_more_partitions_than_it_may_open_files(box):
    soak = Soak(box, free_port(3, 1), partitions=1200)
    soak.run(seconds=3, records_per_second=500, kills=1)
    assert 'millrace_io_backend_shards{backend="epoll",fallback="forbidden"} 1' in soak.page("/metrics")
    wait_until(lambda: re.search(r"^millrace_segment_file_evictions_total [1-9]", soak.page("/metrics"), re.MULTILINE), "closed files")
    log = box.output("cat", ".millrace/logs/broker-1.log")
    assert log.count("falling back to epoll") == 2, "once for each start"
    assert "Too many open files" not in log and "cannot use shared memory" not in log


def test_the_smallest_broker_replicates_the_largest_batch(monkeypatch, topic):
    monkeypatch.setenv("MILLRACE_MEMORY", "424MiB")
    value, limit = os.urandom((16 << 20) - 1000), 16 << 20
    with running_cluster(controllers=1, brokers=3) as cluster:
        assert metric(cluster, 1, "millrace_memory_limit_bytes") == 128 << 20
        settings = {"bootstrap.servers": cluster.bootstrap, "message.max.bytes": limit}
        admin = confluent_kafka.admin.AdminClient(settings)
        admin.create_topics([confluent_kafka.admin.NewTopic(topic, 1, 3, config={"max.message.bytes": str(limit)})])[topic].result()
        producer = confluent_kafka.Producer(settings)
        producer.produce(topic, value)
        assert producer.flush(60) == 0
        consumer = confluent_kafka.Consumer({**settings, "group.id": topic})
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        assert consumer.poll(60).value() == value
        consumer.close()


def test_what_exceeds_the_memory_is_logged(monkeypatch, topic):
    def await_line(process, text):
        wait_until(lambda: text in (cluster.data / "logs" / f"{process}-1.log").read_text(), text)

    monkeypatch.setenv("MILLRACE_MEMORY", "168MiB")
    with running_cluster(controllers=1) as cluster:
        with socket.create_connection(("127.0.0.1", cluster.port)) as connection:
            connection.sendall((20 << 20).to_bytes(4))
            await_line("broker", "request is too large for the memory")
        admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([confluent_kafka.admin.NewTopic(topic, 3100, 1)])[topic].result()
        await_line("broker", "too many partitions")
        offsets = [confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(3100)]
        errors = set()
        for group in map(str, range(21)):
            results = admin.alter_consumer_group_offsets([confluent_kafka.ConsumerGroupTopicPartitions(group, offsets)])
            errors |= {it.error.code() for it in results[group].result().topic_partitions if it.error}
        assert errors == {POLICY_VIOLATION}
        assert re.search(rb"state: group \d+ has little or no room", run_operator(cluster, "status").stdout)

        def start_small_groups():
            # One address would be refused before the memory is used up.
            for host in range(2, 102):
                with Connection(cluster, source=f"127.0.0.{host}") as crowd:
                    yield from (crowd.commit(f"{50 * host + number:01000}", topic, 1) for number in range(50))

        assert next(filter(None, start_small_groups())) == POLICY_VIOLATION
        with Connection(cluster) as connection:
            await_line("controller", "new consumer groups are refused")
            assert b"new consumer groups are refused" in run_operator(cluster, "status").stdout
            assert connection.commit("0", topic, 1) == NONE
        # A clean stop would close every partition.
        cluster.kill("broker")


def test_a_group_can_rebalance_when_new_groups_have_used_up_the_memory(monkeypatch):
    monkeypatch.setenv("MILLRACE_MEMORY", "168MiB")
    with running_cluster(controllers=1) as cluster:
        set_default(cluster, "group.initial.rebalance.delay.ms", "0")
        connection = SchemaConnection("127.0.0.1", cluster.port)
        fields = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 600_000, "protocol_type": "test"}
        fields["protocols"] = [{"name": "any", "metadata": bytes(200_000)}]

        def join(group, member=""):
            return connection.exchange("JoinGroup", 5, {**fields, "group_instance_id": "one", "group_id": group, "member_id": member})

        member = wait_until(lambda: join("established")["member_id"], "the coordinator")
        assert any(join(f"new-{number}")["error_code"] == GROUP_MAX_SIZE_REACHED for number in range(100))
        assert join("established", member)["error_code"] == NONE
