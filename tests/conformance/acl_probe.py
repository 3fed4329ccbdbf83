"""What a row of the ACL matrix works with: its own topics and groups, a user's connection, and a super user's."""

import itertools
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from normal import Normal
from secure_client import Client, Closed, Message, acl

USER = "alice"
UNKNOWN_ID = "0b6e5a2c-1d3f-4e57-8a9b-0c1d2e3f4a5b"
# Kafka describes the whole request in some messages, with addresses and times.
REQUEST_TEXT = re.compile(r"^Request .* (needs \w+ permission\.|is not authorized\.)$", re.DOTALL)


class Topic(NamedTuple):
    name: str
    id: str


class Probe:
    """The user's ACLs cover names that begin with `own`, and never those that begin with `other`.

    Each name has the row's name in front, so that rows do not affect each other. Recorded responses do not show it."""

    def __init__(self, row: str, api: str, admin: Client, connect: Callable[[], Client]) -> None:
        self.prefix, self.api, self.admin, self.connect = f"{row}.", api, admin, connect
        self.user, self.version = connect(), 0
        self.numbers = itertools.count(1)
        self.topic_ids: dict[str, str] = {}
        self.has_groups = False
        self.results: dict[str, Any] = {}

    def name(self, name: str) -> str:
        return self.prefix + name

    def fresh(self, name: str) -> str:
        """A name that was not used before. Recorded responses do not show its number."""
        return f"{self.prefix}{name}.{next(self.numbers)}"

    def topic(self, name: str) -> Topic:
        """The topic with this full name. It is created with one record if this is its first use."""
        if name not in self.topic_ids:
            self.topic_ids[name] = self.admin.create_topic(name, replicas=1)
            assert self.admin.produce(name, b"value")["error_code"] == 0
        return Topic(name, self.topic_ids[name])

    @property
    def own(self) -> Topic:
        return self.topic(self.name("own-topic"))

    @property
    def other(self) -> Topic:
        return self.topic(self.name("other-topic"))

    def topics(self) -> list[Topic]:
        """With and without ACLs, a topic that exists and one that does not."""
        unknown = [Topic(self.name("own-missing"), UNKNOWN_ID), Topic(self.name("other-missing"), UNKNOWN_ID[:-1] + "c")]
        return [self.own, self.other, *unknown]

    def groups(self) -> list[str]:
        """With and without ACLs, a group that has offsets of both topics and one that does not exist."""
        if not self.has_groups:
            self.restore_groups()
        return [self.name(name) for name in ("own-group", "other-group", "own-missing", "other-missing")]

    def restore_groups(self) -> None:
        partitions = [{"partition_index": 0, "committed_offset": 1}]
        topics = [{"name": topic.name, "partitions": partitions} for topic in (self.own, self.other)]
        for name in "own-group", "other-group":
            response = self.admin.call("OffsetCommit", 8, group_id=self.name(name), topics=topics)
            assert not any(it["error_code"] for topic in response["topics"] for it in topic["partitions"]), response
        self.has_groups = True

    def settle(self) -> None:
        """Returns when the broker knows all earlier changes of the metadata, because it knows a later one."""
        marker = acl("marker", "Read", "Topic", "marker")
        self.admin.create_acls(marker)
        self.admin.delete_acls(marker)

    def ask(self, case: str = "", view: Callable[[Message], object] | None = None, /, **fields: Any) -> Message:
        """Sends the user's request and records the response. `view` first removes what depends on the server and not on ACLs."""
        try:
            response = self.user.call(self.api, self.version, **fields)
        except Closed:
            self.user.close()
            self.user = self.connect()
            self.note(case, "closed")
            return {}
        if view:
            view(response)
        self.note(case, response)
        return response

    def note(self, case: str, result: object) -> None:
        normal = Normal(self.user.socket.getpeername()[1])
        normal.know("id", UNKNOWN_ID, "unknown id")
        normal.know("id", UNKNOWN_ID[:-1] + "c", "another unknown id")
        for name, topic_id in self.topic_ids.items():
            normal.know("id", topic_id, f"id of {self.shorten(name)}")
        title = f"{self.api} {self.version}" + (f": {self.shorten(case)}" if case else "")
        assert title not in self.results, title
        self.results[title] = normal.answer(self.shorten(result))

    def shorten(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {field: self.shorten(inner) for field, inner in value.items()}
        if isinstance(value, list):
            return [self.shorten(inner) for inner in value]
        if isinstance(value, str):
            return REQUEST_TEXT.sub(r"Request \1", re.sub(re.escape(self.prefix) + r"([a-z-]+)(\.\d+)?", r"\1", value))
        return value


class Row(NamedTuple):
    api: str
    # Each is an operation and a resource type, such as `Read Topic`.
    permissions: tuple[str, ...]
    play: Callable[[Probe], None]
    # None stands for each version whose fields differ from those of the version before.
    versions: tuple[int, ...] | None


ROWS: dict[str, Row] = {}


def row(api: str, *permissions: str, versions: tuple[int, ...] | None = None) -> Callable[[Callable[[Probe], None]], None]:
    """Registers a function that sends the requests of one row. It is called for each set of ACLs and each version."""

    def register(play: Callable[[Probe], None]) -> None:
        ROWS[play.__name__] = Row(api, permissions, play, versions)

    return register
