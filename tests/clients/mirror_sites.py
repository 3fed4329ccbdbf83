"""What the tests of handovers share: a cluster that runs the manual's commands, and an application that moves between clusters."""

import contextlib
import json
import re
import secrets
import shlex
import subprocess
import sys
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, ShareConsumer

from cluster import ROOT
from launcher import SECONDS_MAX, wait_until
from release_cluster import ReleaseCluster, current_programs

sys.path.append(str(ROOT / "tests"))

from applications import polling  # noqa: E402
from applications.client import PARTITIONS, Client, Record  # noqa: E402

GROUP = "billing"
AUTHORIZER = {"authorizer_class_name": "standard", "allow_everyone_if_no_acl_found": True}


def commands(page: str, heading: str, replacements: Mapping[str, str]) -> list[str]:
    """The `millrace` lines under a heading of the manual, without the program's name."""
    section = re.split(r"\n#+ ", (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1])[0]
    text = "".join(map(textwrap.dedent, re.findall(r"```sh\n(.*?) *```", section, re.DOTALL)))
    text = re.sub("|".join(map(re.escape, replacements)), lambda found: replacements[found[0]], text)
    return re.findall(r"^millrace (.*)", text, re.MULTILINE)


class Site(ReleaseCluster):
    """One controller and its brokers, started. Every topic has a replica on each broker."""

    def __init__(self, data: Path, brokers: int = 1, **broker_flags: object) -> None:
        data.mkdir()
        super().__init__(current_programs(), data, controllers=1, brokers=brokers)
        self.broker_flags, self.secret_file = broker_flags, data / "secret"
        self.secret_file.touch(0o600)
        self.secret_file.write_text(secrets.token_hex(32))
        self.addresses = ",".join(self.listen_address("broker", number) for number in range(1, brokers + 1))
        try:
            self.start_all()
        except BaseException:
            self.kill_all()
            raise

    def flags(self, kind: str, number: int) -> dict[str, Any]:
        # A busy machine must not fence the brokers.
        return super().flags(kind, number) | (self.broker_flags if kind == "broker" else {"session_ms": 5000})

    @property
    def client(self) -> Client:
        """A new one, because a client remembers leader epochs."""
        return Client(self.addresses)

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        words = shlex.split(command)
        if words[0] in ("mirror", "status") and not command.startswith(("mirror check", "mirror rollback")):
            words += ["--secret-file", str(self.secret_file)]
        elif "--bootstrap" not in words:
            words += ["--bootstrap", self.addresses]
        return self.execute("", *words, seconds=3 * SECONDS_MAX)

    def do(self, command: str) -> str:
        done = self.attempt(command)
        assert done.returncode == 0, done
        return done.stdout + done.stderr

    def refusal(self, command: str) -> str:
        done = self.attempt(command)
        assert done.returncode == 1, done
        return done.stdout + done.stderr

    def create(self, topic: str, options: str = "") -> None:
        self.do(f"topic create {topic} -p {PARTITIONS} -r {self.brokers} -c min.insync.replicas=1 {options}")

    def status(self, mirror: str) -> Any:
        return json.loads(self.attempt(f"mirror status {mirror} --json").stdout)

    def stop_brokers(self) -> None:
        for number in range(1, self.brokers + 1):
            self.kill("broker", number)

    def wait_for_copy(self, source: Client, *topics: str) -> None:
        """Until the topics have the source's records, at the same offsets."""
        here = self.client

        def has_copied(topic: str) -> bool:
            if topic not in here.admin.list_topics(timeout=SECONDS_MAX).topics:
                return False
            return polling.retry(lambda: here.read_with_offsets(topic) == source.read_with_offsets(topic))

        for topic in topics:
            wait_until(partial(has_copied, topic), f"the copy of {topic}", every=0.3)


def committed(client: Client, group: str = GROUP) -> dict[tuple[str, int], int]:
    request = [ConsumerGroupTopicPartitions(group)]
    found = polling.retry(lambda: client.admin.list_consumer_group_offsets(request)[group].result())
    return {(it.topic, it.partition): it.offset for it in found.topic_partitions}


def take_jobs(client: Client, count: int) -> list[bytes]:
    """The share group `workers` acknowledges at least so many records of `jobs`. Returns the first word of each."""
    words: list[bytes] = []
    with contextlib.closing(ShareConsumer({**client.config, "group.id": "workers"})) as worker:
        worker.subscribe(["jobs"])

        def has_enough() -> bool:
            words.extend(it.value().split()[0] for it in worker.poll(0.2))
            return len(words) >= count

        wait_until(has_enough, "the jobs")
        worker.commit_sync()
    return words


class Application:
    """Writes distinct values, and reads them in one group. Both histories are kept for each topic and partition."""

    def __init__(self) -> None:
        self.count = 0
        self.written: dict[tuple[str, int], list[bytes | None]] = defaultdict(list)
        self.read: dict[tuple[str, int], list[bytes | None]] = defaultdict(list)

    def new_records(self) -> list[Record]:
        numbers = range(self.count, self.count + 10 * PARTITIONS)
        self.count = numbers.stop
        return [Record(b"key%d" % n, b"value%d" % n, partition=n % PARTITIONS, headers=[("trace", b"%d" % n)]) for n in numbers]

    def write(self, client: Client, topics: Iterable[str]) -> None:
        """Commits one transaction and aborts another, so that some offsets have no record."""
        producer = Producer({**client.config, "transactional.id": "writer", "retry.backoff.ms": 20})
        producer.init_transactions(SECONDS_MAX)
        for topic in topics:
            # Otherwise librdkafka looks the topic up a second later.
            producer.list_topics(topic, SECONDS_MAX)
        for commits in (False, True):
            producer.begin_transaction()
            for topic in topics:
                for record in self.new_records():
                    producer.produce(topic, **record._asdict())
                    self.written[topic, record.partition] += [record.value] * commits
            assert producer.flush(SECONDS_MAX) == 0
            (producer.commit_transaction if commits else producer.abort_transaction)(SECONDS_MAX)
        wait_until(lambda: all(self.is_stored(client, topic) for topic in topics), "the transaction's markers", every=0.3)

    def is_stored(self, client: Client, topic: str) -> bool:
        stored = [record.value for record in polling.retry(lambda: client.read(topic))]
        return stored == [value for number in range(PARTITIONS) for value in self.written[topic, number]]

    def consume(self, client: Client, topics: list[str]) -> None:
        """Reads to the last record that was written, and commits. By then the group must have got each record once, in order."""
        settings = {"group.id": GROUP, "enable.auto.commit": False, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 100}
        places = [(topic, number) for topic in topics for number in range(PARTITIONS)]
        with contextlib.closing(Consumer(client.config | settings)) as consumer:
            consumer.subscribe(topics)

            def has_read_all() -> bool:
                for message in consumer.consume(1000, 0.2):
                    if not message.error():
                        self.read[message.topic(), message.partition()].append(message.value())
                return all(self.read[place][-1:] == self.written[place][-1:] for place in places)

            wait_until(has_read_all, f"the group to read {topics}")
            consumer.commit(asynchronous=False)
        assert {place: self.read[place] for place in places} == {place: self.written[place] for place in places}

    def work(self, client: Client, topics: list[str]) -> None:
        """Leaves the group with records that it has not read."""
        self.write(client, topics)
        self.consume(client, topics)
        self.write(client, topics)
