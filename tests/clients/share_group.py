"""A share group whose members are processes of three client libraries. It works with Kafka and Millrace alike.

A member takes the arguments BOOTSTRAP GROUP TOPIC, and leaves the group when its standard input ends. A record's `plan` header lists the
action for each delivery, such as `release,accept`. The last action repeats, and a record without a plan is accepted. A member prints a
line after each poll, before it acknowledges anything, and another when the commit has returned:

    {"polled": BEGAN, "records": [[PARTITION, OFFSET, KEY, DELIVERY_COUNT, ACTION], ...]}
    {"committed": RETURNED, "partitions": [those without an error]}

Times are nanoseconds of CLOCK_MONOTONIC, which all processes share."""

import functools
import json
import subprocess
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple, Self

import java_clients
from cluster import wait_until
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import clients  # noqa: E402

LIBRARIES = ["java", "franz-go", "confluent-kafka"]
SECONDS_MAX = 180
# Kafka's default of share.delivery.count.limit.
DELIVERY_LIMIT = 5

# A partition and an offset.
Position = tuple[int, int]


class Delivery(NamedTuple):
    position: Position
    key: str
    # The delivery count, from 1.
    number: int
    action: str
    # When the member's previous poll began. Clients fetch ahead, so the record may have waited in the client since then.
    fetched_after: int
    # When the commit of the action returned success, if it did.
    confirmed_at: int | None = None


def parse_deliveries(events: Iterable[Mapping[str, Any]]) -> list[Delivery]:
    """Reads the output of one member."""
    deliveries: list[Delivery] = []
    previous_poll, first_of_poll = None, 0
    for event in events:
        if "polled" in event:
            since, first_of_poll = previous_poll or event["polled"], len(deliveries)
            for partition, offset, key, number, action in event["records"]:
                deliveries.append(Delivery((partition, offset), key, number, action, since))
            previous_poll = event["polled"]
            continue
        deliveries[first_of_poll:] = [
            it._replace(confirmed_at=event["committed"]) if it.position[0] in event["partitions"] else it
            for it in deliveries[first_of_poll:]
        ]
    return deliveries


@functools.cache
def command_of(library: str) -> list[str]:
    if library == "java":
        return list(java_clients.command("ShareMember", heap="128m"))
    if library == "franz-go":
        return list(map(str, clients.go_program("share")))
    return [sys.executable, str(Path(__file__).with_name("share_member.py"))]


class Member:
    def __init__(self, library: str, arguments: list[str], stem: Path) -> None:
        self.library, self.output, self.log = library, Path(f"{stem}.jsonl"), Path(f"{stem}.log")
        with self.output.open("wb") as output, self.log.open("wb") as log:
            self.process = subprocess.Popen([*command_of(library), *arguments], stdin=subprocess.PIPE, stdout=output, stderr=log)
        self.was_ended = False

    def events(self) -> list[dict[str, Any]]:
        """Leaves out an incomplete last line."""
        return [json.loads(line) for line in self.output.read_text().split("\n")[:-1]]

    def log_tail(self) -> str:
        return f"--- {self.log.name}\n{self.log.read_text(errors='replace')[-2000:]}"

    def kill(self) -> None:
        self.was_ended = True
        self.process.kill()
        self.process.communicate()

    def leave(self) -> None:
        self.process.communicate(timeout=SECONDS_MAX)
        self.was_ended = True
        assert self.process.returncode == 0, self.log_tail()


class ShareGroup:
    """Starts at the earliest offset unless `configs` differ. Leaving the `with` block kills the members."""

    def __init__(self, bootstrap: str, name: str, topic: str, directory: Path, **configs: object) -> None:
        """An underscore in a config's name stands for a dot."""
        self.bootstrap, self.name, self.topic, self.directory = bootstrap, name, topic, directory
        self.members: list[Member] = []
        configure_group(bootstrap, name, {"share_auto_offset_reset": "earliest", **configs})

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, failure: BaseException | None, __: object) -> None:
        for member in self.running():
            member.kill()
            if failure:
                print(member.log_tail())

    def add(self, library: str, *settings: str) -> Member:
        """Only the Java member takes settings."""
        stem = self.directory / f"{self.name}-{len(self.members) + 1}-{library}"
        self.members.append(Member(library, [self.bootstrap, self.name, self.topic, *settings], stem))
        return self.members[-1]

    def running(self) -> list[Member]:
        return [member for member in self.members if not member.was_ended]

    def leave(self) -> None:
        for member in self.running():
            member.leave()

    def deliveries(self) -> list[Delivery]:
        return [delivery for member in self.members for delivery in parse_deliveries(member.events())]

    def check_members(self) -> None:
        for member in self.running():
            assert member.process.poll() is None, f"a member exited by itself:\n{member.log_tail()}"

    def wait_for(self, condition: Callable[[], object], what: str) -> None:
        def is_met() -> object:
            self.check_members()
            return condition()

        wait_until(is_met, what, SECONDS_MAX, 0.25)


def dotted(configs: Mapping[str, object]) -> dict[str, str]:
    return {name.replace("_", "."): str(value) for name, value in configs.items()}


def configure_group(bootstrap: str, name: str, configs: Mapping[str, object]) -> None:
    """Returns when a broker shows the configs."""
    admin, wanted = AdminClient({"bootstrap.servers": bootstrap}), dotted(configs)
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in wanted.items()]
    resource = ConfigResource("group", name, incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result(SECONDS_MAX)

    def is_shown() -> bool:
        shown = admin.describe_configs([resource])[resource].result(SECONDS_MAX)
        return all(shown[key].value == value for key, value in wanted.items())

    wait_until(is_shown, f"the configs of {name}")


def create_replicated_topic(bootstrap: str, name: str, partitions: int, **configs: object) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    wait_until(lambda: len(admin.list_topics(timeout=SECONDS_MAX).brokers) == 3, "three brokers")
    topic = NewTopic(name, partitions, 3, config=dotted({"min_insync_replicas": 2, **configs}))
    admin.create_topics([topic])[name].result(SECONDS_MAX)
    wait_until(lambda: name in admin.list_topics(timeout=SECONDS_MAX).topics, f"topic {name}")


def read_topic(bootstrap: str, topic: str, partitions: int) -> list[Any]:
    """All of its messages, by way of an ordinary consumer."""
    settings = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 50}
    messages, unfinished = [], set(range(partitions))
    with Consumer({"bootstrap.servers": bootstrap, **settings}) as consumer:
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unfinished])
        while unfinished:
            message = consumer.poll(SECONDS_MAX)
            assert message is not None, f"partitions {unfinished} of {topic} were not read to their end"
            if message.error() is None:
                messages.append(message)
            else:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                unfinished.discard(message.partition())
    return messages
