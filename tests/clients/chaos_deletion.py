"""Deletes records during a chaos run, and records what was requested and where the logs started, for chaos_deletion_check.py.

DeleteRecords only removes records that every consumer of the partition has read, so the histories still hold each of them."""

import collections
import random
import socket
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import wire

DELETE_RECORDS = 21
EARLIEST = -2
WAIT_MS = 4_000
PAUSE_SECONDS_MAX = 2
# Under retention a request deletes only a few records, so that the log stays long enough for its segments to be recycled.
RECORDS_UNDER_RETENTION_MAX = 20


class BrokerConnection(wire.Connection):
    """A raw connection to HOST:PORT."""

    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), timeout=WAIT_MS / 1000 + 1)

    def log_start(self, topic: str, partition: int) -> tuple[int, int]:
        """The error code and the offset."""
        response = self.exchange(wire.list_offsets_request(topic, partition, EARLIEST))
        assert (response.take("i"), response.string(), response.take("i"), response.take("i")) == (1, topic, 1, partition)
        error, _, offset = response.take("h"), response.take("q"), response.take("q")
        return error, offset

    def delete_records(self, topic: str, partition: int, offset: int) -> tuple[int, int]:
        """The error code and the low watermark of DeleteRecords version 0."""
        topics = wire.array(wire.string(topic) + wire.array(wire.i32(partition) + wire.i64(offset)))
        response = self.exchange(wire.header(DELETE_RECORDS, 0) + topics + wire.i32(WAIT_MS))
        response.take("i")
        assert (response.take("i"), response.string(), response.take("i"), response.take("i")) == (1, topic, 1, partition)
        low_watermark = response.take("q")
        return response.take("h"), low_watermark


class ConsumerPositions:
    """Follows the clients' history files."""

    def __init__(self) -> None:
        self.bytes_read: collections.Counter[Path] = collections.Counter()
        self.positions: collections.Counter[tuple[Path, str]] = collections.Counter()

    def lowest(self, histories: Iterable[Path], place: str) -> int:
        """The offset below which all these clients have read the partition."""
        return min(self.position(history, place) for history in histories)

    def position(self, history: Path, place: str) -> int:
        if history.exists():
            with history.open("rb") as file:
                file.seek(self.bytes_read[history])
                text = file.read()
            complete = text[:text.rfind(b"\n") + 1]
            self.bytes_read[history] += len(complete)
            for words in (line.split("\t") for line in complete.decode().splitlines()):
                if words[0] == "saw":
                    self.positions[history, f"{words[1]}/{words[2]}"] = int(words[3]) + 1
        return self.positions[history, place]


class Deleter(threading.Thread):
    """Sends DeleteRecords to random partitions and samples their log starts, until it is stopped."""

    def __init__(self, brokers: list[str], seed: int) -> None:
        super().__init__(daemon=True)
        self.brokers = brokers
        self.draw = random.Random(f"{seed} deleter")
        self.consumers = ConsumerPositions()
        # Both by partition (TOPIC/NUMBER): the history files of its consumers, and the part of `seen` that the checker needs.
        self.histories: dict[str, list[Path]] = {}
        self.observed: dict[str, dict[str, Any]] = {}
        self.stopped = threading.Event()
        self.is_paused = False
        self.failure: str | None = None

    def add(self, topic: str, partitions: int, histories: list[Path], retention: dict[str, int] | None = None) -> None:
        for partition in range(partitions):
            self.histories[f"{topic}/{partition}"] = histories
            self.observed[f"{topic}/{partition}"] = {"retention": retention, "deletions": [], "log_starts": []}

    def run(self) -> None:
        try:
            while not self.stopped.wait(self.draw.random() * PAUSE_SECONDS_MAX):
                if not self.is_paused:
                    self.delete(self.draw.choice(list(self.observed)))
        except Exception as error:
            self.failure = f"the deleter: {error!r}"

    def delete(self, place: str) -> None:
        start = self.sample(place, healthy=False)
        limit = self.consumers.lowest(self.histories[place], place)
        if start is None or start >= limit:
            return
        if self.observed[place]["retention"]:
            limit = min(limit, start + RECORDS_UNDER_RETENTION_MAX)
        # The limit is close to the high watermark, so it passes followers that lag.
        offset = self.draw.choice([limit, self.draw.randint(start + 1, limit), self.draw.randint(start + 1, limit)])
        deletion: dict[str, int | None] = {"offset": offset, "sent": now_ms(), "acknowledged": None}
        self.observed[place]["deletions"].append(deletion)
        if self.ask_leader(place, lambda broker, topic, partition: broker.delete_records(topic, partition, offset)) is not None:
            deletion["acknowledged"] = now_ms()

    def sample(self, place: str, healthy: bool) -> int | None:
        """Records and returns the log start; `None` if no leader responds. `healthy`: every ISR is full, so no deposed leader responds."""
        sent = now_ms()
        offset = self.ask_leader(place, BrokerConnection.log_start)
        if offset is not None:
            self.observed[place]["log_starts"].append({"offset": offset, "sent": sent, "received": now_ms(), "healthy": healthy})
        return offset

    def sample_healthy_cluster(self) -> None:
        for place in list(self.observed):
            self.sample(place, healthy=True)

    def ask_leader(self, place: str, request: Callable[[BrokerConnection, str, int], tuple[int, int]]) -> int | None:
        """Tries the brokers in turn, and returns the offset in the first response without an error."""
        topic, partition = place.split("/")
        for address in self.brokers:
            try:
                with BrokerConnection(address) as broker:
                    error, offset = request(broker, topic, int(partition))
            except OSError:
                continue
            if error == wire.NONE:
                return offset
        return None

    def acknowledged(self) -> int:
        return sum(deletion["acknowledged"] is not None for found in self.observed.values() for deletion in found["deletions"])


def now_ms() -> int:
    """The clock of the clients' histories."""
    return time.monotonic_ns() // 1_000_000
