"""Streams word counts with `exactly_once_v2` and a librdkafka copy loop, while instances, brokers and controllers are killed."""

import contextlib
import itertools
import random
import shutil
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from confluent_kafka import KafkaError, Producer

from applications import jvm, polling, streams
from applications.client import Client, Record
from cluster import Cluster, running_cluster

LINES, COPIES = "lines", "copies"
VICTIMS = ["streams", "broker", "loop", "controller"]
LINES_PER_SECOND = 50
SECONDS_BETWEEN_KILLS = 6


class Instance:
    """A process that is started again whenever it has ended."""

    def __init__(self, start: streams.Start, directory: Path) -> None:
        self.start, self.logs = start, (directory / f"run-{number}.log" for number in itertools.count(1))
        self.stack = contextlib.ExitStack()
        self.exits = 0
        self.restart()

    def restart(self) -> None:
        self.stack.close()
        self.program = self.stack.enter_context(self.start(next(self.logs)))

    def keep_running(self) -> None:
        if self.program.process.poll() is not None:
            self.exits += 1
            self.restart()


def streams_instance(application: streams.Application, directory: Path) -> Instance:
    overrides = {"processing.guarantee": "exactly_once_v2"}
    # A classic static member replaces its killed predecessor at once. The streams protocol would reject it until the session expires.
    if application.properties["group.protocol"] == "classic":
        overrides["group.instance.id"] = directory.name
    return Instance(application.install(directory, overrides), directory)


def loop_instance(bootstrap: str, directory: Path) -> Instance:
    @contextlib.contextmanager
    def start(log: Path) -> Iterator[jvm.Program]:
        command = [sys.executable, str(Path(__file__).with_name("copy_loop.py")), bootstrap, directory.name, LINES, COPIES]
        with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
            try:
                yield jvm.Program(process, log)
            finally:
                process.kill()

    return Instance(start, directory)


def check_counts(lines: list[Record], updates: list[Record]) -> None:
    """A reader sees each word's count rise strictly, up to its number of occurrences."""
    seen = defaultdict(list)
    for update in updates:
        seen[update.key].append(int(update.value or b""))
    for word, counts in seen.items():
        assert counts == sorted(set(counts)), f"the counts of {word!r} do not rise: {counts}"
    assert streams.table(updates) == streams.word_counts(lines), "the counts are not exact"


def run(cluster: Cluster, directory: Path, kills: int = 30, instances: int = 2, protocols: Sequence[str] = streams.PROTOCOLS) -> str:
    client, draw = Client(cluster.bootstrap), random.Random(1)
    for topic in (LINES, COPIES):
        client.create(topic)
    counters = [streams.Application("word-count", protocol, cluster.bootstrap) for protocol in protocols]
    # Each group reads the same lines from a topic of its own.
    inputs = {"copy-loop": LINES, **{counter.id: topic for counter in counters for topic in counter.sent}}
    creators = {counter.id: partial(streams_instance, counter) for counter in counters}
    creators["loop"] = partial(loop_instance, cluster.bootstrap)
    producer = Producer({**client.config, "enable.idempotence": True})
    lines: list[Record] = []
    errors: list[KafkaError | None] = []
    running: dict[str, list[Instance]] = defaultdict(list)

    def keep_running() -> None:
        for instance in itertools.chain(*running.values()):
            instance.keep_running()

    def feed(seconds: float) -> None:
        for _ in range(int(seconds * LINES_PER_SECOND)):
            lines.append(streams.line(draw))
            for topic in inputs.values():
                producer.produce(topic, lines[-1].value, on_delivery=lambda error, _: errors.append(error))
            producer.poll(0)
            time.sleep(1 / LINES_PER_SECOND)
            keep_running()

    def committed(topic: str) -> list[Record]:
        keep_running()
        return client.read(topic)

    def counts(topic: str) -> streams.Table:
        return streams.table(committed(topic))

    def has_output() -> bool:
        feed(1)
        return all(committed(topic) for topic in [COPIES, *(counter.output for counter in counters)])

    with contextlib.ExitStack() as stack:
        for (kind, create), number in itertools.product(creators.items(), range(instances)):
            (folder := directory / f"{kind}-{number}").mkdir()
            running[kind].append(create(folder))
            stack.callback(running[kind][-1].stack.close)
        polling.wait_for("the first output", has_output)
        for kind in itertools.islice(itertools.cycle(VICTIMS), kills):
            if kind == "streams":
                for counter in counters:
                    draw.choice(running[counter.id]).restart()
            elif kind == "loop":
                draw.choice(running[kind]).restart()
            else:
                number = draw.choice([1, 2, 3, cluster.raft_leader("offsets")] if kind == "controller" else [1, 2, 3])
                cluster.kill(kind, number)
                feed(2)
                cluster.start(kind, number)
            feed(SECONDS_BETWEEN_KILLS)
        assert producer.flush(polling.SECONDS_MAX) == 0 and not any(errors), f"cannot produce: {set(map(str, errors))}"

        def lag(group: str) -> dict[int, int]:
            keep_running()
            return client.lag(group, inputs[group])

        for group in inputs:
            polling.wait_for(f"{group} to commit all of its input", partial(lag, group), {})
        for counter in counters:
            polling.wait_for(f"the counts of {counter.id}", partial(counts, counter.output), streams.word_counts(lines))
            check_counts(lines, committed(counter.output))
        polling.wait_for("the copies", lambda: len(committed(COPIES)) >= len(lines))
        assert Counter(copy.value for copy in committed(COPIES)) == Counter((line.value or b"").upper() for line in lines)
    exits = {kind: sum(instance.exits for instance in all_of_kind) for kind, all_of_kind in running.items()}
    return f"{len(lines)} lines counted and copied exactly once over {kills} kills; instances that exited by themselves: {exits}"


def run_on_own_cluster(_shared: Cluster, directory: Path) -> str:
    """The kills would disturb the other applications."""
    with running_cluster(controllers=3, brokers=3) as cluster:
        try:
            return run(cluster, directory)
        finally:
            shutil.copytree(cluster.data / "logs", directory / "millrace")
