"""How long clients of stock libraries wait while a broker with many partitions fails, is stopped in order, or comes back."""

import os
import signal
import time

import kafka
from confluent_kafka.admin import AdminClient, NewTopic

import java_clients
import wire
from cluster import wait_until
from failure import BROKERS, LOOK_SECONDS, Failure
from recording import Client

LED, MANY = 100, 1_000
RECORDS_PER_SECOND = 1_000
CALM_SECONDS = 20
# What is sent so long after a failure has nothing to do with it any more.
AFTER_SECONDS = 3


class UnderLoad(Failure):
    """Three replicas of every partition, all of which one broker leads, and clients that produce to them and read them."""

    topic, partitions, records_per_second = "under-load", LED, RECORDS_PER_SECOND

    def __init__(self, cluster):
        super().__init__(cluster)
        self.clients = []

    def begin(self):
        bootstrap = ",".join(f"127.0.0.1:{self.cluster.port + broker}" for broker in range(BROKERS))
        assignment = [list(range(1, BROKERS + 1))] * self.partitions
        new = NewTopic(self.topic, self.partitions, replica_assignment=assignment, config={"min.insync.replicas": "2"})
        admin = AdminClient({"bootstrap.servers": bootstrap})
        admin.create_topics([new])[self.topic].result(60)
        kinds = {"librdkafka": False, "java": True}
        if java_clients.missing():
            self.notes.append(f"without the Java client: {java_clients.missing()}")
            del kinds["java"]
        for name, java in kinds.items():
            self.clients.append(Client(name, bootstrap, self.cluster.data, self.records_per_second / len(kinds), java))
            self.clients[-1].tell(self.topic, self.partitions)
        wait_until(lambda: all(client.acknowledged() > self.partitions for client in self.clients), "clients to be served", 120)

    def settle(self):
        if not self.clients:
            self.begin()
        wait_until(lambda: self.in_sync() and len(set(self.leaders())) == 1, "all replicas to be in sync", 300)
        super().settle()

    def in_sync(self):
        name = "kafka_server_replicamanager_underreplicatedpartitions"
        pages = (self.cluster.http("broker", broker, "/metrics") for broker in range(1, BROKERS + 1))
        return all(page and f"\n{name} 0\n" in page for page in pages)

    def leaders(self):
        with wire.Connection(self.cluster) as connection:
            return connection.leaders(self.topic)

    def finish(self):
        """By client, when each record was sent and acknowledged, in seconds."""
        times = {}
        for client in self.clients:
            client.finish()
            history = client.history()
            self.faults += [f"{client.name} was told: {words[1]}" for words in history if words[0] == "fault"]
            acked = [words for words in history if words[0] == "acked"]
            times[client.name] = [(words[2], int(words[5]) / 1000, int(words[6]) / 1000) for words in acked]
        return times

    def close(self):
        for client in self.clients:
            client.end()


class ManyLedKilled(UnderLoad):
    """SIGKILL of a broker that leads 100 partitions under load, to others leading all of them."""

    promised = {"median": 1.5}
    how, promised_wait = signal.SIGKILL, 2.5

    def __init__(self, cluster):
        super().__init__(cluster)
        self.begun = []

    def once(self, _):
        victim = self.leaders()[0]
        others = [wire.Connection(self.cluster, broker=one) for one in range(1, BROKERS + 1) if one != victim]
        begun = time.monotonic()
        os.kill(self.cluster.pid("broker", victim), self.how)
        while others:
            others = [one for one in others if {victim, -1} & set(one.leaders(self.topic))]
            time.sleep(LOOK_SECONDS)
        seconds = time.monotonic() - begun
        self.begun.append(begun)
        time.sleep(AFTER_SECONDS)
        wait_until(lambda: not self.cluster.is_running("broker", victim), "the broker to end")
        self.cluster.start("broker", victim)
        return seconds

    def more(self):
        """The longest wait of a record in each partition after each failure."""
        for client, records in self.finish().items():
            longest = {}
            for partition, sent, acknowledged in records:
                for begun in self.begun:
                    if acknowledged > begun and sent < begun + AFTER_SECONDS:
                        place = begun, partition
                        longest[place] = max(longest.get(place, 0), acknowledged - sent)
            yield f"{client} waits, p99 of {len(longest)}", p99(longest.values()), self.promised_wait


class ManyLedStopped(ManyLedKilled):
    """SIGTERM of a broker that leads 100 partitions under load, to others leading all of them."""

    promised = {}
    how, promised_wait = signal.SIGTERM, 0.2


class Returning(UnderLoad):
    """Start of a broker that was killed, to all replicas of 1,000 partitions being in sync."""

    partitions = MANY

    def __init__(self, cluster):
        super().__init__(cluster)
        self.phases = []

    def once(self, _):
        """Not of the broker that leads."""
        victim = next(broker for broker in range(BROKERS, 0, -1) if broker != self.leaders()[0])
        calm = time.monotonic()
        time.sleep(CALM_SECONDS)
        calm_ended, before, killed = time.monotonic(), self.bytes_on(victim), time.monotonic()
        self.cluster.kill("broker", victim)
        time.sleep(CALM_SECONDS)
        started = time.monotonic()
        self.cluster.start("broker", victim)
        # Each look costs the leader some of what is measured.
        wait_until(self.in_sync, "all replicas to be in sync", 600, every=0.5)
        ended = time.monotonic()
        self.notes.append(f"{(self.bytes_on(victim) - before) / 1e6:.0f} MB moved to a broker that was away for {CALM_SECONDS} s")
        self.phases.append({"before": (calm, calm_ended), "without it": (killed, started), "while it returned": (started, ended)})
        return ended - started

    def bytes_on(self, broker):
        client = kafka.KafkaAdminClient(bootstrap_servers=f"127.0.0.1:{self.cluster.port + broker - 1}")
        described = client.describe_log_dirs(brokers=[broker])
        client.close()
        # The question takes a core from the clients, which is to be part of no phase.
        time.sleep(1)
        return size_of(described)

    def more(self):
        for client, records in self.finish().items():
            before = None
            for name in self.phases[0]:
                spans = [phase[name] for phase in self.phases]
                waits = [acknowledged - sent for _, sent, acknowledged in records if any(begin < sent < end for begin, end in spans)]
                found = p99(waits)
                before = before or found
                yield f"{client} waits {name}, p99", found, 2 * before


def p99(values):
    return sorted(values)[int(0.99 * len(values))]


def size_of(described):
    """The sum of all sizes of partitions in what a tool is told."""
    if isinstance(described, dict):
        return described.get("partition_size", 0) + sum(map(size_of, described.values()))
    return sum(map(size_of, described)) if isinstance(described, (list, tuple)) else 0
