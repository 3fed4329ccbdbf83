"""Kafka Streams: each topology of StreamsApplication.java is killed, loses its state directory, and restores from cleaned changelogs."""

import contextlib
import random
import re
import shutil
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from applications import jvm
from applications.client import Client, Record, latest
from cluster import Cluster

SOURCE = Path(__file__).with_name("StreamsApplication.java")
KEYS = [f"key{number}".encode() for number in range(200)]
WINDOW_MS = 60_000
# The values of `group.protocol`.
PROTOCOLS = ("classic", "streams")

Table = dict[bytes | None, bytes | None]
Start = Callable[[Path], contextlib.AbstractContextManager[jvm.Program]]


@dataclass
class Workload:
    """Topics are named without the application id. `result` computes the output table from all records of each input."""

    inputs: list[str]
    repartitions: list[str]
    stores: list[str]
    record: Callable[[random.Random], Record]
    result: Callable[..., Table]


def table(records: list[Record]) -> Table:
    return {key: record.value for key, record in latest(records).items() if record.value is not None}


def counts(keys: list[bytes]) -> Table:
    return {key: b"%d" % count for key, count in Counter(keys).items()}


def line(draw: random.Random) -> Record:
    return Record(None, b" ".join(draw.choices(KEYS, k=3)))


def word_counts(lines: list[Record]) -> Table:
    return counts([word for record in lines for word in (record.value or b"").split()])


def click(draw: random.Random) -> Record:
    return Record(draw.choice(KEYS[:40]), b"click", int(time.time() * 1000) - draw.randrange(10 * WINDOW_MS))


def window_counts(clicks: list[Record]) -> Table:
    return counts([b"%s@%d" % (record.key, record.timestamp // WINDOW_MS * WINDOW_MS) for record in clicks])


def row(draw: random.Random) -> Record:
    return Record(draw.choice(KEYS), None if draw.random() < 0.2 else b"%d" % draw.randrange(10**6))


def joined(users: list[Record], addresses: list[Record]) -> Table:
    address_of = table(addresses)
    return {key: b"%s,%s" % (user, address_of.get(key, b"null")) for key, user in table(users).items()}


WORKLOADS = {
    "word-count": Workload(["lines"], ["words-repartition"], ["counts"], line, word_counts),
    "windowed-count": Workload(["clicks"], [], ["counts"], click, window_counts),
    "left-join": Workload(["users", "addresses"], [], ["users", "addresses"], row, joined),
}


class Application:
    """One topology under one group protocol: its topics, its instances, and the input that it has been sent."""

    def __init__(self, name: str, protocol: str, bootstrap: str) -> None:
        self.id, self.workload = f"{name}-{protocol}", WORKLOADS[name]
        self.client, self.draw = Client(bootstrap), random.Random(name)
        self.properties = {"topology": name, "application.id": self.id, "group.protocol": protocol, "bootstrap.servers": bootstrap}
        self.sent: dict[str, list[Record]] = {f"{self.id}-{topic}": [] for topic in self.workload.inputs}
        self.output = f"{self.id}-output"
        for topic in [*self.sent, self.output]:
            self.client.create(topic)

    def install(self, directory: Path, overrides: Mapping[str, object]) -> Start:
        """Prepares an instance that keeps its state in `directory`. The result runs it, given a log file in that directory."""
        jvm.compile_source("streams", SOURCE, directory)
        path = jvm.write_properties(directory / "streams.properties", {**self.properties, "state.dir": directory / "state", **overrides})
        return lambda log: jvm.running("streams", log, SOURCE.stem, path)

    def send_records(self) -> None:
        for topic, history in self.sent.items():
            records = [self.workload.record(self.draw) for _ in range(200)]
            self.client.produce(topic, records)
            history += records

    def wait_for_result(self, program: jvm.Program) -> None:
        # Streams processes at least once. The counts stay exact because it is killed only after it has committed all input.
        for topic in [*self.sent, *(f"{self.id}-{topic}" for topic in self.workload.repartitions)]:
            program.wait_for(f"a commit of all of {topic}", partial(self.client.lag, self.id, topic), {})
        program.wait_for("the result", lambda: table(self.client.read(self.output)), self.workload.result(*self.sent.values()))


def run(name: str, protocol: str, cluster: Cluster, directory: Path, overrides: Mapping[str, object] | None = None) -> str:
    application = Application(name, protocol, cluster.bootstrap)
    start = application.install(directory, overrides or {})
    with start(directory / "first.log") as program:
        # Streams writes a key to the changelog once in each commit, so the cleaner has work only after two.
        for _ in range(2):
            application.send_records()
            application.wait_for_result(program)
    shutil.rmtree(directory / "state")
    remaining = application.client.compact(f"{application.id}-{store}-changelog" for store in application.workload.stores)
    application.send_records()
    with start(directory / "restarted.log") as program:
        application.wait_for_result(program)
    restored = sum(map(int, re.findall(r"restored (\d+) records of ", program.log.read_text())))
    # It restores more if a replica that has not cleaned yet becomes the leader.
    assert restored >= remaining, f"restored {restored} of {remaining} changelog records"
    return f"restored {restored} changelog records"
