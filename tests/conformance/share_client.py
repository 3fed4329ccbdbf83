"""A client for one share group (KIP-932): its members, configs, offsets and topics. `share_consumer.py` has the sessions."""

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Any

import records
from broker import SCENARIOS, Broker
from group_client import Epoch, Group, Response, describe_call
from scenarios.configs import GROUP
from scenarios.offsets_of_groups import ready
from share_consumer import ShareConsumer, acquired_any
from three_brokers import config_change
from transaction_client import V2, Message, Producer, Session, error_codes

PARTITIONS = {"a": 3, "b": 1}
# Kafka shows a new group config a moment before it applies it.
CONFIG_SECONDS = 0.03
# Kafka unloads a group's partitions when its last session ends, and loads them in the background. This session prevents that.
KEEPER = "keeper"


def share_scenario(play: Callable[["ShareGroup"], None]) -> Callable[["ShareGroup"], None]:
    """Registers a scenario that gets a new group and the topics `a` and `b`."""

    def run(broker: Broker) -> None:
        broker.prefix = f"share-{broker.prefix}"
        ready(broker)
        topics = {alias: broker.topic(alias, count, retention_ms=-1) for alias, count in PARTITIONS.items()}
        group = ShareGroup(broker, broker.prefix, topics, broker.note)
        try:
            play(group)
        finally:
            group.remove()
            broker.remove(*group.topics.values())

    SCENARIOS[f"{play.__module__.removeprefix('scenarios.')}.{play.__name__}"] = run
    return play


class Transactions(Session):
    """Transactions in an existing topic, whose responses are not recorded."""

    def __init__(self, broker: Broker, topic: str, topic_id: str) -> None:
        self.broker, self.versions, self.topic, self.topic_id = broker, V2, topic, topic_id
        request = {"key": "id", "key_type": 1}
        broker.until("a transaction coordinator", lambda: broker.plain("FindCoordinator", 3, request)["error_code"] == 0)

    def note(self, api: str, version: int, case: str, response: Message | None) -> None:
        assert response and not response.get("error_code"), (api, response)


class ShareGroup(Group):
    """The inherited methods send the requests of other group types to the same group id."""

    def __init__(self, broker: Broker, name: str, topics: dict[str, str], record: Callable[[str, Any], None]) -> None:
        super().__init__(broker, name, topics, record)
        self.consumers: dict[str, ShareConsumer] = {}
        self.producers: dict[str, Producer] = {}
        self.siblings: list[ShareGroup] = []

    def sibling(self, name: str) -> "ShareGroup":
        """Another group with the same topics. Its name comes first in its titles."""
        group = ShareGroup(self.broker, f"{self.name}-{name}", self.topics, lambda title, it: self.record(f"{name}: {title}", it))
        self.siblings.append(group)
        return group

    def remove(self) -> None:
        for group in self.siblings:
            group.remove()
        self.stop()
        self.broker.do("AlterConfigs", resources=[{"resource_type": GROUP, "resource_name": self.name, "configs": []}])
        super().remove()

    # --- Preparation, which is not recorded

    def configure(self, **configs: Any) -> None:
        """Underscores in the keys stand for dots."""
        values = {key.replace("_", "."): str(value) for key, value in configs.items()}
        result = self.broker.do("IncrementalAlterConfigs", resources=config_change(GROUP, self.name, dict(values)))["responses"][0]
        assert result["error_code"] == 0, result
        resources = [{"resource_type": GROUP, "resource_name": self.name, "configuration_keys": list(values)}]

        def is_applied() -> bool:
            shown = self.broker.do("DescribeConfigs", resources=resources)["results"][0]["configs"]
            return {config["name"]: config["value"] for config in shown} == values

        self.broker.until("the group's configs", is_applied)
        time.sleep(CONFIG_SECONDS)

    def create(self, topics: str = "a", **configs: Any) -> None:
        """Returns when the group exists and has initialized these topics. No partition has a start offset yet."""
        if configs:
            self.configure(**configs)
        with self.unrecorded():
            self.share_join(KEEPER, topics)

    def start(self, partitions: str = "a0", **configs: Any) -> None:
        """Creates the group and loads these partitions, which must have nothing to deliver yet."""
        self.create("".join(sorted({partition[0] for partition in partitions.split()})), **configs)
        with self.unrecorded():
            for partition in partitions.split():
                response = self.load(partition)
                assert not any(error_codes(response)) and not acquired_any(response), response

    def load(self, partition: str) -> Response:
        """Has the keeper fetch from this partition alone."""
        keeper = self.consumer(KEEPER)
        response = keeper.first_fetch(partition)
        keeper.call("ShareFetch", forget=partition)
        return response

    def stop(self) -> None:
        """Ends all sessions and memberships."""
        for consumer in self.consumers.values():
            consumer.end()
        self.consumers = {}
        for member in self.members.values():
            self.exchange("ShareGroupHeartbeat", 1, group_id=self.name, member_id=member.id, member_epoch=-1)
            member.reset()

    def consumer(self, name: str, topics: str | None = "a") -> ShareConsumer:
        """The member's session. On first use the member joins with these topics, unless they are None."""
        if name not in self.consumers:
            self.consumers[name] = ShareConsumer(self, name)
            if topics is not None and not self.member(name).epochs:
                with self.unrecorded():
                    self.share_beat(name, 0, topics)
        return self.consumers[name]

    @contextlib.contextmanager
    def unrecorded(self) -> Iterator[None]:
        record: Callable[[str, Any], None] = self.record
        self.record: Callable[[str, Any], None] = lambda *_: None
        try:
            yield
        finally:
            self.record = record

    def produce(self, partition: str, *sizes: int, **fields: Any) -> None:
        """Appends one batch of each size."""
        batches = [records.batch(*[b"value"] * size, **fields) for size in sizes]
        self.broker.produce(self.topics[partition[0]], *batches, partition=int(partition[1:]))

    def producer(self, name: str) -> Producer:
        """A transactional producer for topic `a`."""
        if name not in self.producers:
            transactions = Transactions(self.broker, self.topics["a"], self.topic_ids["a"])
            self.producers[name] = Producer(transactions, f"{self.name}-{name}")
            self.producers[name].init()
        return self.producers[name]

    def delete_records(self, partition: str, offset: int) -> None:
        topics = [{"name": self.topics[partition[0]], "partitions": [{"partition_index": int(partition[1:]), "offset": offset}]}]
        result = self.broker.do("DeleteRecords", topics=topics, timeout_ms=10_000)["topics"][0]["partitions"][0]
        assert result["error_code"] == 0, result

    # --- Membership

    def share_beat(self, name: str, epoch: Epoch = "current", topics: str | None = None, **fields: Any) -> Response:
        """ShareGroupHeartbeat. Each letter of `topics` is a topic."""
        member = self.member(name)
        self.identify(name, f"~{name}")
        request = {"group_id": self.name, "member_id": member.id, "member_epoch": member.epoch(epoch)}
        if topics is not None:
            request["subscribed_topic_names"] = [self.topic(alias) for alias in topics]
        response = self.exchange("ShareGroupHeartbeat", 1, **request | fields)
        if response["member_epoch"] == -1:
            member.reset()
        response["member_epoch"] = member.advance(response["member_epoch"])
        if response["assignment"] is not None:
            response["assignment"] = self.partitions(response["assignment"])
            member.assign(response["assignment"])
        return self.note(describe_call(name, "ShareGroupHeartbeat", epoch=epoch, topics=topics, **fields), response)

    def share_join(self, name: str, topics: str = "a", **fields: Any) -> None:
        """Joins as the only member, and records the assignment once it has every partition. Kafka initializes them in the background."""
        with self.unrecorded():
            response = self.share_beat(name, 0, topics, **fields)
        assert response["error_code"] == 0, response
        self.await_assignment(name, lambda assigned: assigned == {alias: list(range(PARTITIONS[alias])) for alias in topics})

    def await_assignment(self, name: str, is_final: Callable[[dict[str, list[int]]], bool]) -> None:
        def has_arrived() -> bool:
            if not is_final(self.members[name].assigned):
                self.share_beat(name)
            return is_final(self.members[name].assigned)

        with self.unrecorded():
            self.broker.until(f"the assignment of {name}", has_arrived)
        self.note(f"{name} is assigned", {"assignment": self.members[name].assigned})

    def share_describe(self, counts: bool = False, **fields: Any) -> None:
        """With `counts`, it records how many partitions each member has, because the assignor may choose which."""
        group = self.exchange("ShareGroupDescribe", 1, group_ids=[self.name], **fields)["groups"][0]
        epoch = group.pop("group_epoch")
        group["assignment_epoch"] = "current" if group["assignment_epoch"] == epoch else "behind"
        for member in group["members"]:
            member["member_epoch"] = "current" if member["member_epoch"] == epoch else "behind"
            member["subscribed_topic_names"].sort()
            assigned = {self.aliases[it["topic_name"]]: sorted(it["partitions"]) for it in member["assignment"]["topic_partitions"]}
            assert assigned == self.partitions(member["assignment"]), "the names and ids of the topics disagree"
            member["assignment"] = sum(map(len, assigned.values())) if counts else dict(sorted(assigned.items()))
        self.note(describe_call("admin", "ShareGroupDescribe", **fields), group)

    # --- Offsets

    def share_offsets(self, partitions: str | None = "a0", version: int = 1) -> Response:
        """DescribeShareGroupOffsets. None asks for all partitions."""
        topics = None if partitions is None else self.by_name({it: int(it[1:]) for it in partitions.split()})
        group = self.exchange("DescribeShareGroupOffsets", version, groups=[{"group_id": self.name, "topics": topics}])["groups"][0]
        return self.note(f"admin DescribeShareGroupOffsets {version} {'all' if partitions is None else partitions}".strip(), group)

    def lag(self, partition: str = "a0") -> int:
        """Records only the lag. Kafka shows the start offset that a partition had before its latest acknowledgement."""
        with self.unrecorded():
            lag: int = self.share_offsets(partition)["topics"][0]["partitions"][0]["lag"]
        self.note(f"admin lag of {partition}", {"lag": lag})
        return lag

    def await_no_lag(self, partition: str = "a0") -> None:
        with self.unrecorded():
            self.broker.until(f"all records of {partition} to be finished", lambda: self.lag(partition) == 0)

    def alter_offsets(self, **offsets: int) -> Response:
        topics = self.by_name({it: {"partition_index": int(it[1:]), "start_offset": offset} for it, offset in offsets.items()})
        response = self.exchange("AlterShareGroupOffsets", 0, group_id=self.name, topics=topics)
        return self.note(describe_call("admin", "AlterShareGroupOffsets", **offsets), response)

    def delete_share_offsets(self, topics: str) -> Response:
        named = [{"topic_name": self.topic(alias)} for alias in topics]
        response = self.exchange("DeleteShareGroupOffsets", 0, group_id=self.name, topics=named)
        return self.note(f"admin DeleteShareGroupOffsets topics={topics}", response)

    def by_name(self, partitions: dict[str, Any]) -> list[Response]:
        topics: dict[str, list[Any]] = {}
        for partition, entry in partitions.items():
            topics.setdefault(self.topic(partition[0]), []).append(entry)
        return [{"topic_name": name, "partitions": entries} for name, entries in topics.items()]
