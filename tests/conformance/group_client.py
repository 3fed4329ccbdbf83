"""A client for one consumer group that plays all of its members, in both protocols, one request at a time.

Scenarios and random runs name members, topics and epochs symbolically, because each broker picks its own ids and epoch numbers. Responses
are recorded in the same terms: a member by its name, and an epoch by how it compares with the member's last one.
"""

import select
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from broker import Broker, Connection
from protocol import LONG, SHORT, Reader

Response = dict[str, Any]
Partitions = dict[str, list[int]]
# "current", "previous" or "first" of the member's epochs, "future", or a literal number.
Epoch = str | int

UNKNOWN_MEMBER_ID, MEMBER_ID_REQUIRED = 25, 79
FUTURE_EPOCH = 1 << 30
# No session or rebalance times out during a test.
TIMEOUT_MS = 120_000


@dataclass
class Member:
    id: str = ""
    instance: str | None = None
    epochs: list[int] = field(default_factory=list)
    assigned: Partitions = field(default_factory=dict)
    # The assignment before the latest one: what a member owns that has not finished revoking.
    assigned_before: Partitions = field(default_factory=dict)
    # JoinGroup and SyncGroup block, so each classic member has a connection and at most one pending request.
    connection: Any = None
    pending: tuple[str, str, int, int] | None = None
    # The member ids that JoinGroup gave the leader.
    followers: list[str] = field(default_factory=list)

    def epoch(self, which: Epoch) -> int:
        if isinstance(which, int):
            return which
        if which == "future" or not self.epochs:
            return FUTURE_EPOCH
        return {"current": self.epochs[-1], "previous": self.epochs[-2:][0], "first": self.epochs[0]}[which]

    def advance(self, epoch: int) -> Epoch:
        """Remembers an epoch from a response, and returns how it compares with the last one."""
        if epoch <= 0:
            return epoch
        if self.epochs and epoch == self.epochs[-1]:
            return "same"
        change = "new" if not self.epochs else "higher" if epoch > self.epochs[-1] else "lower"
        self.epochs.append(epoch)
        return change

    def assign(self, partitions: Partitions) -> None:
        if partitions != self.assigned:
            self.assigned_before, self.assigned = self.assigned, partitions

    def reset(self) -> None:
        self.epochs, self.assigned, self.assigned_before = [], {}, {}


class Group:
    """`topics` maps short names to the names of existing topics. `record` receives a title and the normalized response of each request."""

    def __init__(self, broker: Broker, name: str, topics: dict[str, str], record: Callable[[str, Any], None]) -> None:
        self.broker, self.name, self.record = broker, name, record
        self.topics: dict[str, str] = {}
        self.topic_ids: dict[str, str] = {}
        # The short name of each topic name, topic id and member id.
        self.aliases = {name: "group"}
        self.members: dict[str, Member] = {}
        self.commits = 0
        for alias, topic in topics.items():
            self.add_topic(alias, topic)
        self.connection: Any = None
        self.find_coordinator()

    def add_topic(self, alias: str, topic: str) -> None:
        self.topics[alias], self.topic_ids[alias] = topic, self.broker.topic_id(topic)
        self.aliases.update({topic: alias, self.topic_ids[alias]: alias})

    def find_coordinator(self) -> None:
        """Connects to the coordinator once it has loaded the group."""

        def connect() -> bool:
            self.close()
            found = self.broker.plain("FindCoordinator", 3, {"key": self.name})
            if found["error_code"]:
                return False
            self.coordinator, self.address = found["node_id"], (found["host"], found["port"])
            try:
                self.connection = Connection(*self.address)
            except ConnectionRefusedError:
                return False
            return self.exchange("DescribeGroups", 5, groups=[self.name])["groups"][0]["error_code"] == 0

        self.broker.until("the coordinator", connect)

    def close(self) -> None:
        holders: list[Group | Member] = [self, *self.members.values()]
        for holder in holders:
            if holder.connection:
                holder.connection.close()
            holder.connection = None

    def remove(self) -> None:
        """Removes the members and the group, so that their timers do not outlive the test."""
        ids = [known for known, alias in self.aliases.items() if alias in self.members]
        self.exchange("LeaveGroup", 5, group_id=self.name, members=[{"member_id": known} for known in ids])
        self.exchange("DeleteGroups", 2, groups_names=[self.name])
        self.close()

    # --- The consumer protocol (KIP-848)

    def subscribe(self, name: str, topics: str | None = "a", instance: str | None = None, **fields: Any) -> Response:
        """Joins or rejoins with epoch 0. Each letter of `topics` is a topic."""
        self.member(name).instance = instance
        return self.beat(name, 0, topics=topics, **{"owned": {}, "rebalance_timeout_ms": TIMEOUT_MS, **fields})

    def beat(
        self, name: str, epoch: Epoch = "current", owned: str | Partitions | None = None, topics: str | None = None, **fields: Any
    ) -> Response:
        """ConsumerGroupHeartbeat. `owned` is "assigned", "before" or the partitions themselves."""
        member = self.member(name)
        # The range assignor sorts members by id. The tilde sorts after every id that a broker generates.
        self.identify(name, f"~{name}")
        title = describe_call(name, "ConsumerGroupHeartbeat", epoch=epoch, owned=owned, topics=topics, instance=member.instance, **fields)
        if owned is not None:
            listed = self.owned(member, owned).items()
            fields["topic_partitions"] = [{"topic_id": self.topic_ids[alias], "partitions": numbers} for alias, numbers in listed]
        if topics is not None:
            fields["subscribed_topic_names"] = [self.topic(alias) for alias in topics]
        request = {"group_id": self.name, "member_id": member.id, "member_epoch": member.epoch(epoch), "instance_id": member.instance}
        response = self.exchange("ConsumerGroupHeartbeat", 1, **{**request, **fields})
        if response["error_code"] == UNKNOWN_MEMBER_ID or response["member_epoch"] == -1:
            member.reset()
        response["member_epoch"] = member.advance(response["member_epoch"])
        if response["assignment"] is not None:
            response["assignment"] = self.partitions(response["assignment"])
            member.assign(response["assignment"])
        return self.note(title, response)

    def acknowledge(self, *names: str) -> None:
        for name in names:
            self.beat(name, owned="assigned")

    # --- The classic protocol

    def enter(self, name: str, wait: bool = True, **options: Any) -> None:
        """Joins as a new dynamic member, which first has to ask for an id."""
        self.join(name, anonymous=True, **options)
        self.join(name, wait=wait, **options)

    def join(
        self,
        name: str,
        topics: str = "a",
        protocols: Sequence[str] = ("range",),
        instance: str | None = None,
        anonymous: bool = False,
        owned: str | Partitions | None = None,
        version: int = 9,
        wait: bool = True,
        **fields: Any,
    ) -> None:
        """JoinGroup. `anonymous` sends no member id, like a client that has just started."""
        member = self.member(name)
        member.instance = instance
        options = {"topics": topics, "protocols": protocols, "instance": instance, "anonymous": anonymous or None, "owned": owned}
        title = describe_call(name, f"JoinGroup {version}", **options, **fields)
        # ConsumerProtocolSubscription version 1: topics, no user data, owned partitions.
        metadata = struct.pack(">hi", 1, len(topics)) + b"".join(string(self.topic(alias)) for alias in topics) + LONG.pack(-1)
        metadata += self.encode_partitions(self.owned(member, owned or {}))
        request = {
            "member_id": "" if anonymous else member.id,
            "session_timeout_ms": TIMEOUT_MS,
            "rebalance_timeout_ms": TIMEOUT_MS,
            "protocol_type": "consumer",
            "protocols": [{"name": protocol, "metadata": metadata} for protocol in protocols],
        }
        self.send(name, title, "JoinGroup", version, {**request, **fields}, wait)

    def sync(
        self, name: str, epoch: Epoch = "current", user_data: bytes | None = None, version: int = 5, wait: bool = True, **fields: Any
    ) -> None:
        """SyncGroup. A leader deals the partitions 0 to 2 of topic `a` to the members in the order of their names."""
        member = self.member(name)
        title = describe_call(name, f"SyncGroup {version}", epoch=epoch, user_data=user_data, **fields)
        data = LONG.pack(-1) if user_data is None else LONG.pack(len(user_data)) + user_data
        assignments = []
        for place, follower in enumerate(sorted(member.followers, key=lambda known: self.aliases.get(known, known))):
            share = self.encode_partitions({"a": list(range(place, 3, len(member.followers)))})
            assignments.append({"member_id": follower, "assignment": SHORT.pack(1) + share + data})
        request = {"member_id": member.id, "generation_id": member.epoch(epoch), "assignments": assignments}
        self.send(name, title, "SyncGroup", version, {**request, "protocol_type": "consumer", "protocol_name": "range", **fields}, wait)

    def heartbeat(self, name: str, epoch: Epoch = "current", version: int = 4) -> Response:
        member = self.member(name)
        response = self.exchange("Heartbeat", version, **self.sender(member), generation_id=member.epoch(epoch))
        return self.note(describe_call(name, f"Heartbeat {version}", epoch=epoch), response)

    def leave(self, name: str, by_instance: bool = False) -> Response:
        """LeaveGroup. `by_instance` sends no member id, like an administrator who removes a static member."""
        member = self.member(name)
        leaving = {"member_id": "" if by_instance else member.id, "group_instance_id": member.instance}
        response = self.exchange("LeaveGroup", 5, group_id=self.name, members=[leaving])
        if [result["error_code"] for result in response["members"]] == [0]:
            member.reset()
        return self.note(describe_call(name, "LeaveGroup", by_instance=by_instance or None), response)

    def send(self, name: str, title: str, api: str, version: int, fields: dict[str, Any], wait: bool) -> None:
        member = self.member(name)
        member.connection = member.connection or Connection(*self.address)
        member.pending = title, api, version, member.connection.send(api, version, {**self.sender(member), **fields})
        if wait:
            self.receive(name)

    def has_response(self, name: str, seconds: float) -> bool:
        return bool(select.select([self.members[name].connection.socket], [], [], seconds)[0])

    def receive(self, name: str) -> Response:
        """Waits for the response to the member's pending JoinGroup or SyncGroup."""
        member = self.members[name]
        assert member.pending, f"{name} has no pending request"
        (title, api, version, correlation), member.pending = member.pending, None
        response = member.connection.answer(api, version, correlation)
        if api == "SyncGroup":
            response["assignment"] = self.decode_assignment(response["assignment"])
            if response["error_code"] == 0:
                member.assign(response["assignment"] or {})
        elif response["error_code"] in (0, MEMBER_ID_REQUIRED):
            if response["member_id"] != member.id:
                member.reset()
            self.identify(name, response["member_id"])
            member.followers = [follower["member_id"] for follower in response["members"]]
            response["generation_id"] = member.advance(response["generation_id"])
        return self.note(title, response)

    # --- Offsets and administration

    def commit(self, name: str | None, epoch: Epoch = "current", topic: str = "a", partition: int = 0, version: int = 9) -> Response:
        """OffsetCommit of the next offset, 1 at first. Without a name the sender is no member."""
        member = self.member(name) if name else Member(epochs=[-1])
        self.commits += 1
        offsets = [{"partition_index": partition, "committed_offset": self.commits}]
        topics = [{"name": self.topics[topic], "topic_id": self.topic_ids[topic], "partitions": offsets}]
        response = self.exchange(
            "OffsetCommit", version, **self.sender(member), generation_id_or_member_epoch=member.epoch(epoch), topics=topics
        )
        title = describe_call(name or "admin", f"OffsetCommit {version}", epoch=epoch, topic=topic, partition=partition)
        return self.note(title, response["topics"][0]["partitions"][0])

    def offsets(self, name: str | None = None, epoch: Epoch = "current") -> Response:
        """OffsetFetch of all topics."""
        sender = {"member_id": self.member(name).id, "member_epoch": self.member(name).epoch(epoch)} if name else {}
        response = self.exchange("OffsetFetch", 9, groups=[{"group_id": self.name, "topics": None, **sender}])
        return self.note(describe_call(name or "admin", "OffsetFetch", epoch=epoch), response["groups"][0])

    def delete_offsets(self, topic: str = "a") -> Response:
        topics = [{"name": self.topics[topic], "partitions": [{"partition_index": 0}]}]
        return self.note(f"admin OffsetDelete topic={topic}", self.exchange("OffsetDelete", 0, group_id=self.name, topics=topics))

    def delete(self) -> Response:
        result = self.exchange("DeleteGroups", 2, groups_names=[self.name])["results"][0]
        if result["error_code"] == 0:
            # The epochs of a deleted group do not compare with those of a new one.
            for member in self.members.values():
                member.reset()
        return self.note("admin DeleteGroups", result)

    def describe(self) -> None:
        """Records the group as ListGroups, DescribeGroups and ConsumerGroupDescribe show it."""
        self.note("admin ListGroups", {"groups": self.listed()})
        classic = self.exchange("DescribeGroups", 6, groups=[self.name])["groups"][0]
        for member in classic["members"]:
            member["member_assignment"] = self.decode_assignment(member["member_assignment"])
        self.note("admin DescribeGroups", classic)
        group = self.exchange("ConsumerGroupDescribe", 1, group_ids=[self.name])["groups"][0]
        epoch = group.pop("group_epoch")
        group["assignment_epoch"] = "current" if group["assignment_epoch"] == epoch else "behind"
        for member in group["members"]:
            if member["member_epoch"] > 0:
                member["member_epoch"] = "current" if member["member_epoch"] == epoch else "behind"
            member["subscribed_topic_names"].sort()
            for key in ("assignment", "target_assignment"):
                member[key] = self.partitions(member[key])
        self.note("admin ConsumerGroupDescribe", group)

    def await_state(self, state: str) -> None:
        """Waits until a pending request has had its effect."""
        self.broker.until(f"the state {state}", lambda: [group["group_state"] for group in self.listed()] == [state])

    def listed(self) -> list[Response]:
        return [group for group in self.exchange("ListGroups", 5)["groups"] if group["group_id"] == self.name]

    # --- Encoding and normalizing

    def exchange(self, api: str, version: int, **fields: Any) -> Response:
        return self.connection.exchange(api, version, fields)

    def member(self, name: str) -> Member:
        return self.members.setdefault(name, Member())

    def identify(self, name: str, member_id: str) -> None:
        self.members[name].id = member_id
        self.aliases[member_id] = name

    def sender(self, member: Member) -> dict[str, Any]:
        return {"group_id": self.name, "member_id": member.id, "group_instance_id": member.instance}

    def topic(self, alias: str) -> str:
        """A letter that names no topic stands for a topic that does not exist."""
        return self.topics.get(alias, f"missing-{alias}")

    @staticmethod
    def owned(member: Member, which: str | Partitions) -> Partitions:
        return {"assigned": member.assigned, "before": member.assigned_before}[which] if isinstance(which, str) else which

    def partitions(self, assignment: Response) -> Partitions:
        return dict(sorted((self.aliases[topic["topic_id"]], sorted(topic["partitions"])) for topic in assignment["topic_partitions"]))

    def encode_partitions(self, partitions: Partitions) -> bytes:
        topics = [string(self.topics[alias]) + struct.pack(f">i{len(some)}i", len(some), *some) for alias, some in partitions.items()]
        return LONG.pack(len(topics)) + b"".join(topics)

    def decode_assignment(self, content: bytes) -> Partitions | None:
        """The partitions in a ConsumerProtocolAssignment, or None if there are no bytes."""
        if not content:
            return None
        reader, partitions = Reader(content, SHORT.size), {}
        for _ in range(reader.take(LONG)):
            topic = reader.bytes(reader.take(SHORT)).decode()
            partitions[self.aliases[topic]] = sorted(reader.take(LONG) for _ in range(reader.take(LONG)))
        return dict(sorted(partitions.items()))

    def note(self, title: str, response: Response) -> Response:
        self.record(title, self.broker.normal.answer(self.aliased(response)))
        return response

    def aliased(self, value: Any, key: str = "") -> Any:
        if isinstance(value, dict):
            return {name: self.aliased(inner, name) for name, inner in value.items() if name not in ("error_message", "throttle_time_ms")}
        if isinstance(value, list):
            return [self.aliased(inner) for inner in value]
        if isinstance(value, bytes):
            return f"{len(value)} bytes"
        if isinstance(value, str) and value:
            # A member whose first JoinGroup is pending has an id that only the broker knows.
            return self.aliases.get(value, "unnamed" if key in ("member_id", "leader") else value)
        return value


def string(text: str) -> bytes:
    return SHORT.pack(len(text)) + text.encode()


def describe_call(name: str, api: str, **options: Any) -> str:
    shown = (f"{key}={value}" for key, value in options.items() if value not in (None, "current") and key != "rebalance_timeout_ms")
    return " ".join([name, api, *shown])
