"""Controllers and brokers on hosts of their own that are killed, stopped, cut off, delayed, filled up, wiped and told a wrong time, while
stock clients produce and consume and operators create topics, move replicas and delete records: `scripts/chaos --minutes M --seed S`.

What is done in which round follows from the seed alone. In between, and in the end, the cluster has to become well again and serve every
client. What was seen goes to chaos_records_check.py together with what the clients were told."""

import json
import random
import shutil
import signal
import struct
import tempfile
import threading
import time
import traceback
import zlib
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

import chaos_records_check
import java_clients
from chaos_deletion import Deleter
from chaos_nodes import BROKERS, CONTROLLERS, NODES, SMALL, Nodes
from cluster import forget_memory, wait_until
from hosts import Network
from recording import Client

PYTHON_CLIENTS = ["client-1", "client-2"]
JAVA_CLIENT = "client-3"
BULK_CLIENT = "client-4"
CLIENTS = [*PYTHON_CLIENTS, JAVA_CLIENT, BULK_CLIENT]
RECORDS_PER_SECOND = 30
# Clients that wait for a minute for a lost answer, as they do by default, try out little.
PYTHON_SETTINGS = ["request.timeout.ms=5000", "socket.timeout.ms=10000", "reconnect.backoff.max.ms=1000", "topic.metadata.refresh.interval.ms=10000"]
JAVA_SETTINGS = ["request.timeout.ms=5000", "metadata.max.age.ms=10000"]
# Two clients send batches of several records, so that DeleteRecords falls inside of them.
LINGER_MS = {"client-1": 5, "client-2": 1000, JAVA_CLIENT: 1000}

# One partition gets enough bytes for retention to delete segments that have left the brokers' memory, which are recycled.
BULK_TOPIC, BULK_VALUE_BYTES = "bulk", 70_000
# A record's key and headers, and a batch header of its own, take less than 128 bytes.
RETENTION = {"bytes": 36 << 20, "record_bytes_max": BULK_VALUE_BYTES + 128}
# A run of this length that has recycled no segment or deleted no record has not tested what it is meant to.
COVERAGE_MINUTES = 5

TOPICS_AT_FIRST, TOPICS_MAX, PARTITIONS_MAX = 4, 14, 4
SEGMENT_BYTES = [1 << 20, 4 << 20, 64 << 20]
STOP_SECONDS_MAX = 30
FAULT_SECONDS_MAX = 15
DELAY_MS_MAX = 300
CLOCK_OFF_SECONDS_MAX = 1_800
HEAL_SECONDS_MAX = 120
# DeleteRecords pauses when the cluster needs longer than this to recover: a new log start could free a replica that is stuck at the old one.
DELETING_WHILE_HEALING_SECONDS = 5
OPERATOR_PAUSE_SECONDS = 8


class Operator(threading.Thread):
    """Creates topics, which all clients are told of, and moves replicas, until it is stopped."""

    def __init__(self, nodes, clients, deleter, seed):
        super().__init__(daemon=True)
        self.nodes, self.clients, self.deleter = nodes, clients, deleter
        self.draw = random.Random(f"{seed} operator")
        self.admin = AdminClient({"bootstrap.servers": nodes.bootstrap, "socket.timeout.ms": 10_000, "log_level": 0})
        self.topics, self.moves = [], 0
        self.stopped, self.failure = threading.Event(), None

    def run(self):
        try:
            while not self.stopped.wait(self.draw.random() * 2 * OPERATOR_PAUSE_SECONDS):
                if len(self.topics) < TOPICS_MAX and self.draw.random() < 0.3:
                    self.create()
                else:
                    self.move()
        except Exception as error:  # pylint: disable=broad-except
            self.failure = f"the operator: {error!r}"

    def create(self):
        topic, partitions = f"chaos-{len(self.topics)}", self.draw.randint(1, PARTITIONS_MAX)
        self.create_for(self.clients, topic, partitions, self.draw.choice(SEGMENT_BYTES))

    def create_for(self, clients, topic, partitions, segment_bytes, retention=None):
        config = {
            "min.insync.replicas": "2", "retention.ms": "-1", "segment.bytes": str(segment_bytes),
            "retention.bytes": str(retention["bytes"] if retention else -1), "write.caching": self.draw.choice(["true", "false", "false"]),
        }
        new = NewTopic(topic, num_partitions=partitions, replication_factor=len(BROKERS), config=config)
        while not self.stopped.is_set():
            try:
                self.admin.create_topics([new], request_timeout=10)[topic].result()
                break
            except KafkaException as refused:
                # The answer to an earlier try may have been lost.
                if refused.args[0].code() == KafkaError.TOPIC_ALREADY_EXISTS:
                    break
                time.sleep(0.5)
        else:
            return
        self.topics.append(topic)
        self.deleter.add(topic, partitions, [client.path for client in clients], retention)
        for client in clients:
            client.tell(topic, partitions)

    def end_retention(self):
        """The log start must stand still while the log is read at the end."""
        entry = ConfigEntry("retention.bytes", "-1", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", BULK_TOPIC, incremental_configs=[entry])

        def is_altered():
            return self.admin.incremental_alter_configs([resource], request_timeout=10)[resource].exception() is None
        wait_until(is_altered, "retention to be switched off", HEAL_SECONDS_MAX, every=0.5)

    def move(self):
        """To two brokers, of which each is needed then, or back to all."""
        brokers = self.draw.sample([broker[-1] for broker in BROKERS], self.draw.randint(2, len(BROKERS)))
        topic = self.draw.choice(self.topics)
        done, _ = self.nodes.operate(
            "reassign", topic, "--brokers", ",".join(brokers), "--replicas", len(brokers), "--wait-seconds", 20
        )
        self.moves += done


class Chaos:
    """One run, and what was seen of it."""

    def __init__(self, minutes, seed, programs, say=print):
        self.minutes, self.seed, self.say = minutes, seed, say
        self.programs = programs
        self.draw = random.Random(seed)
        self.folder = Path(tempfile.mkdtemp(prefix=f"millrace-chaos-{seed}-"))
        self.network = Network([*NODES, *CLIENTS])
        self.nodes, self.clients, self.operator, self.deleter = None, [], None, None
        self.seen, self.done = {}, {}

    def run(self):
        """The promises that were broken, one line each."""
        faults = []
        if not java_clients.missing():
            # Maven cannot download the client from inside the namespaces.
            java_clients.command("ChaosClient")
        with self.network, self.network.entered():
            try:
                self.begin()
                end = time.monotonic() + self.minutes * 60
                while time.monotonic() < end:
                    self.round()
                self.finish()
            except Exception as fault:  # pylint: disable=broad-except
                faults.append(str(fault) if isinstance(fault, AssertionError) else traceback.format_exc(limit=-3))
                if self.nodes:
                    self.nodes.keep_state()
            finally:
                self.end()
        history = {client.name: client.history() for client in self.clients}
        (self.folder / "history.json").write_text(json.dumps(history))
        (self.folder / "seen.json").write_text(json.dumps(self.seen))
        if self.seen:
            faults += chaos_records_check.check(history, self.seen)
            if self.minutes >= COVERAGE_MINUTES and not (self.recycled() and self.deleter.acknowledged()):
                faults.append("the run recycled no segment or had no DeleteRecords acknowledged")
        return [*faults, *(self.nodes.panics() if self.nodes else ())]

    def begin(self):
        self.nodes = Nodes(self.network, self.folder, self.programs)
        for node in NODES:
            self.nodes.start(node)
        wait_until(lambda: self.nodes.unwell() is None, "the cluster to start")
        for name in PYTHON_CLIENTS:
            self.clients.append(self.client(name, settings=[*PYTHON_SETTINGS, f"linger.ms={LINGER_MS[name]}"]))
        if not java_clients.missing():
            self.clients.append(self.client(JAVA_CLIENT, java=True, settings=[*JAVA_SETTINGS, f"linger.ms={LINGER_MS[JAVA_CLIENT]}"]))
        self.deleter = Deleter(self.nodes.bootstrap.split(","), self.seed)
        self.operator = Operator(self.nodes, list(self.clients), self.deleter, self.seed)
        for _ in range(TOPICS_AT_FIRST):
            self.operator.create()
        bulk = self.client(BULK_CLIENT, settings=[*PYTHON_SETTINGS, f"bulk.value.bytes={BULK_VALUE_BYTES}"])
        self.clients.append(bulk)
        self.operator.create_for([bulk], BULK_TOPIC, 1, min(SEGMENT_BYTES), RETENTION)
        self.until_well()
        self.operator.start()
        self.deleter.start()

    def client(self, name, **more):
        return Client(name, self.nodes.bootstrap, self.folder, RECORDS_PER_SECOND, on=self.network.on(name), **more)

    def finish(self):
        """Everything is answered and in sync, so all replicas are to be equal."""
        self.until_well()
        for thread in (self.operator, self.deleter):
            thread.stopped.set()
            thread.join()
            assert not thread.failure, thread.failure
        self.operator.end_retention()
        for client in self.clients:
            client.finish()
        self.until_in_sync()
        self.nodes.count_recycled()
        rows = wait_until(self.nodes.partitions, "the list of partitions")
        found = {}
        for row in rows:
            place, in_sync = f"{row['topic']}/{row['partition']}", [f"broker-{broker}" for broker in row["in_sync"]]
            found[place] = {"records": [], "replicas": {}, "in_sync": in_sync, **self.deleter.observed.get(place, {})}
        self.read_records(found)
        self.nodes.end(BROKERS, signal.SIGTERM)
        self.nodes.end(CONTROLLERS, signal.SIGTERM)
        for row in rows:
            for broker in row["replicas"]:
                partition = self.nodes.data(f"broker-{broker}") / "topics" / f"{row['topic']}-{row['id']}" / str(row["partition"])
                found[f"{row['topic']}/{row['partition']}"]["replicas"][f"broker-{broker}"] = list(batches(partition))
        self.seen = found

    def read_records(self, found):
        """All that a consumer finds who begins now."""
        consumer = Consumer({"bootstrap.servers": self.nodes.bootstrap, "group.id": "judge", "auto.offset.reset": "error", "log_level": 0})
        places, total = [], 0
        for place in found:
            topic, partition = place.split("/")
            start, end = consumer.get_watermark_offsets(TopicPartition(topic, int(partition)), timeout=30)
            found[place]["log_start"] = start
            places.append(TopicPartition(topic, int(partition), start))
            total += end - start
        consumer.assign(places)
        deadline = time.monotonic() + HEAL_SECONDS_MAX
        while total:
            assert time.monotonic() < deadline, f"{total} records cannot be read"
            for message in consumer.consume(1000, 1):
                assert message.error() is None, f"reading in the end: {message.error()}"
                found[f"{message.topic()}/{message.partition()}"]["records"].append([message.offset(), message.key().decode()])
                total -= 1
        consumer.close()

    def end(self):
        """Ends what still runs, whatever state it is in."""
        for thread in filter(None, (self.operator, self.deleter)):
            thread.stopped.set()
        for client in self.clients:
            client.end()
        if self.nodes:
            self.nodes.end(NODES, signal.SIGKILL)
            self.nodes.unmount()

    def remove(self):
        forget_memory(self.folder)
        shutil.rmtree(self.folder, ignore_errors=True)

    def summary(self):
        """What the clients got done."""
        counts = {client.name: client.count for client in self.clients}
        moves = self.operator.moves if self.operator else 0
        fill = "" if self.nodes and self.nodes.can_fill else "; no disk was filled: this user may not mount a file system"
        deletions = self.deleter.acknowledged() if self.deleter else 0
        return f"acknowledged: {counts}; topics moved: {moves}; DeleteRecords: {deletions}; segments recycled: {self.recycled()}{fill}"

    def recycled(self):
        return sum(self.nodes.recycled.values()) if self.nodes else 0

    # --- Rounds. Each kind of failure answers what it did, or `None` where it cannot be had -------------------------------------

    def round(self):
        kinds = {
            self.kill: 4, self.stop: 4, self.part: 6, self.lose: 2, self.delay: 2, self.fill: 2, self.misdate: 2, self.terminate: 2,
            self.wipe: 1,
        }
        seconds = self.draw.random() * FAULT_SECONDS_MAX
        shards, well = self.draw.randint(1, 2), self.draw.random() < 0.5
        chosen = self.draw.choices(list(kinds), kinds.values(), k=self.draw.choice([1, 1, 2]))
        if self.wipe in chosen:
            # One disk may be lost at a time, while the others have what was on it.
            chosen = [self.wipe]
            self.until_well()
        self.nodes.count_recycled()
        said = []
        for kind in dict.fromkeys(chosen):
            what = kind()
            if what:
                said.append(what)
                self.done[kind.__name__] = self.done.get(kind.__name__, 0) + 1
        if self.stop in chosen:
            seconds = self.draw.uniform(1, STOP_SECONDS_MAX)
        self.say(f"{time.strftime('%H:%M:%S')} {' and '.join(said)} for {seconds:.1f} s")
        time.sleep(seconds)
        self.repair(shards)
        if well or self.wipe in chosen:
            self.until_well()

    def some(self, among, most):
        return sorted(self.draw.sample(among, self.draw.randint(1, most)))

    def kill(self):
        nodes = self.some(NODES, 3)
        self.nodes.end(nodes, signal.SIGKILL)
        return f"killed {nodes}"

    def terminate(self):
        nodes = self.some(BROKERS, 1)
        self.nodes.signal(nodes[0], signal.SIGTERM)
        return f"terminated {nodes}"

    def stop(self):
        nodes = self.some(NODES, 2)
        for node in nodes:
            self.nodes.signal(node, signal.SIGSTOP)
        return f"stopped {nodes}"

    def part(self):
        """Any hosts from any others, clients among them, in one direction or in both."""
        hosts = self.draw.sample(self.network.hosts, self.draw.randint(2, len(self.network.hosts)))
        middle = self.draw.randint(1, len(hosts) - 1)
        left, right = sorted(hosts[:middle]), sorted(hosts[middle:])
        both = self.draw.random() < 0.5
        self.network.cut |= {(one, other) for one in left for other in right}
        if both:
            self.network.cut |= {(other, one) for one in left for other in right}
        self.network.apply()
        return f"cut {left} {'and' if both else 'to'} {right}"

    def lose(self):
        hosts, percent = self.some(self.network.hosts, 3), self.draw.randint(2, 40)
        self.network.losing.update(dict.fromkeys(hosts, percent))
        self.network.apply()
        return f"lost {percent}% to and from {hosts}"

    def delay(self):
        late = {host: self.draw.randint(5, DELAY_MS_MAX) for host in self.some(self.network.hosts, 3)}
        self.network.late.update(late)
        self.network.apply()
        return f"delayed by ms to and from {late}"

    def fill(self):
        if not self.nodes.can_fill:
            return None
        self.nodes.fill()
        return f"filled the disk of {SMALL}"

    def misdate(self):
        nodes, seconds = self.some(NODES, 3), self.draw.randint(-CLOCK_OFF_SECONDS_MAX, CLOCK_OFF_SECONDS_MAX)
        for node in nodes:
            self.nodes.clocks[node].set(seconds)
        return f"set the clocks of {nodes} {seconds} s off"

    def wipe(self):
        node = self.draw.choice(BROKERS)
        self.nodes.end([node], signal.SIGKILL)
        forget_memory(self.nodes.data(node))
        for path in self.nodes.data(node).iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        return f"wiped {node}"

    # --- Becoming well again ------------------------------------------------------------------------------------------------

    def repair(self, shards=1):
        """Ends the failures; what follows from them may go on."""
        self.network.heal()
        self.nodes.free()
        for node in NODES:
            self.nodes.clocks[node].set(0)
            self.nodes.signal(node, signal.SIGCONT)
            self.nodes.start(node, shards)

    def until_in_sync(self):
        begun = time.monotonic()
        while True:
            self.repair()
            reason = self.nodes.unwell()
            waited = time.monotonic() - begun
            self.deleter.is_paused = reason is not None and waited > DELETING_WHILE_HEALING_SECONDS
            if reason is None:
                return
            assert waited < HEAL_SECONDS_MAX, f"not well after {HEAL_SECONDS_MAX} s: {reason}"
            time.sleep(0.5)

    def until_well(self):
        """All replicas are in sync, and every client is served."""
        self.until_in_sync()
        self.deleter.sample_healthy_cluster()
        served = {client: client.acknowledged() for client in self.clients}
        wait_until(
            lambda: all(client.acknowledged() > before for client, before in served.items()), "every client to be served", HEAL_SECONDS_MAX
        )


def batches(partition):
    """The offset, a checksum and the next offset of each batch in a partition's files; behind the last one of a file there are zeros."""
    for segment in sorted(partition.glob("*.log")):
        content, position = segment.read_bytes(), 0
        while position + 12 <= len(content):
            offset, length = struct.unpack_from(">qi", content, position)
            if length == 0:
                break
            end = position + 12 + length
            (last_offset_delta,) = struct.unpack_from(">i", content, position + 23)
            yield [offset, zlib.crc32(content[position:end]), offset + last_offset_delta + 1]
            position = end
