"""Fills a partition with keyed records for the cleaner. Each batch is a copy of one template with other keys, so Python is fast enough."""

import contextlib
import functools
import random
from array import array
from collections import deque
from dataclasses import dataclass

import crc32c
import records
from broker import Connection
from keyed_log import KeyedLog, Record

KEY_PREFIX = b"account-key-"
# A key is the prefix and a number of this size.
NUMBER_BYTES = 4
KEY_BYTES = len(KEY_PREFIX) + NUMBER_BYTES
BATCH_BYTES = 64 << 10
REQUESTS_IN_FLIGHT = 8
# The records are older than the default segment.ms, so one record with the current time closes the last segment.
AGE_MS = 8 * 86_400_000


@dataclass(frozen=True)
class Workload:
    megabytes: int
    # The key and the value together.
    record_bytes: int
    keys: int

    @property
    def records(self) -> int:
        return self.megabytes * 1_000_000 // self.record_bytes

    def __str__(self) -> str:
        return f"{self.record_bytes:,} B, {self.keys:,} keys"


@functools.cache
def key_numbers(workload: Workload) -> bytes:
    """Each key once, and then random ones. So exactly `keys` records survive, and few batches stay as they are."""
    draw, numbers = random.Random(0), array("I", range(workload.keys))
    assert numbers.itemsize == NUMBER_BYTES
    drawn = array("I", draw.randbytes(NUMBER_BYTES * (workload.records - workload.keys)))
    numbers.extend(number % workload.keys for number in drawn)
    return numbers.tobytes()


class Template:
    """An uncompressed batch whose keys can be replaced."""

    def __init__(self, count: int, record_bytes: int) -> None:
        key, draw = KEY_PREFIX + bytes(NUMBER_BYTES), random.Random(0)
        encoded = [records.record(draw.randbytes(record_bytes - KEY_BYTES), delta, key) for delta in range(count)]
        fields = {"count": count, "last_offset_delta": count - 1, "base_timestamp": records.now_ms() - AGE_MS}
        self.batch = bytearray(records.batch(records=b"".join(encoded), **fields))
        # Runs of equally long records: the position of the first key's number, the length of a record, and their count.
        self.runs: list[list[int]] = []
        position = records.HEADER.size
        for record in encoded:
            if not self.runs or self.runs[-1][1] != len(record):
                self.runs.append([position + record.index(key) + len(KEY_PREFIX), len(record), 0])
            self.runs[-1][2] += 1
            position += len(record)

    def with_keys(self, numbers: bytes) -> bytes:
        for start, stride, count in self.runs:
            for byte in range(NUMBER_BYTES):
                self.batch[start + byte : start + byte + stride * (count - 1) + 1 : stride] = numbers[
                    byte : NUMBER_BYTES * count : NUMBER_BYTES
                ]
            numbers = numbers[NUMBER_BYTES * count :]
        crc = crc32c.crc32c(memoryview(self.batch)[records.SUMMED_FROM :])
        self.batch[records.SUMMED_FROM - 4 : records.SUMMED_FROM] = crc.to_bytes(4, "big")
        return bytes(self.batch)


def load(log: KeyedLog, workload: Workload) -> None:
    """Afterwards all records of the workload are in closed segments."""
    numbers, step = key_numbers(workload), NUMBER_BYTES * (BATCH_BYTES // workload.record_bytes)
    template = functools.cache(lambda count: Template(count, workload.record_bytes))
    assert log.end() == 0
    with contextlib.closing(Connection("127.0.0.1", log.port)) as connection:
        connection.socket.settimeout(120)
        in_flight: deque[int] = deque()
        for start in range(0, len(numbers), step):
            part = numbers[start : start + step]
            partitions = [{"index": 0, "records": template(len(part) // NUMBER_BYTES).with_keys(part)}]
            fields = {"acks": 1, "timeout_ms": 120_000, "topic_data": [{"name": log.topic, "partition_data": partitions}]}
            in_flight.append(connection.send("Produce", 9, fields))
            while len(in_flight) > (REQUESTS_IN_FLIGHT if start + step < len(numbers) else 0):
                response = connection.answer("Produce", 9, in_flight.popleft())["responses"][0]["partition_responses"][0]
                if response["error_code"]:
                    raise RuntimeError(f"cannot load {log.topic}: {response}")
    assert log.append([Record(b"closes the segment", b"", records.now_ms())]) == workload.records
