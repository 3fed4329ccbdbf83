"""A running plaintext cluster moves to SASL_SSL by the rolling restarts of docs/secure/overview.md, under load, and loses nothing."""

import socket
import threading

import confluent_kafka
import pytest

from cluster import wait_until
from secure import SecureCluster, acl, password_of

TOPIC, GROUP, USER = "orders", "billing", "application"
PARTITIONS = 6
BROKERS = (1, 2, 3)
TOPIC_AUTHORIZATION_FAILED = 29


class Load:
    """An idempotent producer of numbered records, and a consumer in a group."""

    def __init__(self, name, settings):
        self.name, self.acknowledged, self.consumed, self.errors = name, set(), set(), []
        self.stopping = threading.Event()
        self.producer = confluent_kafka.Producer({**settings, "enable.idempotence": True, "reconnect.backoff.max.ms": 500})
        group = {"group.id": GROUP, "auto.offset.reset": "earliest", "reconnect.backoff.max.ms": 500}
        self.consumer = confluent_kafka.Consumer({**settings, **group})
        self.consumer.subscribe([TOPIC])
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        number = 0
        while not self.stopping.is_set():
            for partition in range(PARTITIONS):
                self.producer.produce(TOPIC, f"{self.name} {number}".encode(), partition=partition, on_delivery=self.delivered)
                number += 1
            self.producer.poll(0)
            self.consume(0.02)
        self.sent = number

    def delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged.add((message.partition(), message.offset(), message.value()))

    def consume(self, seconds):
        for message in self.consumer.consume(10_000, seconds):
            if not message.error():
                self.consumed.add((message.partition(), message.offset(), message.value()))
            elif message.error().code() > 0 or message.error().fatal():
                # Negative codes are the library's own, for connections that a restart has closed.
                self.errors.append(message.error())

    def wait_for_progress(self):
        """Returns when every partition has carried a new record from the producer to the consumer."""
        before = self.acknowledged.copy() | self.consumed.copy()

        def has_progressed():
            assert not self.errors
            return len({partition for partition, _, _ in self.consumed.copy() - before}) == PARTITIONS

        wait_until(has_progressed, "new records in every partition")

    def finish(self):
        self.stopping.set()
        self.thread.join()
        assert self.producer.flush(60) == 0
        wait_until(lambda: self.consume(0.05) or self.acknowledged <= self.consumed, "the consumer to read every acknowledged record")
        self.consumer.close()
        assert not self.errors
        assert len(self.acknowledged) == self.sent


@pytest.fixture
def start_load():
    started = []
    yield lambda *arguments: started.append(Load(*arguments)) or started[-1]
    for load in started:
        load.stopping.set()


def wait_in_sync(cluster):
    def in_sync(broker):
        with cluster.admin(broker) as admin:
            partitions = admin.call("Metadata", 12, topics=[{"name": TOPIC}])["topics"][0]["partitions"]
        return [len(partition["isr_nodes"]) for partition in partitions] == [len(BROKERS)] * PARTITIONS

    wait_until(lambda: all(map(in_sync, BROKERS)), "all replicas to be in sync")


def roll(cluster, load, listeners, **settings):
    for broker in BROKERS:
        cluster.restart_broker(broker, listeners, **settings)
        wait_in_sync(cluster)
        load.wait_for_progress()


def read_log(settings, count):
    consumer = confluent_kafka.Consumer({**settings, "group.id": GROUP, "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([confluent_kafka.TopicPartition(TOPIC, partition, confluent_kafka.OFFSET_BEGINNING) for partition in range(PARTITIONS)])
    found, ended = set(), set()

    def has_ended():
        for message in consumer.consume(count, 0.1):
            if message.error():
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                ended.add(message.partition())
            else:
                found.add((message.partition(), message.offset(), message.value()))
        return len(ended) == PARTITIONS and len(found) >= count

    wait_until(has_ended, "the end of every partition")
    consumer.close()
    return found


def test_a_plaintext_cluster_moves_to_sasl_ssl_under_load(start_load):
    both = {"PLAINTEXT": "PLAINTEXT", "SASL_SSL": "SASL_SSL"}
    with SecureCluster({}, brokers=len(BROKERS)) as cluster:
        cluster.operate("configs", "set", "group.initial.rebalance.delay.ms=0")
        with cluster.admin() as admin:
            admin.create_topic(TOPIC, PARTITIONS, replicas=3, configs={"min.insync.replicas": "2"})
        plaintext = start_load("plaintext", {"bootstrap.servers": ",".join(cluster.address("PLAINTEXT", it) for it in BROKERS)})
        plaintext.wait_for_progress()

        # The administrator, and then the new listener and the authorizer. Old clients stay super users.
        cluster.add_user_through_controller("admin")
        authorizer = {"authorizer_class_name": "standard", "super_users": "User:admin;User:ANONYMOUS"}
        roll(cluster, plaintext, both, inter_broker_listener_name="PLAINTEXT", **authorizer)

        # The application gets a user and ACLs, and moves. Its new consumer continues from the offsets of the old one.
        cluster.add_users(USER)
        cluster.create_acls(acl(USER, "Write", "Topic", TOPIC), acl(USER, "Read", "Topic", TOPIC), acl(USER, "Read", "Group", GROUP))
        settings = {"bootstrap.servers": ",".join(cluster.address("SASL_SSL", it) for it in BROKERS), "security.protocol": "SASL_SSL"}
        settings |= {"ssl.ca.location": str(cluster.ca.cert), "sasl.mechanism": "SCRAM-SHA-512"}
        settings |= {"sasl.username": USER, "sasl.password": password_of(USER)}
        plaintext.finish()
        secure = start_load("secure", settings)
        secure.wait_for_progress()

        # Replication moves, and then the old listener goes.
        roll(cluster, secure, both, inter_broker_listener_name="SASL_SSL")
        roll(cluster, secure, {"SASL_SSL": "SASL_SSL"}, super_users="User:admin")
        secure.finish()

        acknowledged = plaintext.acknowledged | secure.acknowledged
        assert read_log(settings, len(acknowledged)) == acknowledged
        assert plaintext.consumed | secure.consumed == acknowledged

        # Replicas are in sync while each broker accepts only TLS, so replication is encrypted.
        wait_in_sync(cluster)
        for broker in BROKERS:
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", cluster.listener_port("PLAINTEXT", broker)))
        cluster.add_users("stranger")
        with cluster.connect(user="stranger") as stranger:
            assert stranger.fetch(TOPIC)["error_code"] == TOPIC_AUTHORIZATION_FAILED
