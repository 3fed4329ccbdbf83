"""A topic with one partition, written and read batch by batch over the wire protocol. It works with Kafka and Millrace alike.

The tests of the log cleaner use it because they must choose each batch's boundaries, and see the batches that client libraries hide."""

import contextlib
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import crc32c
import records
from broker import EARLIEST, LATEST, Closed, Connection
from cluster import wait_until
from protocol import Reader
from three_brokers import ADMIN_TIMEOUT_MS, BROKER, TOPIC, Response, config_change

CODECS = list(records.CODECS)
CODEC_MASK, LOG_APPEND_TIME_BIT = 0b111, 0b1000
MAX_TIMESTAMP = -3
NO_PRODUCER = -1
# UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, REPLICA_NOT_AVAILABLE,
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, both NOT_ENOUGH_REPLICAS and OFFSET_NOT_AVAILABLE.
RETRIABLE = {3, 5, 6, 7, 9, 14, 15, 19, 20, 78}
OFFSET_OUT_OF_RANGE = 1
WAIT_SECONDS = 120
# The smallest value of segment.bytes.
SEGMENT_BYTES = 1 << 20
FETCH_BYTES = 256 << 10
# The keys of the records that `KeyedLog.clean` appends.
MARKER_KEY, ROLL_KEY = b"~marker", b"~roll"


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    timestamp: int
    headers: tuple[tuple[str, bytes | None], ...] = ()


@dataclass
class Batch:
    base_offset: int
    next_offset: int
    codec: str
    is_log_append_time: bool
    producer_id: int
    base_sequence: int
    # By offset.
    records: dict[int, Record]


@dataclass
class Producer:
    """An idempotent producer."""

    id: int
    next_sequence: int = 0


def encode(content: Sequence[Record], codec: str = "none", producer: Producer | None = None) -> bytes:
    """One batch. Advances the producer's sequence."""
    attributes, compress, _ = records.CODECS[codec]
    first = content[0].timestamp
    payload = b"".join(records.record(it.value, delta, it.key, it.headers, it.timestamp - first) for delta, it in enumerate(content))
    fields = {"attributes": attributes, "count": len(content), "last_offset_delta": len(content) - 1, "base_timestamp": first}
    if producer:
        fields |= {"producer_id": producer.id, "producer_epoch": 0, "base_sequence": producer.next_sequence}
        producer.next_sequence += len(content)
    return records.batch(records=compress(payload), max_timestamp=max(it.timestamp for it in content), **fields)


def decode(content: bytes) -> Iterator[Batch]:
    """The complete batches of a fetch response."""
    position = 0
    while position + records.HEADER.size <= len(content):
        header = dict(zip(records.FIELDS, records.HEADER.unpack_from(content, position), strict=True))
        end = position + struct.calcsize(">qi") + header["length"]
        if end > len(content):
            return
        assert header["crc"] == crc32c.crc32c(content[position + records.SUMMED_FROM : end]), f"wrong CRC: {header}"
        yield decode_batch(header, content[position + records.HEADER.size : end])
        position = end


def decode_batch(header: dict[str, int], payload: bytes) -> Batch:
    codec, is_log_append_time = CODECS[header["attributes"] & CODEC_MASK], bool(header["attributes"] & LOG_APPEND_TIME_BIT)
    reader = Reader(records.CODECS[codec][2](payload) if payload else b"")

    def sized() -> bytes | None:
        length = records.read_varint(reader)
        return None if length < 0 else bytes(reader.bytes(length))

    found = {}
    for _ in range(header["count"]):
        end = records.read_varint(reader) + reader.position
        reader.bytes(1)
        created, offset = header["base_timestamp"] + records.read_varint(reader), header["base_offset"] + records.read_varint(reader)
        key, value = sized(), sized()
        headers = tuple(((sized() or b"").decode(), sized()) for _ in range(records.read_varint(reader)))
        assert reader.position == end, f"the record at offset {offset} has a wrong length"
        found[offset] = Record(key, value, header["max_timestamp"] if is_log_append_time else created, headers)
    assert reader.position == len(reader.content), f"bytes follow the last record: {header}"
    assert list(found) == sorted(found) and len(found) == header["count"], f"offsets are out of order: {header}"
    next_offset = header["base_offset"] + header["last_offset_delta"] + 1
    return Batch(header["base_offset"], next_offset, codec, is_log_append_time, header["producer_id"], header["base_sequence"], found)


def latest(log: dict[int, Record], tombstones: bool = True) -> dict[int, Record]:
    """What is left of these records after a full cleaning."""
    offsets = {record.key: offset for offset, record in sorted(log.items()) if record.key is not None}
    return {offset: log[offset] for offset in sorted(offsets.values()) if tombstones or log[offset].value is not None}


def dotted(configs: dict[str, object]) -> dict[str, str | None]:
    return {name.replace("_", "."): str(value) for name, value in configs.items()}


def request(port: int, api: str, version: int, **fields: Any) -> Response:
    with contextlib.closing(Connection("127.0.0.1", port)) as connection:
        connection.socket.settimeout(WAIT_SECONDS)
        return connection.exchange(api, version, fields)


def configure_brokers(port: int, **configs: object) -> None:
    """Sets the default of all brokers. An underscore in a name stands for a dot."""
    (response,) = request(port, "IncrementalAlterConfigs", 1, resources=config_change(BROKER, "", dotted(configs)))["responses"]
    assert response["error_code"] == 0, response


class KeyedLog:
    """Creates the topic, with segments of 1 MiB and `compact` unless `configs` differ. Broker n listens on `port + n - 1`."""

    def __init__(self, port: int, topic: str, replicas: Sequence[int] = (1,), **configs: object) -> None:
        self.port, self.topic, self.replicas = port, topic, list(replicas)
        # The records that `append` sent, by offset.
        self.sent: dict[int, Record] = {}
        defaults = {"cleanup_policy": "compact", "segment_bytes": SEGMENT_BYTES, "min_cleanable_dirty_ratio": 0, "retention_ms": -1}
        new = {
            "name": topic,
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [{"partition_index": 0, "broker_ids": self.replicas}],
            "configs": [{"name": name, "value": value} for name, value in dotted({**defaults, **configs}).items()],
        }
        (created,) = request(port, "CreateTopics", 7, topics=[new], timeout_ms=ADMIN_TIMEOUT_MS)["topics"]
        assert created["error_code"] == 0, created

    def configure(self, **configs: object) -> None:
        resources = config_change(TOPIC, self.topic, dotted(configs))
        assert self.ask("IncrementalAlterConfigs", 1, ["responses"], resources=resources)["error_code"] == 0

    def ask(self, api: str, version: int, path: Sequence[str], brokers: Iterable[int] = (), **fields: Any) -> Response:
        """Tries the brokers in turn, by default all replicas, until the response's part at `path` has no retriable error."""
        last: object = None

        def attempt() -> Response | None:
            nonlocal last
            for broker in brokers or self.replicas:
                try:
                    part = request(self.port + broker - 1, api, version, **fields)
                except (OSError, Closed) as error:
                    last = error
                    continue
                for name in path:
                    (part,) = part[name]
                if part["error_code"] not in RETRIABLE:
                    return part
                last = part
            return None

        try:
            return wait_until(attempt, f"{api} for {self.topic} to succeed", WAIT_SECONDS)
        except AssertionError as error:
            error.add_note(f"the last attempt gave {last!r}")
            raise

    def new_producer(self) -> Producer:
        response = self.ask("InitProducerId", 1, [], transactional_id=None, transaction_timeout_ms=60_000)
        assert response["error_code"] == 0, response
        return Producer(response["producer_id"])

    def produce(self, batch: bytes) -> Response:
        topics = [{"name": self.topic, "partition_data": [{"index": 0, "records": batch}]}]
        return self.ask("Produce", 9, ["responses", "partition_responses"], acks=-1, timeout_ms=WAIT_SECONDS * 1000, topic_data=topics)

    def append(self, content: Sequence[Record], codec: str = "none", producer: Producer | None = None) -> int:
        """Returns the batch's base offset."""
        response = self.produce(encode(content, codec, producer))
        assert response["error_code"] == 0, response
        appended_ms = response["log_append_time_ms"]
        for offset, record in enumerate(content, response["base_offset"]):
            self.sent[offset] = record if appended_ms < 0 else record._replace(timestamp=appended_ms)
        return response["base_offset"]

    def list_offset(self, timestamp: int) -> tuple[int, int]:
        """The offset and its timestamp."""
        topics = [{"name": self.topic, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
        response = self.ask("ListOffsets", 7, ["topics", "partitions"], replica_id=-1, topics=topics)
        assert response["error_code"] == 0, response
        return response["offset"], response["timestamp"]

    def start(self) -> int:
        return self.list_offset(EARLIEST)[0]

    def end(self) -> int:
        return self.list_offset(LATEST)[0]

    def fetch(self, offset: int, max_bytes: int = FETCH_BYTES, broker: int | None = None) -> list[Batch]:
        """Waits for at least one batch. Any replica responds, so one that is catching up may not have the offset yet."""
        topics = [{"topic": self.topic, "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": max_bytes}]}]

        def attempt() -> list[Batch]:
            response = self.ask("Fetch", 12, ["responses", "partitions"], [broker] if broker else [], topics=topics)
            assert response["error_code"] in (0, OFFSET_OUT_OF_RANGE), response
            return list(decode(response["records"] or b""))

        return wait_until(attempt, f"a batch of {self.topic} at offset {offset}", WAIT_SECONDS)

    def batches(self, end: int, broker: int | None = None) -> list[Batch]:
        """The batches from the log's start to `end`."""
        found, position = [], self.start()
        while position < end:
            for batch in self.fetch(position, broker=broker):
                assert batch.next_offset > position, f"a batch ends at {batch.next_offset}, before the position {position}"
                if batch.base_offset < end:
                    found.append(batch)
                position = batch.next_offset
        return found

    def read(self, broker: int | None = None) -> dict[int, Record]:
        """The records up to the last one in `sent`, without those of `clean`."""
        found = (item for batch in self.batches(max(self.sent) + 1, broker) for item in batch.records.items())
        return {offset: record for offset, record in found if record.key not in (MARKER_KEY, ROLL_KEY)}

    def roll(self, timestamp: int = 1) -> int:
        """Closes the active segment with a batch that fits only an empty one. Returns the offset of a record that cleaning removes."""
        marker = Record(MARKER_KEY, b"", timestamp)
        # The batch's header and the record's other fields take 77 bytes, and no batch is shorter than 61.
        batches = [encode([marker, marker]), encode([Record(ROLL_KEY, bytes(SEGMENT_BYTES - 100), timestamp)])]
        responses = [self.produce(batch) for batch in batches]
        assert all(response["error_code"] == 0 for response in responses), responses
        return responses[0]["base_offset"]

    def has(self, offset: int, broker: int | None = None) -> bool:
        return offset in self.fetch(offset, 1, broker)[0].records

    def clean(self, brokers: Iterable[int] = ()) -> None:
        """Waits until a new pass on these brokers, by default all replicas, has covered all records so far. Appends three records."""
        marker = self.roll()
        for broker in brokers or self.replicas:
            wait_until(lambda broker=broker: not self.has(marker, broker), f"broker {broker} to clean {self.topic}", WAIT_SECONDS)
