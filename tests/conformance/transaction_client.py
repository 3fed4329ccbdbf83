"""Transactional producers, and the requests that show their effect, for the transaction scenarios.

The scenarios name the rows of the coordinator's state table below. V1 is the protocol before KIP-890, and V2 is that of KIP-890.

    row  state             event
    1    none, idle        InitProducerId
    2    any               InitProducerId again, with the previous epoch
    3    open              InitProducerId, or the timeout
    4    idle, open        AddPartitionsToTxn, or a V2 Produce
    5    idle, open        AddOffsetsToTxn
    6    open; V2 idle     TxnOffsetCommit
    7    open              EndTxn
    8    idle              EndTxn again
    9    idle              EndTxn 5 with the current epoch
    10   any               a request with another epoch or producer id
    11   any               the markers are written
"""

import copy
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import records
from broker import LATEST, SCENARIOS, Broker
from scenarios.offsets_of_groups import ready

Message = dict[str, Any]

TRANSACTIONAL, CONTROL = 0x10, 0x20
READ_UNCOMMITTED, READ_COMMITTED = 0, 1
TIMEOUT_MS = 120_000
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, NOT_ENOUGH_REPLICAS and CONCURRENT_TRANSACTIONS.
RETRIABLE = {14, 15, 16, 19, 51}
# Kafka looks for expired transactions every 10 s.
EXPIRY_SECONDS_MAX = 30
MARKER_VALUE_BYTES = 6


class Versions(NamedTuple):
    init: int
    add_partitions: int
    add_offsets: int
    commit_offsets: int
    produce: int
    end: int

    @property
    def is_v2(self) -> bool:
        return self.end >= 5


OLDEST = Versions(init=0, add_partitions=0, add_offsets=0, commit_offsets=0, produce=3, end=0)
V1 = Versions(init=4, add_partitions=3, add_offsets=4, commit_offsets=4, produce=11, end=4)
V2 = Versions(init=5, add_partitions=3, add_offsets=4, commit_offsets=6, produce=13, end=5)
SUFFIXES = {OLDEST: "oldest", V1: "v1", V2: "v2"}


def scenario_in(*generations: Versions) -> Callable[[Callable[["Session"], None]], None]:
    """Registers one scenario for each set of versions."""

    def register(play: Callable[["Session"], None]) -> None:
        for versions in generations:
            name = f"{play.__module__.removeprefix('scenarios.')}.{play.__name__}_{SUFFIXES[versions]}"
            SCENARIOS[name] = lambda broker, versions=versions: play(Session(broker, versions))

    return register


def error_codes(value: Any) -> Iterator[int]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from [inner] if name.endswith("error_code") else error_codes(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from error_codes(inner)


def comparable(value: Any) -> Any:
    """Removes the wording of errors and the coordinator epoch, which in Millrace is the transaction's number."""
    if isinstance(value, list):
        return [comparable(inner) for inner in value]
    if not isinstance(value, dict):
        return value
    fields = {name: comparable(inner) for name, inner in value.items() if not name.endswith("error_message")}
    if "active_producers" in fields:
        fields["active_producers"].sort(key=lambda producer: producer["producer_id"])
    if fields.get("coordinator_epoch", -1) >= 0:
        fields["coordinator_epoch"] = "of a marker"
    if fields.get("attributes", 0) & CONTROL:
        for record in fields["records"]:
            if len(record["value"]) == MARKER_VALUE_BYTES:
                record["value"] = record["value"][:2] + "coordinator epoch"
    return fields


class Session:
    """One scenario's topic of three partitions, its group, and the requests of consumers and operators."""

    def __init__(self, broker: Broker, versions: Versions) -> None:
        self.broker, self.versions = broker, versions
        ready(broker)
        broker.until(
            "a transaction coordinator", lambda: broker.plain("FindCoordinator", 3, {"key": "id", "key_type": 1})["error_code"] == 0
        )
        # Some scenarios write fixed timestamps, which are older than the default retention.
        self.topic = broker.topic(partitions=3, retention_ms=-1)
        self.topic_id = broker.topic_id(self.topic)
        self.group = broker.prefix

    def producer(self, name: str = "a", timeout_ms: int = TIMEOUT_MS) -> "Producer":
        """A new instance that has sent InitProducerId."""
        producer = Producer(self, f"{self.broker.prefix}-{name}")
        producer.init(f"a new instance of {name}", timeout_ms=timeout_ms)
        return producer

    def call(self, api: str, version: int, **fields: Any) -> Any:
        """Retries as clients do. Returns None if the broker closed the connection."""

        def attempt() -> list[Any]:
            response = self.broker.plain(api, version, fields)
            return [] if RETRIABLE.intersection(error_codes(response)) else [response]

        return self.broker.until(f"a final response to {api}", attempt)[0]

    def ask(self, api: str, version: int, case: str = "", **fields: Any) -> Any:
        response = self.call(api, version, **fields)
        self.note(api, version, case, response)
        return response

    def note(self, api: str, version: int, case: str, response: Message | None) -> None:
        shown = "closed" if response is None else comparable(self.broker.normal.answer(response))
        self.broker.note(f"{api} {version}" + (f": {case}" if case else ""), shown)

    def fetch(
        self, case: str = "", offset: int = 0, partition: int = 0, isolation: int = READ_COMMITTED, version: int = 12, size: int = 1 << 20
    ) -> None:
        self.ask("Fetch", version, case, **self.fetch_fields(offset, partition, isolation, size))

    def fetch_fields(self, offset: int, partition: int = 0, isolation: int = READ_COMMITTED, size: int = 1 << 20) -> Message:
        partitions = [{"partition": partition, "fetch_offset": offset, "partition_max_bytes": size}]
        return {"isolation_level": isolation, "topics": [{"topic": self.topic, "topic_id": self.topic_id, "partitions": partitions}]}

    def list_offsets(self, case: str = "", timestamp: int = LATEST, isolation: int = READ_COMMITTED, version: int = 7) -> None:
        topics = [{"name": self.topic, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
        self.ask("ListOffsets", version, case, replica_id=-1, isolation_level=isolation, topics=topics)

    def describe_producers(self, case: str = "") -> None:
        self.ask("DescribeProducers", 0, case, topics=[{"name": self.topic, "partition_indexes": [0, 1]}])

    def fetch_offsets(self, case: str = "", stable: bool = True, version: int = 9, everything: bool = False) -> None:
        named = {"name": self.topic, "partition_indexes": [0, 1]}
        groups = [{"group_id": self.group, "topics": None if everything else [{**named, "topic_id": self.topic_id}]}]
        self.ask(
            "OffsetFetch", version, case, group_id=self.group, topics=None if everything else [named], groups=groups, require_stable=stable
        )

    def offsets(self, offsets: dict[int, int], **fields: Any) -> list[Message]:
        partitions = [{"partition_index": index, "committed_offset": offset, **fields} for index, offset in offsets.items()]
        return [{"name": self.topic, "topic_id": self.topic_id, "partitions": partitions}]

    def commit_plainly(self, case: str, offsets: dict[int, int]) -> None:
        self.ask("OffsetCommit", 9, case, group_id=self.group, topics=self.offsets(offsets))


class Producer:
    """Each method sends one request and records the response. The producer adopts the id, epoch and sequences that a success implies."""

    def __init__(self, session: Session, transactional_id: str) -> None:
        self.session, self.versions, self.transactional_id = session, session.versions, transactional_id
        self.id, self.epoch = -1, -1
        self.sequences: dict[int, int] = {}

    def but(self, **changes: Any) -> "Producer":
        """A copy, which stays behind when this producer goes on."""
        other = copy.copy(self)
        vars(other).update(sequences=dict(self.sequences), **changes)
        return other

    def identity(self) -> Message:
        return {"transactional_id": self.transactional_id, "producer_id": self.id, "producer_epoch": self.epoch}

    def adopt(self, response: Message | None) -> None:
        if response and response["error_code"] == 0 and "producer_id" in response:
            self.id, self.epoch, self.sequences = response["producer_id"], response["producer_epoch"], {}

    def init(self, case: str = "", timeout_ms: int = TIMEOUT_MS) -> None:
        """From version 3 on, the request carries the current id and epoch."""
        self.adopt(self.session.ask("InitProducerId", self.versions.init, case, **self.identity(), transaction_timeout_ms=timeout_ms))

    def add(self, case: str = "", partitions: tuple[int, ...] = (0,), topics: list[Message] | None = None) -> None:
        fields = {**self.identity(), "topics": [{"name": self.session.topic, "partitions": list(partitions)}] if topics is None else topics}
        self.session.ask(
            "AddPartitionsToTxn", self.versions.add_partitions, case, **{f"v3_and_below_{name}": it for name, it in fields.items()}
        )

    def batch(self, partition: int = 0, **fields: Any) -> bytes:
        own = {
            "attributes": TRANSACTIONAL,
            "producer_id": self.id,
            "producer_epoch": self.epoch,
            "base_sequence": self.sequences.get(partition, 0),
        }
        return bytes(records.batch(b"value", **{**own, **fields}))

    def produce(self, case: str = "", partitions: tuple[int, ...] = (0,), acks: int = -1, **fields: Any) -> None:
        """One record for each partition. `fields` override those of the batch header."""
        data = [{"index": index, "records": self.batch(index, **fields)} for index in partitions]
        topics = [{"name": self.session.topic, "topic_id": self.session.topic_id, "partition_data": data}]
        request = {"transactional_id": self.transactional_id, "acks": acks, "timeout_ms": 10_000, "topic_data": topics}
        response = self.session.ask("Produce", self.versions.produce, case, **request)
        for result in response["responses"][0]["partition_responses"] if response else ():
            if result["error_code"] == 0 and "base_sequence" not in fields:
                self.sequences[result["index"]] = self.sequences.get(result["index"], 0) + 1

    def send(self, case: str = "", partitions: tuple[int, ...] = (0,), **fields: Any) -> None:
        """Produces as a correct client does: V1 adds the partitions first."""
        if not self.versions.is_v2:
            self.add(case, partitions)
        self.produce(case, partitions, **fields)

    def add_offsets(self, case: str = "", **fields: Any) -> None:
        self.session.ask(
            "AddOffsetsToTxn", self.versions.add_offsets, case, **{**self.identity(), "group_id": self.session.group, **fields}
        )

    def commit_offsets(self, case: str, offsets: dict[int, int], **fields: Any) -> None:
        request = {**self.identity(), "group_id": self.session.group, "topics": self.session.offsets(offsets), **fields}
        self.session.ask("TxnOffsetCommit", self.versions.commit_offsets, case, **request)

    def send_offsets(self, case: str, offsets: dict[int, int], **fields: Any) -> None:
        """Commits offsets as a correct client does: V1 adds the group first."""
        if not self.versions.is_v2:
            self.add_offsets(case)
        self.commit_offsets(case, offsets, **fields)

    def end(self, case: str, commit: bool, wait: bool = True) -> None:
        self.adopt(self.session.ask("EndTxn", self.versions.end, case, **self.identity(), committed=commit))
        if wait:
            self.await_markers()

    def commit(self, case: str = "") -> None:
        self.end(f"commit {case}".strip(), True)

    def abort(self, case: str = "") -> None:
        self.end(f"abort {case}".strip(), False)

    def description(self) -> Any:
        return self.session.call("DescribeTransactions", 0, transactional_ids=[self.transactional_id])

    def state(self) -> str:
        return str(self.description()["transaction_states"][0]["transaction_state"])

    def await_markers(self) -> None:
        self.session.broker.until("the markers", lambda: not self.state().startswith("Prepare"))

    def await_timeout(self) -> None:
        self.session.broker.until("the timeout", lambda: self.state() == "CompleteAbort", EXPIRY_SECONDS_MAX)

    def describe(self, case: str = "") -> None:
        """Leaves out `__consumer_offsets`, which Millrace does not have."""
        response = self.description()
        for state in response["transaction_states"]:
            state["topics"] = [
                {**it, "partitions": sorted(it["partitions"])} for it in state["topics"] if it["topic"] != "__consumer_offsets"
            ]
        self.session.note("DescribeTransactions", 0, case, response)
