"""Checks the log starts of a chaos run against what DeleteRecords and retention were allowed to delete.

For each partition, `seen` may have these keys beside those that chaos_records_check.py describes. Times are in milliseconds.

    log_start     where the log starts at the end
    deletions     {offset, sent, acknowledged} of each DeleteRecords request; `acknowledged` is null without a successful response
    log_starts    {offset, sent, received, healthy} of each ListOffsets request
    retention     {bytes, record_bytes_max} if the topic has `retention.bytes`. Such a partition has one producer"""

import bisect
import math
from collections.abc import Iterator
from typing import Any

History = dict[str, list[list[str]]]
Found = dict[str, Any]


class Limits:
    """How far one partition's log start may have moved at a given time."""

    def __init__(self, history: History, place: str, found: Found) -> None:
        self.deletions = found.get("deletions", [])
        self.retention = found.get("retention")
        self.produced_at = sorted(int(words[5]) for _, words in lines_of(history, "acked", place)) if self.retention else []

    def by_retention(self, time: float = math.inf) -> int:
        """Retention leaves at least `retention.bytes`, and the log ends no later than the records that were sent by then."""
        if not self.retention:
            return 0
        retained = math.ceil(self.retention["bytes"] / self.retention["record_bytes_max"])
        return max(0, bisect.bisect_right(self.produced_at, time) - retained)

    def highest(self, time: float = math.inf) -> int:
        requested = [deletion["offset"] for deletion in self.deletions if deletion["sent"] <= time]
        return max([self.by_retention(time), *requested])

    def lowest(self, time: float = math.inf) -> int:
        acknowledged = [deletion for deletion in self.deletions if deletion["acknowledged"] is not None]
        return max((deletion["offset"] for deletion in acknowledged if deletion["acknowledged"] < time), default=0)


def lines_of(history: History, kind: str, place: str) -> Iterator[tuple[str, list[str]]]:
    start = [kind, *place.split("/")]
    return ((client, words) for client, lines in history.items() for words in lines if words[:3] == start)


def log_starts(history: History, seen: dict[str, Found]) -> Iterator[str]:
    """The log start never passes what was allowed to be deleted, and records never return after an acknowledged DeleteRecords."""
    for place, found in seen.items():
        limits = Limits(history, place, found)
        final = {"offset": found.get("log_start", 0), "sent": math.inf, "received": math.inf, "healthy": True}
        for sample in [*found.get("log_starts", []), final]:
            start, when = sample["offset"], "at the end" if sample is final else f"at {sample['sent']} ms"
            highest, lowest = limits.highest(sample["received"]), limits.lowest(sample["sent"])
            if start > highest:
                yield f"{place} starts at {start} {when}, but only the records below {highest} may be deleted"
            if sample["healthy"] and start < lowest:
                yield f"{place} starts at {start} {when}: the deleted records below {lowest} have returned"


def deleted_records(history: History, place: str, found: Found) -> list[list[Any]]:
    """The [offset, key] of the records below the final log start, so that the other checks cover the whole log."""
    start = found.get("log_start", 0)
    if found.get("retention"):
        # Retention does not wait for the consumer. With one producer, each record's number is its offset.
        producer = next((client for client, _ in lines_of(history, "acked", place)), None)
        keys = {offset: f"{producer}:{offset}" for offset in range(start)}
    else:
        keys = {int(words[3]): words[4] for _, words in lines_of(history, "saw", place) if int(words[3]) < start}
    return [[offset, key] for offset, key in sorted(keys.items())]
