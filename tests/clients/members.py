"""Members of consumer groups, each a process with the group protocol of its own library, and what they go through together."""

import json
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

import java_clients
from cluster import wait_until
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from libraries import LIBRARIES, Record, create_topic

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import clients  # noqa: E402

PARTITIONS = 6
RECORDS = 50
SECONDS = 60
MEMBER = Path(__file__).with_name("member.py")

# By what they are called here: library and settings.
MEMBERS = {
    "eager": ("confluent-kafka", {}),
    "consumer-protocol": ("confluent-kafka", {"group_protocol": "consumer"}),
    "range-by-broker": ("confluent-kafka", {"group_protocol": "consumer", "group_remote_assignor": "range"}),
    "cooperative": ("confluent-kafka", {"partition_assignment_strategy": "cooperative-sticky"}),
    "kafka-python": ("kafka-python", {}),
    "aiokafka": ("aiokafka", {}),
    "kafkajs": ("kafkajs", {}),
    "java": ("java", {}),
    "java-3.9": ("java-3.9.1", {}),
    "java-cooperative": ("java", {"partition_assignment_strategy": "org.apache.kafka.clients.consumer.CooperativeStickyAssignor"}),
    "java-consumer-protocol": ("java", {"group_protocol": "consumer"}),
}

COORDINATOR_MOVING = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_LOAD_IN_PROGRESS, KafkaError.COORDINATOR_NOT_AVAILABLE)


def ask_coordinator(request):
    """Repeats a request while the coordinator moves or loads. librdkafka leaves some of those retries to the application."""
    deadline = time.monotonic() + SECONDS
    while True:
        try:
            return request()
        except KafkaException as error:
            if error.args[0].code() not in COORDINATOR_MOVING or time.monotonic() > deadline:
                raise
        time.sleep(0.05)


class Member:
    """A process with one consumer, and what it has said so far."""

    def __init__(self, bootstrap, group, topic, library, options):
        program = [sys.executable, MEMBER, library]
        if library == "kafkajs":
            program = clients.javascript_program("kafkajs-member")
        elif library == "franz-go":
            program = clients.go_program("member")
        elif library.startswith("java"):
            program = java_clients.command("GroupMember", version=library.partition("-")[2], log="info")
        command = [*program, bootstrap, group, topic, *(f"{name}={value}" for name, value in options.items())]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        self.owned, self.records, self.said, self.said_at = [], [], [], []
        self.reader = threading.Thread(target=self.listen)
        self.reader.start()

    def listen(self):
        for line in self.process.stdout:
            said = json.loads(line)
            self.said_at.append(time.monotonic())
            self.said.append(said)
            self.owned = said.get("owns", self.owned)
            self.records += map(tuple, said.get("records", []))

    def committed_at(self):
        """When its commits were answered: it says what it has processed, commits that, and goes on."""
        said = list(zip(self.said, self.said_at))
        return [at for (before, _), (after, at) in zip(said, said[1:]) if "records" in before and "records" in after]

    def send(self, number):
        self.process.send_signal(number)

    def end(self, number=signal.SIGTERM):
        self.send(number)
        self.process.wait(SECONDS)
        self.reader.join()


class Group:
    """Members of one group, and the records that they are to process."""

    def __init__(self, bootstrap, topic):
        self.bootstrap, self.topic, self.name = bootstrap, topic, f"group-of-{topic}"
        self.members, self.produced = [], 0

    def add(self, kind, subscribe=None, **options):
        library, own = MEMBERS[kind]
        member = Member(self.bootstrap, self.name, subscribe or self.topic, library, own | options)
        self.members.append(member)
        return member

    def produce(self):
        records = [Record(b"%d" % number) for number in range(RECORDS)]
        for partition in range(PARTITIONS):
            # Or some would be there twice when a broker was killed before it had answered.
            LIBRARIES["confluent-kafka"].produce(self.bootstrap, self.topic, records, partition, enable_idempotence=True)
        self.produced += RECORDS

    def described(self):
        admin = AdminClient({"bootstrap.servers": self.bootstrap})
        described = ask_coordinator(lambda: admin.describe_consumer_groups([self.name])[self.name].result(SECONDS))
        members = {member.member_id: member.assignment and member.assignment.topic_partitions for member in described.members}
        return described.state, described.coordinator, members

    def coordinator(self):
        return self.described()[1].id

    def settle(self, *live):
        """Waits until these own every partition between them, none of it twice, and each has something."""
        def is_settled():
            shares = [member.owned for member in live]
            return all(shares) and sorted(sum(shares, [])) == list(range(PARTITIONS))
        try:
            wait_until(is_settled, "each partition to have one owner", SECONDS)
        except AssertionError:
            print(f"the coordinator says: {self.described()}")
            for member in live:
                print(f"exit status {member.process.poll()} after {member.said[-8:]}")
                member.send(signal.SIGABRT)
                member.send(signal.SIGCONT)
                member.reader.join(SECONDS)
            raise

    def finish(self):
        """Waits until every record was processed by somebody."""
        wanted = {(partition, offset) for partition in range(PARTITIONS) for offset in range(self.produced)}
        def left():
            return wanted - {record for member in self.members for record in member.records}
        wait_until(lambda: not left(), f"{len(wanted)} records to be processed", SECONDS)


def set_sessions(cluster, session_ms):
    """For members of the consumer protocol, whose brokers say how long they may be silent."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    settings = {"session.timeout.ms": session_ms, "heartbeat.interval.ms": 1000}
    for number in range(1, cluster.brokers + 1):
        broker = ConfigResource(ConfigResource.Type.BROKER, str(number), incremental_configs=[
            ConfigEntry(f"group.consumer.{name}", str(value), incremental_operation=AlterConfigOpType.SET)
            for name, value in settings.items()
        ])
        admin.incremental_alter_configs([broker])[broker].result(SECONDS)


@pytest.fixture(scope="module", autouse=True)
def short_sessions(cluster):
    set_sessions(cluster, 6000)


@pytest.fixture
def group(cluster, topic):
    create_topic(cluster.bootstrap, topic, partitions=PARTITIONS)
    group = Group(cluster.bootstrap, topic)
    yield group
    for member in group.members:
        if member.process.poll() is None:
            member.end(signal.SIGKILL)


def come_and_go(group, kind):
    """Partitions go to who is there, whatever becomes of the others."""
    first, second = group.add(kind), group.add(kind)
    group.settle(first, second)
    group.produce()
    third = group.add(kind)
    group.settle(first, second, third)
    group.produce()
    second.end(signal.SIGKILL)
    group.settle(first, third)
    group.produce()
    # One that is held up for longer than its session is taken for dead, and comes back as a new one.
    third.send(signal.SIGSTOP)
    third.owned = []
    group.settle(first)
    group.produce()
    third.send(signal.SIGCONT)
    group.settle(first, third)
    first.end()
    group.settle(third)
    group.produce()
    group.finish()
