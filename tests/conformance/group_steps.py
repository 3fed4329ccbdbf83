"""Random sequences of group requests, valid and invalid. A sequence follows from its seed alone.

Kafka decides some things by the order of a hash table: the next leader of a classic group, ties between protocols, and which member the
uniform assignor prefers. The sequences leave no such choice:

- A classic group has at most two members, and they list their protocols in the same order.
- Members of the consumer protocol use the range assignor, unless no two of them share a topic.
- A mixed group has at most one classic member, because the two candidates have no protocol in common.
"""

import random
from collections.abc import Callable
from typing import Any, NamedTuple

SEQUENCE_STEPS = 24
EPOCHS = ["current"] * 8 + ["previous", "previous", "first", "future", 0, -1]
OWNED: list[Any] = ["assigned"] * 4 + ["before", None, None, {}]
SUBSCRIPTIONS = ["a", "a", "a", "ab", "b", "az", ""]
# The instance id of each static member. `s` and `t` are two processes of one instance, and so are `y` and `w`.
INSTANCES = {"s": "one", "t": "one", "y": "two", "w": "two"}


class Step(NamedTuple):
    """A method of `Group`, the member that sends the request, and the other arguments."""

    action: str
    member: str | None
    options: dict[str, Any]

    def __str__(self) -> str:
        arguments = [repr(self.member)] * (self.action not in ADMIN_ACTIONS) + [f"{key}={value!r}" for key, value in self.options.items()]
        return f"{self.action}({', '.join(arguments)})"


ADMIN_ACTIONS = ("describe", "delete", "delete_offsets")


def group_steps(seed: int) -> list[Step]:
    draw = random.Random(f"groups {seed}")
    kind: Callable[[random.Random], list[Step]] = draw.choice([classic, classic, shared_topics, shared_topics, own_topics, mixed, mixed])
    sequence: list[Step] = []
    while len(sequence) < SEQUENCE_STEPS:
        sequence += admin(draw) if draw.random() < 0.12 else kind(draw)
    return [*sequence, Step("describe", None, {}), Step("offsets", None, {})]


def classic(draw: random.Random) -> list[Step]:
    protocols = draw.choice([("range",)] * 4 + [("range", "sticky"), ("range", "sticky"), ("sticky",)])
    return classic_member(draw, draw.choice("xxxyyw"), protocols)


def shared_topics(draw: random.Random) -> list[Step]:
    return consumer(draw, draw.choice("ppqqsst"), SUBSCRIPTIONS, ["range"])


def own_topics(draw: random.Random) -> list[Step]:
    name, topic = draw.choice([("p", "a"), ("s", "b"), ("t", "b")])
    return consumer(draw, name, [topic, topic, topic + "z", ""], [None, "range", "uniform"])


def mixed(draw: random.Random) -> list[Step]:
    name = draw.choice("xxxyppps")
    if name in "ps":
        return consumer(draw, name, SUBSCRIPTIONS, ["range"])
    return classic_member(draw, name, ("range",) if name == "x" else ("sticky",))


def consumer(draw: random.Random, name: str, subscriptions: list[str], assignors: list[str | None]) -> list[Step]:
    topics, assignor = draw.choice(subscriptions), draw.choice(assignors)
    join = {"topics": topics, "instance": INSTANCES.get(name), "server_assignor": assignor}
    beat = {"epoch": draw.choice(EPOCHS[:-2]), "owned": draw.choice(OWNED)}
    invalid: Any = draw.choice(
        [
            {"server_assignor": "unknown"},
            {"subscribed_topic_regex": "("},
            {"rebalance_timeout_ms": -1},
            {"topics": None},
            {"owned": None},
            {"owned": {"a": [0]}},
            {"rack_id": ""},
            {"instance_id": ""},
            {"member_id": ""},
        ]
    )
    choices = [
        (6, Step("subscribe", name, join)),
        (1, Step("subscribe", name, {**join, **invalid})),
        (5, Step("beat", name, {"owned": "assigned"})),
        (4, Step("beat", name, beat)),
        (2, Step("beat", name, {**beat, "topics": topics})),
        (1, Step("beat", name, {**beat, "server_assignor": assignor})),
        (1, Step("beat", name, {**beat, "topics": topics, "rebalance_timeout_ms": 100_000})),
        (2, Step("beat", name, {"epoch": draw.choice([-1, -1, -2, -2, -2, -3])})),
        (4, offsets(draw, name)),
    ]
    return [weighted(draw, choices)]


def classic_member(draw: random.Random, name: str, protocols: tuple[str, ...]) -> list[Step]:
    instance = INSTANCES.get(name)
    join = {"topics": draw.choice(SUBSCRIPTIONS), "protocols": protocols, "instance": instance, "version": draw.choice([5, 7, 9, 9])}
    join["owned"] = draw.choice([None, None, "assigned"])
    sync = {"protocol_name": protocols[0], "version": draw.choice([3, 5, 5])}
    if draw.random() < 0.25:
        # A whole rebalance. The first JoinGroup of a new dynamic member only fetches its id.
        return [Step("join", name, join), Step("join", name, join), Step("sync", name, sync)]
    invalid: Any = draw.choice([{"protocol_type": ""}, {"protocols": ()}, {"session_timeout_ms": 1}])
    choices = [
        (5, Step("join", name, join)),
        (1, Step("join", name, {**join, **invalid})),
        (2 if instance else 0, Step("join", name, {**join, "anonymous": True})),
        (4, Step("sync", name, {**sync, "epoch": draw.choice(EPOCHS), "user_data": draw.choice([None, None, None, b"", b"tasks"])})),
        (1, Step("sync", name, {**sync, **draw.choice([{"protocol_name": "other"}, {"protocol_type": "connect"}])})),
        (4, Step("heartbeat", name, {"epoch": draw.choice(EPOCHS)})),
        (2, Step("leave", name, {"by_instance": draw.random() < 0.3})),
        (4, offsets(draw, name)),
    ]
    return [weighted(draw, choices)]


def offsets(draw: random.Random, name: str | None) -> Step:
    epoch = draw.choice(EPOCHS) if name else "current"
    if draw.random() < 0.25:
        return Step("offsets", name, {"epoch": epoch})
    topic, partition = draw.choice([("a", 0), ("a", 0), ("a", 1), ("a", 2), ("b", 0), ("b", 1)])
    return Step("commit", name, {"epoch": epoch, "topic": topic, "partition": partition, "version": draw.choice([8, 9, 9, 9, 10])})


def admin(draw: random.Random) -> list[Step]:
    choices = [
        (4, Step("describe", None, {})),
        (1, Step("delete", None, {})),
        (2, Step("delete_offsets", None, {"topic": draw.choice("ab")})),
        (2, offsets(draw, None)),
    ]
    return [weighted(draw, choices)]


def weighted(draw: random.Random, choices: list[tuple[int, Step]]) -> Step:
    return draw.choices([step for _, step in choices], [weight for weight, _ in choices])[0]
