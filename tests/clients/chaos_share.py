"""`scripts/chaos share`: members of a share group accept, release and reject records while they, brokers and controllers are killed."""

import contextlib
import itertools
import json
import random
import shutil
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import chaos_share_check
import share_tool
from chaos_share_check import DeadLetter, History
from cluster import Cluster, running_cluster
from confluent_kafka import Producer
from share_group import LIBRARIES, SECONDS_MAX, ShareGroup, create_replicated_topic, read_topic

TOPIC, DEAD_LETTERS, GROUP = "jobs", "dlq.jobs", "workers"
PARTITIONS = 6
NO_LAG = ["0"] * PARTITIONS
VICTIMS = ["consumer", "broker", "controller", "broker"]
RECORDS_PER_SECOND = 200
SECONDS_DOWN_MAX, SECONDS_BETWEEN_KILLS = 4, 5
# With their weights.
PLANS = {"accept": 85, "release,accept": 8, "reject": 4, "release,reject": 2, "release": 1}
# Each poll empties the Java client's buffer, which `Delivery.fetched_after` relies on. The other libraries always do.
SETTINGS = {"java": ["max.poll.records=100000"]}


class Feeder(threading.Thread):
    """An idempotent producer at a fixed rate."""

    def __init__(self, bootstrap: str, seed: int) -> None:
        super().__init__(daemon=True)
        self.producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 50, "log_level": 2})
        self.draw, self.stopping = random.Random(seed), threading.Event()
        self.sent = 0
        self.acknowledged: list[str] = []

    def run(self) -> None:
        while not self.stopping.wait(1 / RECORDS_PER_SECOND):
            (plan,) = self.draw.choices(list(PLANS), list(PLANS.values()))
            self.sent += 1
            self.producer.produce(TOPIC, bytes(100), str(self.sent), headers={"plan": plan}, on_delivery=self.note)
            self.producer.poll(0)

    def note(self, error: object, message: Any) -> None:
        if error is None:
            self.acknowledged.append(message.key().decode())

    def finish(self) -> None:
        self.stopping.set()
        self.join()
        self.producer.flush(SECONDS_MAX)


class Chaos:
    def __init__(self, cluster: Cluster, directory: Path, seed: int, say: Callable[[str], object]) -> None:
        self.cluster, self.directory, self.draw, self.say = cluster, directory, random.Random(seed), say
        self.bootstrap = cluster.all_brokers
        create_replicated_topic(self.bootstrap, TOPIC, PARTITIONS)
        create_replicated_topic(self.bootstrap, DEAD_LETTERS, PARTITIONS, errors_deadletterqueue_group_enable="true")
        configs = {"errors_deadletterqueue_topic_name": DEAD_LETTERS, "share_record_lock_duration_ms": 15_000}
        self.group = ShareGroup(self.bootstrap, GROUP, TOPIC, directory, **configs)
        self.feeder = Feeder(self.bootstrap, seed)

    def run(self, kills: int, libraries: list[str]) -> list[str]:
        """Returns the violations."""
        with self.group, contextlib.ExitStack() as stack:
            for library in libraries:
                self.add_member(library)
            self.feeder.start()
            stack.callback(self.feeder.stopping.set)
            self.group.wait_for(lambda: len({it.position[0] for it in self.group.deliveries()}) == PARTITIONS, "the first deliveries")
            for number, kind in enumerate(itertools.islice(itertools.cycle(VICTIMS), kills), 1):
                self.say(f"kill {number} of {kills}: {self.kill_consumer() if kind == 'consumer' else self.kill_server(kind)}")
                time.sleep(SECONDS_BETWEEN_KILLS)
                self.group.check_members()
            self.feeder.finish()
            lags, history = self.wait_for_no_lag(), self.wait_for_dead_letters()
        (self.directory / "dead-letters.json").write_text(json.dumps(history.dead_letters))
        confirmed = sum(it.confirmed_at is not None for it in history.deliveries)
        counts = f"{len(history.deliveries)} deliveries, of which {confirmed} were confirmed; {len(history.dead_letters)} dead letters"
        self.say(f"{len(history.produced)} records; {counts}")
        violations = chaos_share_check.check(history)
        if lags != NO_LAG:
            violations.append(f"the lags of the partitions stay at {lags}")
        if missing := self.feeder.sent - len(history.produced):
            violations.append(f"{missing} records could not be produced")
        return violations

    def add_member(self, library: str) -> None:
        self.group.add(library, *SETTINGS.get(library, []))

    def kill_consumer(self) -> str:
        member = self.draw.choice(self.group.running())
        member.kill()
        self.add_member(member.library)
        return f"a {member.library} consumer"

    def kill_server(self, kind: str) -> str:
        """Half of the controller kills aim at the leader of the Raft group that stores the share state."""
        number, wants_leader = self.draw.randint(1, 3), self.draw.random() < 0.5
        if kind == "controller" and wants_leader:
            number = self.cluster.raft_leader("offsets")
        self.cluster.kill(kind, number)
        time.sleep(self.draw.uniform(0, SECONDS_DOWN_MAX))
        self.cluster.start(kind, number)
        self.cluster.wait_ready(kind, number)
        return f"{kind} {number}"

    def wait_for_no_lag(self) -> list[str]:
        """Returns the last lags. They reveal a record whose acceptance failed, and that was then never delivered again."""
        deadline = time.monotonic() + SECONDS_MAX
        while (lags := share_tool.lags(self.bootstrap, GROUP)) != NO_LAG and time.monotonic() < deadline:
            self.group.check_members()
            time.sleep(1)
        return lags

    def wait_for_dead_letters(self) -> History:
        """Returns the history when all records are finished, or the time is up."""
        log = {(it.partition(), it.offset()): it.key().decode() for it in read_topic(self.bootstrap, TOPIC, PARTITIONS)}
        deadline = time.monotonic() + SECONDS_MAX
        while True:
            self.group.check_members()
            # A member reports a rejection before it sends it, so reading in this order finds the cause of every dead letter.
            dead_letters = [dead_letter(it) for it in read_topic(self.bootstrap, DEAD_LETTERS, PARTITIONS)]
            history = History(self.feeder.acknowledged, log, self.group.deliveries(), dead_letters)
            if not any(chaos_share_check.unfinished(history)) or time.monotonic() > deadline:
                return history
            time.sleep(1)


def dead_letter(message: Any) -> DeadLetter:
    headers = {name.removeprefix("__dlq.errors."): value.decode() for name, value in message.headers()}
    assert (headers["topic"], headers["group"]) == (TOPIC, GROUP), headers
    return DeadLetter((int(headers["partition"]), int(headers["offset"])), int(headers["delivery.count"]))


def run(kills: int, seed: int, directory: Path, say: Callable[[str], object], members: int = 6) -> list[str]:
    """Returns the violations. The members' output and the servers' logs stay in `directory`."""
    with running_cluster("--shards", 2, controllers=3, brokers=3) as cluster:
        try:
            violations = Chaos(cluster, directory, seed, say).run(kills, list(itertools.islice(itertools.cycle(LIBRARIES), members)))
            servers = itertools.product(("controller", "broker"), (1, 2, 3))
            return violations + [f"{kind} {number} panicked" for kind, number in servers if "panicked" in cluster.log(kind, number)]
        finally:
            shutil.copytree(cluster.logs, directory / "millrace")
