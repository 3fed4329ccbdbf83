"""Three requests leave a group of Kafka 4.4 in a faulty state that Millrace does not copy.

A random sequence sends such a request and compares the responses like any other. Then both brokers get requests that end the fault, so that
the rest of the sequence can be compared too. `scenarios/faults_of_kafka.py` records each fault.
"""

from collections import Counter
from typing import Any

from group_client import TIMEOUT_MS, Group
from group_steps import Step

LEAVE_EPOCH = -1


class KafkaFaults:
    """Follows one sequence."""

    def __init__(self, kafka: Group, millrace: Group) -> None:
        self.kafka, self.groups = kafka, (kafka, millrace)
        # The state and size of a consumer-protocol group before a step that joins it.
        self.state, self.size = "", 0
        # The assignor that each member or instance has asked for.
        self.votes: dict[str, str] = {}

    def before(self, step: Step) -> None:
        self.state, self.size = self.describe() if step.action in ("join", "subscribe") else ("", 0)

    def mark(self, step: Step, responses: dict[str, Any]) -> str:
        """Takes Kafka's responses to a step. Returns a suffix for their titles, which a rule in `wanted.txt` can name."""
        accepted = [response for title, response in responses.items() if "ConsumerGroupHeartbeat" in title and not response["error_code"]]
        if accepted and step.member:
            voter = self.kafka.member(step.member).instance or step.member
            if accepted[0]["member_epoch"] == LEAVE_EPOCH:
                self.votes.pop(voter, None)
            elif assignor := step.options.get("server_assignor"):
                self.votes[voter] = assignor
        return " (assignors tied)" if self.is_tied() else ""

    def repair(self, step: Step) -> None:
        if step.member is None:
            return
        member = self.kafka.member(step.member)
        if self.is_tied():
            # Kafka raises the group epoch at every heartbeat until the tie ends.
            del self.votes[member.instance or step.member]
            for group in self.groups:
                group.beat(step.member, LEAVE_EPOCH)
        elif self.state == "Empty" and step.action == "join" and self.describe(self.groups[1])[0] and sends_stale_id(step, member.id):
            # Kafka has forgotten the group and hides its offsets. Any JoinGroup without a member id creates the group again.
            for group in self.groups:
                group.exchange("JoinGroup", 9, group_id=group.name, session_timeout_ms=TIMEOUT_MS)
        elif self.state == "Assigning" and step.options["topics"] == "" and self.describe()[1] > self.size:
            # Kafka has assigned as if the new member had the subscription of the others. The next change of members corrects that.
            for group in self.groups:
                visitor = {"group_id": group.name, "member_id": "visitor"}
                joining = {"rebalance_timeout_ms": TIMEOUT_MS, "subscribed_topic_names": [group.topic("z")], "topic_partitions": []}
                group.exchange("ConsumerGroupHeartbeat", 1, **visitor, **joining, member_epoch=0)
                group.exchange("ConsumerGroupHeartbeat", 1, **visitor, member_epoch=LEAVE_EPOCH)

    def is_tied(self) -> bool:
        counts = Counter(self.votes.values())
        return counts["range"] == counts["uniform"] > 0

    def describe(self, group: Group | None = None) -> tuple[str, int]:
        """The state is empty unless the group is of the consumer protocol."""
        group = group or self.kafka
        described = group.exchange("ConsumerGroupDescribe", 1, group_ids=[group.name])["groups"][0]
        return described["group_state"], len(described["members"])


def sends_stale_id(step: Step, member_id: str) -> bool:
    return bool(member_id) and not step.options.get("anonymous")
