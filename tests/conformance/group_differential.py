"""Sends one sequence of group requests to Kafka and to Millrace, each time in a new group, and compares the responses."""

import itertools
import time
from typing import Any

from broker import SECONDS_MAX, Broker
from group_client import Group
from group_steps import ADMIN_ACTIONS, Step
from kafka_faults import KafkaFaults
from known_differences import Difference, unexpected

SCENARIO = "random.groups"
# A JoinGroup or SyncGroup that neither broker has responded to after this time counts as blocked.
GRACE_SECONDS = 0.01
PATIENT_GRACE_SECONDS = 0.15
# How long the slower broker gets once the other one has responded.
RESPONSE_SECONDS_MAX = SECONDS_MAX / 5

group_numbers = itertools.count()


class GroupPair:
    def __init__(self, brokers: list[Broker], topics: dict[str, str]) -> None:
        self.brokers, self.topics = brokers, topics

    def play(self, sequence: list[Step], grace: float = GRACE_SECONDS) -> tuple[int, list[Difference]]:
        """How many steps ran, and the differences at the last of them."""
        name = f"{self.brokers[0].prefix}-group-{next(group_numbers)}"
        responses: list[dict[str, Any]] = [{}, {}]
        groups = [Group(broker, name, self.topics, own.__setitem__) for broker, own in zip(self.brokers, responses, strict=True)]
        faults = KafkaFaults(*groups)
        try:
            for count, step in enumerate(sequence, 1):
                if step.action in ("describe", "offsets"):
                    # These read what Kafka has stored, and it responds to a JoinGroup before it has stored a new group.
                    time.sleep(grace)
                faults.before(step)
                for group, own in zip(groups, responses, strict=True):
                    own.clear()
                    apply(group, step)
                collect(groups, grace)
                kafka, here = responses
                mark = faults.mark(step, kafka)
                if found := [one for title in kafka for one in unexpected(SCENARIO, title + mark, kafka[title], here.get(title))]:
                    return count, found
                faults.repair(step)
            return len(sequence), []
        finally:
            for group in groups:
                group.remove()

    def check(self, sequence: list[Step]) -> tuple[list[Step], list[Difference]]:
        """The steps up to the first difference, and that difference if it shows a second time.

        Two things cause a difference that does not repeat: a request that overtook a blocked one or a write, and the periodic removal of
        empty groups, which each broker runs at its own times.
        """
        count, found = self.play(sequence)
        if found:
            first = f"{found[0]}, after {sequence[count - 1]}"
            count, found = self.play(sequence, PATIENT_GRACE_SECONDS)
            if not found:
                print(f"not repeated, so not counted: {first}", flush=True)
        return sequence[:count], found

    def shrink(self, sequence: list[Step], found: list[Difference]) -> tuple[list[Step], list[Difference]]:
        """Drops each step that the difference does not need."""
        for place in reversed(range(len(sequence) - 1)):
            shorter = sequence[:place] + sequence[place + 1 :]
            count, again = self.play(shorter)
            if again and count == len(shorter) and signature(again) == signature(found):
                sequence, found = shorter, again
        return sequence, found


def signature(found: list[Difference]) -> str:
    """Equal for differences that probably have one cause."""
    first = found[0]
    field = first.field.rpartition("]")[2]
    return f"{first.request.split()[1]} {field}" + (f" {first.kafka} {first.here}" if field.endswith("error_code") else "")


def apply(group: Group, step: Step) -> None:
    action = getattr(group, step.action)
    if step.action in ADMIN_ACTIONS:
        action(**step.options)
    elif step.action not in ("join", "sync"):
        action(step.member, **step.options)
    elif step.member and not group.member(step.member).pending:
        action(step.member, wait=False, **step.options)


def collect(groups: list[Group], grace: float) -> None:
    """Receives the responses to blocked requests that the last step released."""
    deadline = time.monotonic() + grace
    while waiting := [name for name, member in groups[0].members.items() if member.pending]:
        ready = [name for name in waiting if any(group.has_response(name, 0.001) for group in groups)]
        for name, group in itertools.product(ready, groups):
            pending = group.members[name].pending
            if group.has_response(name, RESPONSE_SECONDS_MAX):
                group.receive(name)
            elif pending:
                group.record(pending[0], "no response")
                # The connection is of no use behind a request that is never answered.
                group.members[name].connection.close()
                group.members[name].pending = group.members[name].connection = None
        if not ready and time.monotonic() > deadline:
            return
