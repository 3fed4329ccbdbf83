"""Turns a producer's history into figures. Times are seconds of the monotonic clock."""

import itertools
import math
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

# A shorter gap between two acknowledgements counts as latency, not as an outage.
GAP_SECONDS_MIN = 0.5


class RecordId(NamedTuple):
    partition: int
    key: str


class Ack(NamedTuple):
    record: RecordId
    sent_at: float
    acked_at: float


def acks_of(history: Iterable[Sequence[str]]) -> list[Ack]:
    """chaos_client.py describes the lines of a history."""
    lines = (words for words in history if words[0] == "acked")
    return [Ack(RecordId(int(partition), key), int(sent) / 1000, int(acked) / 1000) for _, _, partition, key, _, sent, acked in lines]


def seconds_without_writes(acks: Sequence[Ack], partitions: int, start: float, end: float) -> float:
    """The sum of the gaps between acknowledgements, in the partition where it is largest."""

    def outage(partition: int) -> float:
        times = sorted(ack.acked_at for ack in acks if ack.record.partition == partition and start < ack.acked_at < end)
        gaps = (later - earlier for earlier, later in itertools.pairwise([start, *times, end]))
        return sum(gap for gap in gaps if gap > GAP_SECONDS_MIN)

    return max(map(outage, range(partitions)))


def resumed_at(acks: Sequence[Ack], partitions: int, start: float) -> float | None:
    """When every partition had acknowledged a record that was sent after `start`, or None."""
    first: dict[int, float] = {}
    for ack in acks:
        if ack.sent_at > start:
            first[ack.record.partition] = min(ack.acked_at, first.get(ack.record.partition, math.inf))
    return max(first.values()) if len(first) == partitions else None


def p99_ms(acks: Sequence[Ack], start: float, end: float) -> int | None:
    """Covers the records sent in this interval, however late they were acknowledged."""
    waits = sorted(ack.acked_at - ack.sent_at for ack in acks if start <= ack.sent_at < end)
    return round(1000 * waits[math.ceil(0.99 * len(waits)) - 1]) if waits else None


def lost(acks: Sequence[Ack], stored: Collection[RecordId]) -> int:
    return sum(ack.record not in stored for ack in acks)
