"""Sends one sequence of share group requests to Kafka and to Millrace, each time with a new group and topic, and compares the responses."""

import contextlib
import time
from typing import Any

from broker import Broker, Closed
from group_differential import GRACE_SECONDS, GroupPair, group_numbers
from group_steps import Step
from known_differences import Difference, unexpected
from share_client import KEEPER, PARTITIONS, ShareGroup
from share_consumer import CLOSE, OPEN, acknowledgement, by_partition, merged
from share_steps import READS, with_acknowledgements

SCENARIO = "random.shares"
UNKNOWN_SERVER_ERROR = -1
# The first step of a sequence that has lost its own to shrinking.
DEFAULTS = Step("configure", None, {})
FAILURES = AssertionError, Closed, OSError
READ = "a0", "a1"
# Kafka releases the records of an ended session in the background. That takes this many times the grace of a group sequence.
RELEASE_GRACES = 4


class Side:
    """One broker's group during a sequence. Each action of a step is a method."""

    def __init__(self, broker: Broker, name: str, grace: float) -> None:
        self.responses: dict[str, Any] = {}
        self.release_seconds = RELEASE_GRACES * grace
        # The offsets of their records.
        self.open_transactions: dict[str, list[int]] = {}
        self.aborted: list[int] = []
        self.is_read_committed = False
        self.batch_ends = {partition: [0] for partition in READ}
        topics = {alias: broker.topic(f"{name}-{alias}", count) for alias, count in PARTITIONS.items()}
        self.group = ShareGroup(broker, f"{broker.prefix}-{name}", topics, self.responses.__setitem__)

    def apply(self, step: Step) -> None:
        self.responses.clear()
        getattr(self, step.action)(*[step.member] if step.member else [], **step.options)
        # The brokers differ in when they list a partition that has neither records, an error nor acknowledgements.
        for response in self.responses.values():
            for partition, result in list(response.get("partitions", {}).items()):
                is_empty = result.get("acquired") == "" and not result["error_code"] and not result["acknowledge_error_code"]
                if is_empty and partition not in str(step.options.get("acks", "")):
                    del response["partitions"][partition]

    def end(self) -> None:
        for name in self.open_transactions:
            self.group.producer(name).abort()
        self.group.remove()
        self.group.broker.do("DeleteTopics", topics=[{"name": topic} for topic in self.group.topics.values()], timeout_ms=10_000)

    def configure(self, **configs: object) -> None:
        """Each partition gets one finished record, because Kafka stores its start offset only with the first acknowledgement."""
        self.is_read_committed = configs.get("share_isolation_level") == "read_committed"
        self.group.start(" ".join([*READ, "b0"]), **configs)
        for partition in READ:
            self.group.produce(partition, 1)
            self.drain(partition, "accept")

    def produce(self, partition: str, sizes: list[int]) -> None:
        self.group.produce(partition, *sizes)
        self.batch_ends[partition].append(self.offset(partition, 1))

    def transaction(self, name: str, action: str) -> None:
        if action == "send":
            self.group.producer(name).send()
            self.open_transactions.setdefault(name, []).append(self.offset("a0", 1) - 1)
        elif name in self.open_transactions:
            self.group.producer(name).end("", action == "commit")
            offsets = self.open_transactions.pop(name)
            self.aborted += offsets if action == "abort" else []

    def fetch(self, name: str, **options: Any) -> None:
        self.group.consumer(name).fetch(**options)
        self.after(options)

    def acknowledge(self, name: str, **options: Any) -> None:
        self.group.consumer(name).acknowledge(**options)
        self.after(options)

    def after(self, options: dict[str, Any]) -> None:
        if options.get("epoch") == CLOSE:
            time.sleep(self.release_seconds)

    def disconnect(self, name: str) -> None:
        consumer = self.group.consumer(name)
        consumer.disconnect()
        consumer.epoch, consumer.held = OPEN, {}
        time.sleep(self.release_seconds)

    def heartbeat(self, name: str, **options: Any) -> None:
        self.group.share_beat(name, **options)

    def drain(self, partition: str, kind: str = "release") -> None:
        """Records all that the partition can deliver, however many fetches that takes, and acknowledges it."""
        keeper, spans, empty = self.group.consumer(KEEPER, "ab"), [], 0
        # Kafka's fetch is empty when it first meets deleted records.
        while empty < 2:
            response = keeper.call("ShareFetch", add=partition, max_records=10_000)
            acquired = by_partition(self.group, response).get(partition, {}).get("acquired_records", [])
            spans += [(span["first_offset"], span["last_offset"], span["delivery_count"]) for span in acquired]
            empty = 0 if acquired else empty + 1
        spans = merged(sorted(spans))
        self.group.note(f"keeper drains {partition}", {"acquired": ", ".join(f"{first}-{last} x{count}" for first, last, count in spans)})
        keeper.acknowledge("; ".join(f"{partition} {first}-{last} {kind}" for first, last, _ in spans))
        keeper.call("ShareFetch", forget=partition)

    def delete_records(self, partition: str, share: float) -> None:
        self.release_all()
        offset = self.offset(partition, share)
        self.group.delete_records(partition, max(end for end in self.batch_ends[partition] if end <= offset))
        self.drain(partition)

    def finish(self) -> None:
        self.release_all()
        for partition in READ:
            self.drain(partition)

    def acknowledges_aborted(self, step: Step) -> bool:
        """Millrace moves the start past skipped records at once, and an acknowledgement below the start succeeds."""
        batches = map(acknowledgement, filter(None, step.options.get("acks", "").split("; ")))
        spans = [range(batch["first_offset"], batch["last_offset"] + 1) for partition, batch in batches if partition == "a0"]
        return self.is_read_committed and any(offset in span for span in spans for offset in self.aborted)

    def reset(self, share: float) -> None:
        self.reload(**{partition: self.offset(partition, share) for partition in READ})

    def release_all(self) -> None:
        """Closing releases only the partitions of the session, so each member first opens one with all that it reads."""
        for name, consumer in self.group.consumers.items():
            if name in READS:
                consumer.call("ShareFetch", epoch=OPEN, add=READS[name], max_records=0)
                consumer.call("ShareAcknowledge", epoch=CLOSE)
                consumer.epoch, consumer.held = OPEN, {}
        time.sleep(self.release_seconds)

    def reload(self, **offsets: int) -> None:
        """Ends all sessions and memberships, after which Kafka loads the partitions from what it has stored."""
        # Kafka may unload a partition before it has released the last session's records, so the keeper, which holds none, ends last.
        self.release_all()
        self.group.stop()
        if offsets:
            self.group.alter_offsets(**offsets)
            for partition in offsets:
                self.group.share_offsets(partition)
        keeper = self.group.consumer(KEEPER, "ab")
        for partition in READ:
            with self.group.unrecorded():
                # A negative limit loads the partition and acquires nothing.
                keeper.first_fetch(partition, max_records=-1)
            self.drain(partition)

    def offset(self, partition: str, share: float) -> int:
        return int(share * self.group.broker.end(self.group.topics["a"], int(partition[1:])))


class SharePair(GroupPair):
    def __init__(self, brokers: list[Broker]) -> None:
        super().__init__(brokers, {})

    def play(self, sequence: list[Step], grace: float = GRACE_SECONDS) -> tuple[int, list[Difference]]:
        """How many steps ran, and the differences at the last of them. It fills in the sequence's acknowledgements as it goes."""
        kafka, here = (Side(broker, f"share-{next(group_numbers)}", grace) for broker in self.brokers)
        try:
            if sequence[0].action != "configure":
                kafka.apply(DEFAULTS)
                if found := differences(kafka, here, DEFAULTS):
                    return 1, found
            for place, step in enumerate(sequence):
                if isinstance(step.options.get("acks"), int):
                    consumer = kafka.group.consumers.get(str(step.member))
                    step = sequence[place] = with_acknowledgements(step, consumer.held if consumer else {})
                if kafka.acknowledges_aborted(step):
                    return place + 1, []
                kafka.apply(step)
                if any(response.get("error_code") == UNKNOWN_SERVER_ERROR for response in kafka.responses.values()):
                    # Kafka fails an acknowledgement that begins before the start and ends beyond it while no record is in flight.
                    # The request's other partitions go on in the background, so nothing after it can be compared.
                    return place + 1, []
                if found := differences(kafka, here, step):
                    return place + 1, [] if any(map(exceeds_throttle, found)) else found
            return len(sequence), []
        finally:
            kafka.end()
            with contextlib.suppress(*FAILURES):
                here.end()


def exceeds_throttle(difference: Difference) -> bool:
    """Kafka drops its limit on often delivered records if it has already taken as many others of the batch. Millrace keeps it."""
    _, _, field, expected, found = difference
    if not (field.endswith(".acquired") and found and str(expected).startswith(f"{found}, ")):
        return False
    last, following = found.split(", ")[-1], expected.removeprefix(f"{found}, ").split(", ")[0]
    return int(following.split("x")[1]) > max(int(last.split("x")[1]), 2)


def differences(kafka: Side, here: Side, step: Step) -> list[Difference]:
    """Applies to Millrace the step that Kafka has just had."""
    try:
        here.apply(step)
    except FAILURES as failure:
        return [Difference(SCENARIO, f"step {step.action}", "failure", None, repr(failure))]
    return [one for title, expected in kafka.responses.items() for one in unexpected(SCENARIO, title, expected, here.responses.get(title))]
