"""The loads of `scripts/bench --counts`. A wait is one latency of the device with a request pending."""

import contextlib
import itertools
import os
import random
import re
import signal
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import records
from faulty_disk import CloudDisk
from launcher import Launcher, wait_until
from secure_client import Client

REQUESTS_IN_FLIGHT = 5
TRANSACTIONAL = 0x10


@dataclass(frozen=True)
class Count:
    name: str
    figure: float
    limit: float


@dataclass
class DeviceUse:
    waits: float = 0
    read_bytes: int = 0
    written_bytes: int = 0


@dataclass(frozen=True)
class Rig:
    """A controller and its brokers on one disk."""

    cluster: Launcher
    disk: CloudDisk
    shards: int

    def start(self) -> None:
        # A busy host must not fence a broker.
        self.cluster.spawn("controller", 1, session_ms=10_000)
        for number in range(1, self.cluster.brokers + 1):
            self.start_broker(number)
        # The scrub's reads would count too.
        setting = ["config", "--set", "log.scrub.bytes.per.second=0", "--bootstrap", self.cluster.bootstrap]
        self.cluster.execute("", "cluster", *setting).check_returncode()

    def start_broker(self, number: int, **flags: int) -> None:
        options: dict[str, Any] = {"shards": self.shards, "pin": "off", **flags}
        self.cluster.spawn("broker", number, **options)
        self.cluster.wait_ready("broker", number)

    def client(self) -> Client:
        return Client(self.cluster.port)

    @contextlib.contextmanager
    def counting(self, latency_ms: float, bytes_per_second: float = 0) -> Iterator[DeviceUse]:
        """Slows the device down. The result is filled in when the block ends."""
        use = DeviceUse()
        latency = self.disk.latency
        read_before, written_before = self.disk.transferred_bytes()
        waits_before = latency.waits
        latency.bytes_per_second = bytes_per_second
        latency.seconds = latency_ms / 1000
        try:
            yield use
        finally:
            latency.seconds = 0
        read, written = self.disk.transferred_bytes()
        use.waits = latency.waits - waits_before
        use.read_bytes = read - read_before
        use.written_bytes = written - written_before


def batch_of(kilobytes: int, **header: int) -> bytes:
    return bytes(records.batch(os.urandom(1000 * kilobytes), **header))


def check(response: Any) -> None:
    """Fails if any part of a response has an error."""
    if isinstance(response, dict):
        assert not response.get("error_code") and not response.get("partition_error_code"), response
        response = list(response.values())
    if isinstance(response, list):
        for part in response:
            check(part)


def produce(client: Client, topic: str, partitions: range, batch: bytes, requests: int = 1, **fields: str) -> int:
    """Sends the batch to each partition in each request. Returns the bytes."""
    data = [{"name": topic, "partition_data": [{"index": index, "records": batch} for index in partitions]}]
    pending: deque[int] = deque()
    for left in reversed(range(requests)):
        pending.append(client.send("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=data, **fields))
        while len(pending) >= (REQUESTS_IN_FLIGHT if left else 1):
            check(client.receive("Produce", 9, pending.popleft()))
    return requests * len(partitions) * len(batch)


def init_producer(client: Client, name: str) -> dict[str, int]:
    def initialized() -> Any:
        response = client.call("InitProducerId", 1, transactional_id=name, transaction_timeout_ms=60_000)
        return not response["error_code"] and response

    response = wait_until(initialized, "the transaction coordinator")
    return {"producer_id": response["producer_id"], "producer_epoch": response["producer_epoch"]}


def transactions(client: Client, name: str, topic: str, offsets: list[Any]) -> Callable[[], None]:
    """Each call commits one, with the requests of a client before KIP-890."""
    producer = init_producer(client, name)
    sequences = itertools.count()

    def commit() -> None:
        added = {f"v3_and_below_{key}": value for key, value in producer.items()}
        topics = [{"name": topic, "partitions": [0]}]
        check(client.call("AddPartitionsToTxn", 1, v3_and_below_transactional_id=name, v3_and_below_topics=topics, **added))
        batch = batch_of(1, attributes=TRANSACTIONAL, base_sequence=next(sequences), **producer)
        produce(client, topic, range(1), batch, transactional_id=name)
        if offsets:
            check(client.call("AddOffsetsToTxn", 1, transactional_id=name, group_id=name, **producer))
            check(client.call("TxnOffsetCommit", 1, transactional_id=name, group_id=name, topics=offsets, **producer))
        check(client.call("EndTxn", 1, transactional_id=name, committed=True, **producer))

    return commit


def bumping_transactions(client: Client, name: str, topic: str, offsets: list[Any]) -> Callable[[], None]:
    """As `transactions`, with the requests of KIP-890."""
    producer = init_producer(client, name)

    def commit() -> None:
        batch = batch_of(1, attributes=TRANSACTIONAL, base_sequence=0, **producer)
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
        check(client.call("Produce", 12, transactional_id=name, acks=-1, timeout_ms=30_000, topic_data=data))
        if offsets:
            check(client.call("TxnOffsetCommit", 5, transactional_id=name, group_id=name, topics=offsets, **producer))
        response = client.call("EndTxn", 5, transactional_id=name, committed=True, **producer)
        check(response)
        producer.update({key: response[key] for key in producer})

    return commit


def acknowledgements(rig: Rig) -> Iterator[Count]:
    repeats = 25
    with rig.client() as client:
        client.create_topic("acks")
        offsets = [{"name": "acks", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]

        def commit_offset() -> None:
            check(client.call("OffsetCommit", 8, group_id="group", generation_id_or_member_epoch=-1, topics=offsets))

        operations: list[tuple[str, Callable[[], object], float]] = [
            ("a batch of 1 kB", lambda: produce(client, "acks", range(1), batch_of(1)), 1.2),
            ("a batch of 64 kB", lambda: produce(client, "acks", range(1), batch_of(64)), 1.2),
            ("a transaction", bumping_transactions(client, "new", "acks", []), 2.5),
            ("a transaction with offsets", bumping_transactions(client, "new-streams", "acks", offsets), 3.5),
            ("an old client's transaction", transactions(client, "plain", "acks", []), 3.5),
            ("an old client's transaction with offsets", transactions(client, "streams", "acks", offsets), 4.5),
            ("an offset commit", commit_offset, 1.2),
        ]
        for name, operation, limit in operations:
            for _ in range(200):
                operation()
            wait_until_idle(rig)
            with rig.counting(latency_ms=20) as use:
                for _ in range(repeats):
                    operation()
            yield Count(f"Waits of {name}", use.waits / repeats, limit)


def producer_window(rig: Rig) -> Iterator[Count]:
    """The Java producer's default: five requests in flight, with 16 kB for each partition."""
    requests = 250
    batch = batch_of(16)
    with rig.client() as client:
        for partitions, limit in [(1, 1.6), (8, 3)]:
            topic = f"window-{partitions}"
            client.create_topic(topic, partitions)
            produce(client, topic, range(partitions), batch, requests)
            wait_until_idle(rig)
            with rig.counting(latency_ms=10) as use:
                produce(client, topic, range(partitions), batch, requests)
            yield Count(f"Waits of five requests, {partitions} x 16 kB", use.waits / requests * REQUESTS_IN_FLIGHT, limit)


def wait_until_idle(rig: Rig) -> None:
    """A broker measures the device's latency anew after an idle second."""
    name = "millrace_journal_writes_total"
    seen = [-1.0]

    def is_idle() -> bool:
        seen.append(rig.cluster.metric(name))
        return seen[-1] == seen[-2]

    wait_until(is_idle, "an idle journal", every=1.5)


def full_device(rig: Rig) -> Iterator[Count]:
    with rig.client() as client:
        for partitions, kilobytes, requests, limit in [(8, 100, 250, 1.3), (100, 32, 80, 1.3), (1000, 4, 100, 2.4)]:
            topic = f"full-{partitions}"
            client.create_topic(topic, partitions)
            # The first pass lets the journal grow.
            for _ in range(2):
                wait_until_idle(rig)
                with rig.counting(latency_ms=1, bytes_per_second=100e6) as use:
                    produced = produce(client, topic, range(partitions), batch_of(kilobytes), requests)
            yield Count(f"Bytes written per byte on a full device, {partitions} x {kilobytes} kB", use.written_bytes / produced, limit)
            check(client.call("DeleteTopics", 5, topic_names=[topic], timeout_ms=30_000))


def consume(client: Client, topic: str, partitions: int, batches: int, batch_bytes: int) -> None:
    """Reads so many batches of each partition, with the Java consumer's limits."""
    offsets = dict.fromkeys(range(partitions), 0)
    while offsets:
        wanted = [{"partition": index, "fetch_offset": offset, "partition_max_bytes": 1 << 20} for index, offset in offsets.items()]
        response = client.call("Fetch", 12, replica_id=-1, max_bytes=50 << 20, topics=[{"topic": topic, "partitions": wanted}])
        check(response)
        for part in response["responses"][0]["partitions"]:
            index = part["partition_index"]
            offsets[index] += len(part["records"] or b"") // batch_bytes
            if offsets[index] == batches:
                del offsets[index]


def backlog(rig: Rig) -> Iterator[Count]:
    batch = batch_of(8)
    batches = {100: 250, 1000: 25}
    with rig.client() as client:
        for partitions, count in batches.items():
            client.create_topic(f"backlog-{partitions}", partitions)
            produce(client, f"backlog-{partitions}", range(partitions), batch, count)
    # This empties the tail.
    rig.cluster.kill("broker", 1, signal.SIGTERM)
    rig.start_broker(1)
    with rig.client() as client:
        for partitions, count in batches.items():
            topic = f"backlog-{partitions}"
            client.wait_for_leaders(topic, partitions)
            with rig.counting(latency_ms=5) as use:
                consume(client, topic, partitions, count, len(batch))
            total_bytes = partitions * count * len(batch)
            yield Count(f"Waits per 100 MB of backlog, {partitions} partitions", use.waits / total_bytes * 1e8, 60)
            yield Count(f"Bytes read per byte of backlog, {partitions} partitions", use.read_bytes / total_bytes, 1.1)


def copies(rig: Rig) -> Iterator[Count]:
    cluster = rig.cluster
    assignments = [{"partition_index": 0, "broker_ids": [1, 2, 3]}]
    with rig.client() as client:
        topic = {"name": "bulk", "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
        check(client.call("CreateTopics", 7, topics=[topic], timeout_ms=30_000))
        client.wait_for_leaders("bulk", 1)
        produced = produce(client, "bulk", range(1), batch_of(1000), 100)
    for role, broker in [("leader", 1), ("follower", 2)]:
        wait_until(lambda it=broker: cluster.metric("millrace_log_appended_bytes_total", it) >= produced, "the metrics")
        copied = cluster.metric("millrace_log_copied_bytes_total", broker)
        yield Count(f"Bytes copied per byte of 1 MB batches, {role}", copied / produced, 0.1)


def shard_wakeups(pid: int) -> int:
    threads = [(task / "status").read_text() for task in Path(f"/proc/{pid}/task").iterdir()]
    matches = [re.match(r"Name:\s+\S*shard.*\nvoluntary_ctxt_switches:\s+(\d+)", it, re.DOTALL) for it in threads]
    return sum(int(match[1]) for match in matches if match)


def open_connections(ports: range) -> int:
    """The established IPv4 connections to these ports."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(state == "01" and int(remote.split(":")[1], 16) in ports for _, _, remote, state, *_ in rows)


def keyed_sends(rig: Rig) -> Iterator[Count]:
    """Each send has 48 batches of 1 kB for random ones of 288 partitions, and finds the brokers idle."""
    cluster = rig.cluster
    brokers = range(1, cluster.brokers + 1)
    partitions = range(288)
    batch = batch_of(1)
    choice = random.Random(1)
    assignments = [{"partition_index": it, "broker_ids": [1 + (it + rank) % len(brokers) for rank in brokers]} for it in partitions]
    leaders = [1 + (it + 1) % len(brokers) for it in partitions]

    def send(clients: dict[int, Client], indexes: Iterable[int]) -> None:
        data: dict[int, list[Any]] = {number: [] for number in brokers}
        for index in indexes:
            data[leaders[index]].append({"index": index, "records": batch})
        topics = {number: [{"name": "keyed", "partition_data": data[number]}] for number in brokers}
        pending = {it: clients[it].send("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=topics[it]) for it in brokers}
        for number, correlation in pending.items():
            check(clients[number].receive("Produce", 9, correlation))
        time.sleep(0.005)

    def writes() -> float:
        # Shards publish their metrics once a second.
        time.sleep(1.2)
        return sum(cluster.metric(f"millrace_{kind}_writes_total", it) for kind in ("journal", "segment") for it in brokers)

    def wakeups() -> int:
        return sum(shard_wakeups(cluster.pid("broker", it)) for it in brokers)

    def is_balanced() -> bool:
        with rig.client() as client:
            found = client.call("Metadata", 9, topics=[{"name": "keyed"}])["topics"][0]["partitions"]
            client.call("ElectLeaders", 2, election_type=0, topic_partitions=None, timeout_ms=30_000)
        return len(found) == len(partitions) and all(
            it["leader_id"] == leaders[it["partition_index"]] and len(it["isr_nodes"]) == len(brokers) for it in found
        )

    def measure(**flags: int) -> tuple[float, int]:
        """Returns the writes and wakeups of 200 sends. With flags, the brokers first restart without the topic."""
        if flags:
            with rig.client() as client:
                check(client.call("DeleteTopics", 5, topic_names=["keyed"], timeout_ms=30_000))
            wait_until(lambda: not any(cluster.data.glob("broker-*/topics/keyed-*")), "the topic to be deleted")
            for number in brokers:
                cluster.kill("broker", number, signal.SIGTERM)
                rig.start_broker(number, **flags)
        with rig.client() as client:
            topic = {"name": "keyed", "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
            check(client.call("CreateTopics", 7, topics=[topic], timeout_ms=30_000))
        wait_until(is_balanced, "the preferred leaders", every=1)
        time.sleep(2)
        with contextlib.ExitStack() as stack:
            clients = {it: stack.enter_context(Client(cluster.port + it - 1)) for it in brokers}
            for _ in range(20):
                send(clients, partitions)
            writes_before = writes()
            wakeups_before = wakeups()
            for _ in range(200):
                send(clients, choice.sample(partitions, 48))
            woken = wakeups() - wakeups_before
            return writes() - writes_before, woken

    measure()
    streams = open_connections(range(cluster.port, cluster.port + len(brokers)))
    yield Count(f"Replication streams with {rig.shards} active shards", streams, len(brokers) * (len(brokers) - 1) * rig.shards)
    with_one = measure(shards=1)
    on_demand = measure(active_shards_min=1)
    for name, many, one in zip(("Writes", "Wakeups"), on_demand, with_one, strict=True):
        yield Count(f"{name} of a keyed send, {rig.shards} shards on demand against one", many / one, 2)
