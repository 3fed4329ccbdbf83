"""Answers without what differs from run to run: ids, times and addresses, each by its place in the order of appearance."""

import base64
import itertools
import re
import tempfile
import time
import uuid

import records
from protocol import NO_UUID

# What an element of an array is known by; arrays are put in this order, because brokers answer in that of their hash tables.
KEYS = ("api_key", "name", "topic", "topic_name", "resource_type", "resource_name", "group_id", "host", "node_id", "broker_id", "member_id",
        "partition_index", "partition_id", "partition", "index", "key", "transactional_id")
# Whose numbers are drawn: the field, what stands for it, and what none is.
DRAWN = {"producer_id": -1, "session_id": 0, "broker_epoch": -1}
# What counts on within a group, from wherever: a group that was forgotten may come back by its name.
COUNTED = ("generation_id", "member_epoch", "group_epoch", "assignment_epoch")
UUIDS = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
SHORT_ID = re.compile(r"[\w-]{22}")
# Times within sentences, also as Kafka computes the oldest that it takes: now less the largest number.
TIMES = re.compile(r"\b1[7-9]\d{11}\b|-92233702\d{11}\b")
DATA = re.compile(re.escape(tempfile.gettempdir()) + r"/(kafka|millrace)-\w+/[\w-]+")
RECENT_MS, DAY_MS = 3_600_000, 86_400_000
# Arrays whose order says something.
ORDERED = ("batches", "synonyms")


class Normal:
    """One broker's ids, and what stands for them."""

    def __init__(self, port):
        self.port = port
        # Broker n listens on `port + n - 1`.
        self.brokers = 1
        self.standing_for = {}
        self.first_generation = None

    def name(self, kind, value):
        """`topic 1` for the first topic id that is seen, and so on."""
        known = self.standing_for.setdefault(kind, {})
        return known.setdefault(value, f"{kind} {len(known) + 1}")

    def know(self, kind, value, name):
        self.standing_for.setdefault(kind, {})[value] = name

    def begin_group(self):
        """The next generation that is seen is a group's first."""
        self.first_generation = None

    def answer(self, value, field=""):
        if isinstance(value, dict):
            return {name: self.answer(inner, name) for name, inner in value.items()}
        if field == "records" and isinstance(value, (bytes, type(None))):
            return self.answer(records.read_batches(value or b""), "batches")
        if isinstance(value, list):
            return [self.answer(inner, "") for inner in (value if field in ORDERED else sorted(value, key=self.place))]
        if isinstance(value, bytes):
            return records.shown(value)
        if isinstance(value, str):
            return self.text(value, field)
        if isinstance(value, int) and not isinstance(value, bool):
            return self.number(value, field)
        return value

    def place(self, element):
        """What an array is put in order by; topics that only have an id, by what that is known as."""
        if not isinstance(element, dict):
            return ()
        known = self.standing_for.get("id", {}).get(element.get("topic_id"), "")
        return [(str(type(element[key])), element[key]) for key in KEYS if element.get(key) is not None] or [("", known)]

    def number(self, value, field):
        if field in DRAWN:
            return value if value == DRAWN[field] else self.name(field.replace("_", " "), value)
        if field in COUNTED and value > 0:
            self.first_generation = self.first_generation or value
            return value - self.first_generation + 1
        if field == "port" and 0 <= value - self.port < self.brokers:
            return "port" if value == self.port else f"port + {value - self.port}"
        if field == "finalized_features_epoch" and value >= 0:
            return "epoch"
        days, rest = divmod(value - time.time() * 1000 + RECENT_MS, DAY_MS)
        return {-1: "yesterday", 0: "now", 1: "tomorrow"}.get(days, value) if rest < 2 * RECENT_MS else value

    def text(self, value, field):
        if field == "cluster_id":
            return "cluster"
        if field == "log_dir":
            return "log dir"
        if field == "documentation":
            return "words"
        if value == NO_UUID:
            return "none"
        if field == "member_id" and SHORT_ID.fullmatch(value):
            return self.name("member", value)
        value = TIMES.sub("TIME", DATA.sub("DATA", value.replace(f"127.0.0.1:{self.port}", "127.0.0.1:PORT")))
        value = UUIDS.sub(lambda found: self.name("id", found[0]), value)
        for known, name in self.standing_for.get("id", {}).items():
            short = base64.urlsafe_b64encode(uuid.UUID(known).bytes).decode().rstrip("=")
            value = value.replace(short, name)
        return value


def differences(expected, found, path=""):
    """The path and both values of each field that differs."""
    if isinstance(expected, dict) and isinstance(found, dict):
        for name in {**expected, **found}:
            yield from differences(expected.get(name, ABSENT), found.get(name, ABSENT), f"{path}.{name}" if path else name)
    elif isinstance(expected, list) and isinstance(found, list):
        expected, found = by_key(expected), by_key(found)
        for key in {**expected, **found}:
            yield from differences(expected.get(key, ABSENT), found.get(key, ABSENT), f"{path}[{key}]")
    elif expected != found or type(expected) is not type(found):
        yield path, expected, found


class Absent:
    def __repr__(self):
        return "nothing"


ABSENT = Absent()
CONFIG_LINE = re.compile(r"  ([\w.]+)=.* sensitive=")


def said(value):
    text = repr(value)
    return text if len(text) <= 300 else text[:300] + "..."


def by_key(elements):
    """An array's elements by what they are known by; by their place where that does not tell them apart."""
    keys = [" ".join(str(element[key]) for key in KEYS if element.get(key) is not None) if isinstance(element, dict) else "" for element in elements]
    # A config that only one side has must not shift the other lines of kafka-configs.
    configs = [CONFIG_LINE.match(element) if isinstance(element, str) else None for element in elements]
    if any(configs):
        others = itertools.count()
        keys = [config[1] if config else str(next(others)) for config in configs]
    if "" in keys or len(set(keys)) < len(keys):
        keys = range(len(elements))
    return dict(zip(keys, elements))
