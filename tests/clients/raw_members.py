"""Members of both group protocols that send one raw request at a time, so that a test decides the order."""

import struct
import uuid
from collections.abc import Iterable, Sequence

from cluster import Cluster, wait_until
from wire import Answer, Connection, array, data, frame, header, i16, i32, i64, string

OFFSET_COMMIT, JOIN_GROUP, HEARTBEAT, SYNC_GROUP, CONSUMER_GROUP_HEARTBEAT = 8, 11, 12, 14, 68
COORDINATOR_NOT_READY = (14, 15, 16)
MEMBER_ID_REQUIRED = 79
SESSION_MS = REBALANCE_MS = 300_000
NO_TAGS = b"\0"

Partition = tuple[bytes, int]


def unsigned(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + unsigned(number >> 7)


def compact(text: str | None) -> bytes:
    return b"\0" if text is None else unsigned(len(text.encode()) + 1) + text.encode()


def compact_array(elements: Iterable[bytes]) -> bytes:
    listed = list(elements)
    return unsigned(len(listed) + 1) + b"".join(listed)


def take_length(answer: Answer) -> int:
    """The length of a compact string or array."""
    number = shift = 0
    while (byte := answer.take("B")) & 0x80:
        number, shift = number | (byte & 0x7F) << shift, shift + 7
    return max(int(number | byte << shift) - 1, 0)


def skip_compact(answer: Answer) -> None:
    length = take_length(answer)
    answer.position += length


class Coordinator(Connection):
    """A connection to the coordinator of a group."""

    def receive(self, count: int) -> bytes:
        """Linear in the length, because a leader's JoinGroup response has every member's subscription."""
        with self.socket.makefile("rb", buffering=0) as stream:
            parts = []
            while count > 0:
                parts.append(stream.read(min(count, 1 << 20)))
                assert parts[-1], "closed by the broker"
                count -= len(parts[-1])
        return b"".join(parts)


def coordinator(cluster: Cluster, group: str) -> Coordinator:
    """Connects once the coordinator has loaded the group."""

    def connect() -> Coordinator | None:
        with Connection(cluster) as connection:
            error, port = connection.coordinator(group)
        if error:
            return None
        found = Coordinator(cluster, broker=port - cluster.port + 1, wait_seconds=SESSION_MS / 1000)
        if found.exchange(header(SYNC_GROUP, 0) + string(group) + i32(0) + string("nobody") + array()).take("h") in COORDINATOR_NOT_READY:
            found.socket.close()
            return None
        return found

    ready: Coordinator = wait_until(connect, f"the coordinator of {group}", seconds=300)
    return ready


class Consumer:
    """A member of the consumer protocol (KIP-848)."""

    def __init__(self, connection: Connection, group: str, topics: Sequence[str] = (), **fields: str) -> None:
        self.connection, self.group, self.fields = connection, group, fields
        self.id, self.epoch = uuid.uuid4().hex, 0
        self.assigned: set[Partition] = set()
        self.subscribe(topics)

    def subscribe(self, topics: Sequence[str]) -> None:
        self.topics = compact_array(map(compact, topics))

    def send(self, epoch: int | None = None, owned: set[Partition] | None = None, *, full: bool = True) -> None:
        epoch = self.epoch if epoch is None else epoch
        owned = set() if epoch <= 0 else self.assigned if owned is None else owned
        partitions = compact_array(topic + compact_array([i32(number)]) + NO_TAGS for topic, number in owned)
        sender = compact(self.group) + compact(self.id) + i32(epoch) + compact(self.fields.get("instance")) + compact(None)
        subscription = (self.topics if full else b"\0") + compact(self.fields.get("pattern")) + compact(self.fields.get("assignor"))
        body = sender + i32(REBALANCE_MS) + subscription + partitions + NO_TAGS
        self.connection.send(frame(header(CONSUMER_GROUP_HEARTBEAT, 1) + NO_TAGS + body))

    def receive(self) -> int:
        answer = self.connection.answer()
        _, _, error = answer.take("b"), answer.take("i"), int(answer.take("h"))
        if error:
            return error
        skip_compact(answer)
        skip_compact(answer)
        self.epoch, _, has_assignment = answer.take("i"), answer.take("i"), answer.take("b") > 0
        if has_assignment:
            self.assigned = set()
            for _ in range(take_length(answer)):
                topic = answer.take("16s")
                self.assigned |= {(topic, answer.take("i")) for _ in range(take_length(answer))}
                answer.take("b")
        return 0

    def beat(self, epoch: int | None = None, owned: set[Partition] | None = None, *, full: bool = True) -> int:
        self.send(epoch, owned, full=full)
        return self.receive()

    def commit(self, topic: str, epoch: int, version: int = 9) -> int:
        offset = i32(0) + i64(5) + i32(-1) + compact("") + NO_TAGS
        sender = compact(self.group) + i32(epoch) + compact(self.id) + compact(None)
        body = sender + compact_array([compact(topic) + compact_array([offset]) + NO_TAGS]) + NO_TAGS
        answer = self.connection.exchange(header(OFFSET_COMMIT, version) + NO_TAGS + body)
        # Only the tagged fields of the partition, the topic and the response follow the error.
        return int(struct.unpack(">h", answer.content[-5:-3])[0])


def settle(members: Sequence[Consumer], counts: list[int], *, full: bool = True) -> None:
    """Sends heartbeats until the members have one epoch and these numbers of partitions, in any order."""

    def is_settled() -> bool:
        before = [(member.epoch, member.assigned) for member in members]
        assert {member.beat(full=full) for member in members} == {0}
        is_unchanged = before == [(member.epoch, member.assigned) for member in members]
        return (
            is_unchanged
            and len({member.epoch for member in members}) == 1
            and sorted(len(one.assigned) for one in members) == sorted(counts)
        )

    wait_until(is_settled, f"assignments of {counts[:10]} partitions", seconds=240)


def subscription(topics: Iterable[str]) -> bytes:
    return bytes(i16(0) + array(*map(string, topics)) + i32(-1))


def assignment(topic: str, user_data: bytes = b"") -> bytes:
    return bytes(i16(0) + array(string(topic) + array(i32(0))) + data(user_data))


class Classic:
    """A member of the classic protocol. It needs a connection of its own, because its requests wait for other members."""

    def __init__(self, connection: Connection, group: str, protocols: dict[str, bytes], instance: str | None = None) -> None:
        self.connection, self.group, self.protocols, self.instance = connection, group, protocols, instance
        self.id, self.generation = "", -1
        self.members: dict[str, int] = {}
        self.assignment = b""

    def send_join(self) -> None:
        protocols = array(*(string(name) + data(metadata) for name, metadata in self.protocols.items()))
        sender = string(self.group) + i32(SESSION_MS) + i32(REBALANCE_MS) + string(self.id) + string(self.instance)
        self.connection.send(frame(header(JOIN_GROUP, 5) + sender + string("consumer") + protocols))

    def receive_join(self) -> int:
        """The leader notes the size of each member's metadata."""
        answer = self.connection.answer()
        _, error, generation, _, _, own = (
            answer.take("i"),
            answer.take("h"),
            answer.take("i"),
            answer.string(),
            answer.string(),
            answer.string(),
        )
        if error in (0, MEMBER_ID_REQUIRED):
            self.id, self.generation = own, generation
        members = [(answer.string(), answer.string(), len(answer.data())) for _ in range(answer.take("i"))]
        self.members = {member: size for member, _, size in members}
        return int(error)

    def join(self) -> int:
        self.send_join()
        error = self.receive_join()
        return self.join() if error == MEMBER_ID_REQUIRED else error

    def sender(self) -> bytes:
        return bytes(string(self.group) + i32(self.generation) + string(self.id) + string(self.instance))

    def sync(self, assignments: dict[str, bytes] | None = None) -> int:
        assigned = array(*(string(member) + data(content) for member, content in (assignments or {}).items()))
        answer = self.connection.exchange(header(SYNC_GROUP, 3) + self.sender() + assigned)
        _, error, self.assignment = answer.take("i"), answer.take("h"), answer.data()
        return int(error)

    def heartbeat(self) -> int:
        answer = self.connection.exchange(header(HEARTBEAT, 3) + self.sender())
        answer.take("i")
        return int(answer.take("h"))
