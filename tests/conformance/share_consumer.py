"""One member's share session (KIP-932): ShareFetch and ShareAcknowledge on a connection of its own.

Requests and recorded responses use a short notation:

    a0                          partition 0 of topic `a`. Topic `z` does not exist
    a0 0-2 accept; a1 5 gap     two acknowledgement batches. Several types are separated by commas, and a number is a literal type
    3-5 x2                      the acquired offsets 3 to 5, in their second delivery
"""

from typing import Any

import records
from broker import SECONDS_MAX, Connection
from group_client import Epoch, Group, Response, describe_call
from scenarios.offsets_of_groups import NOWHERE
from transaction_client import CONTROL

OPEN, CLOSE = 0, -1
BATCH_OPTIMIZED, RECORD_LIMIT = 0, 1
TYPES = {"gap": 0, "accept": 1, "release": 2, "reject": 3, "renew": 4}
# Without a minimum size, a fetch waits only while Kafka loads or locks the partition, or while no further record may be locked.
FETCH = {"max_wait_ms": 100, "min_bytes": 0, "max_bytes": 1 << 20, "max_records": 500, "batch_size": 500}
LOAD_MS = 5000
# A fetch that carries renewals must ask for nothing.
NO_FETCH: dict[str, Any] = dict.fromkeys(FETCH, 0)


class ShareConsumer:
    """`epoch` is "current" or a literal number. Acquired ranges are merged before they are recorded, unless a fetch is `exact`."""

    def __init__(self, group: Group, name: str) -> None:
        self.group, self.name = group, name
        self.connection: Any = None
        self.epoch = OPEN
        self.pending: tuple[str, int, int, int] | None = None
        # By partition, the offsets that were acquired and not yet acknowledged.
        self.held: dict[str, set[int]] = {}

    def fetch(self, add: str = "", acks: str = "", exact: bool = False, **options: Any) -> Response:
        """`add` lists the partitions that the request names. The options are those of `send`."""
        response = self.call("ShareFetch", add=add, acks=acks, **options)
        return self.note("ShareFetch", response, exact, add=add or None, acks=acks or None, **options)

    def acknowledge(self, acks: str = "", **options: Any) -> Response:
        return self.note("ShareAcknowledge", self.call("ShareAcknowledge", acks=acks, **options), acks=acks or None, **options)

    def renew(self, acks: str) -> Response:
        return self.acknowledge(acks, is_renew_ack=True)

    def close(self, acks: str = "") -> Response:
        return self.acknowledge(acks, epoch=CLOSE)

    def disconnect(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def end(self) -> None:
        """Closes the session, if there is one, and the connection. It records nothing."""
        if self.epoch != OPEN and not self.pending:
            self.call("ShareAcknowledge", epoch=CLOSE)
        self.disconnect()

    def await_records(self, seconds: float = SECONDS_MAX, **options: Any) -> Response:
        """Fetches until records are acquired, and records only that response."""

        def attempt() -> Response | None:
            response = self.call("ShareFetch", **{"min_bytes": 1, **options})
            return response if response["error_code"] or acquired_any(response) else None

        return self.note("ShareFetch", self.group.broker.until("records", attempt, seconds), until="records", **options)

    def first_fetch(self, partition: str, **options: Any) -> Response:
        """A fetch from one partition that waits while Kafka loads its state."""
        response = self.call("ShareFetch", add=partition, max_wait_ms=LOAD_MS, **options)
        return self.note("ShareFetch", response, add=partition, **options)

    def call(self, api: str, **options: Any) -> Response:
        """Sends a request without recording its response."""
        self.send(api, **options)
        return self.receive()

    def send(
        self, api: str, add: str = "", acks: str = "", forget: str = "", epoch: Epoch = "current", version: int = 2, **fields: Any
    ) -> None:
        batches = {partition: list[Response]() for partition in add.split()}
        for partition, batch in map(acknowledgement, filter(None, acks.split("; "))):
            batches.setdefault(partition, []).append(batch)
            if TYPES["renew"] not in batch["acknowledge_types"]:
                held = self.held.get(partition, set())
                held -= {offset for offset in held if batch["first_offset"] <= offset <= batch["last_offset"]}
        number = epoch if isinstance(epoch, int) else self.epoch
        request = {"group_id": self.group.name, "member_id": f"~{self.name}", "share_session_epoch": number}
        request["topics"] = self.by_topic({it: {"partition_index": int(it[1:]), "acknowledgement_batches": batches[it]} for it in batches})
        if api == "ShareFetch":
            request |= FETCH | {"forgotten_topics_data": self.by_topic({it: int(it[1:]) for it in forget.split()})}
        self.connection = self.connection or Connection(*self.group.broker.address)
        self.pending = api, version, self.connection.send(api, version, request | fields), number

    def receive(self) -> Response:
        assert self.pending, f"{self.name} has no pending request"
        (api, version, correlation, epoch), self.pending = self.pending, None
        response: Response = self.connection.answer(api, version, correlation)
        if response["error_code"] == 0:
            self.epoch = epoch + 1
            if epoch == CLOSE:
                self.held = {}
        for partition, result in by_partition(self.group, response).items():
            for span in result.get("acquired_records", ()):
                self.held.setdefault(partition, set()).update(range(span["first_offset"], span["last_offset"] + 1))
        return response

    def by_topic(self, partitions: dict[str, Any]) -> list[Response]:
        topics: dict[str, list[Any]] = {}
        for partition, entry in partitions.items():
            topics.setdefault(self.group.topic_ids.get(partition[0], NOWHERE), []).append(entry)
        return [{"topic_id": topic_id, "partitions": entries} for topic_id, entries in topics.items()]

    def note(self, api: str, response: Response, exact: bool = False, **options: Any) -> Response:
        shown = {name: value for name, value in response.items() if name != "responses"}
        shown["partitions"] = {partition: summary(result, exact) for partition, result in by_partition(self.group, response).items()}
        self.group.note(describe_call(self.name, f"{api} {options.pop('version', 2)}", **options), shown)
        return response


def acknowledgement(text: str) -> tuple[str, Response]:
    partition, offsets, types = text.split(" ")
    first, _, last = offsets.partition("-")
    codes = [TYPES[name] if name in TYPES else int(name) for name in types.split(",") if name != "nothing"]
    return partition, {"first_offset": int(first), "last_offset": int(last or first), "acknowledge_types": codes}


def by_partition(group: Group, response: Response) -> dict[str, Response]:
    topics = [(group.aliases.get(topic["topic_id"], "z"), topic["partitions"]) for topic in response["responses"]]
    found = {f"{alias}{result['partition_index']}": result for alias, results in topics for result in results}
    return dict(sorted(found.items()))


def acquired_any(response: Response) -> bool:
    return any(result["acquired_records"] for topic in response["responses"] for result in topic["partitions"])


def summary(result: Response, exact: bool) -> Response:
    hidden = ("partition_index", "acknowledge_error_message", "records", "acquired_records", "current_leader")
    shown = {name: value for name, value in result.items() if name not in hidden}
    shown["current_leader"] = "{leader_id} in epoch {leader_epoch}".format(**result["current_leader"])
    if "records" in result:
        spans = [(span["first_offset"], span["last_offset"], span["delivery_count"]) for span in result["acquired_records"]]
        shown["acquired"] = ", ".join(f"{first}-{last} x{count}" for first, last, count in (spans if exact else merged(spans)))
        shown["batches"] = ", ".join(map(batch_summary, records.read_batches(result["records"] or b"")))
    return shown


def merged(spans: list[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
    """Joins adjacent ranges that have the same delivery count."""
    joined: list[tuple[int, int, int]] = []
    for first, last, count in spans:
        if joined and joined[-1][1:] == (first - 1, count):
            first = joined.pop()[0]
        joined.append((first, last, count))
    return joined


def batch_summary(batch: Response) -> str:
    marks = " marker" * bool(batch["attributes"] & CONTROL) + " with a wrong CRC" * ("crc" in batch)
    return f"{batch['base_offset']}-{batch['base_offset'] + batch['last_offset_delta']}{marks}"
