"""Random sequences of share group requests, valid and invalid. A sequence follows from its seed and from the records that Kafka delivers.

The sequences leave out what Kafka decides by timing or by the order of a table:

- Only `p` and `q` limit their fetches, and they read one partition. Kafka divides a limit among partitions in the session's order.
- Kafka fetches while it stores the same request's acknowledgements. Where those could free records, the fetch asks for none.
- `m` and `n` only send heartbeats, for a topic with one partition, so the assignor has no choice.

They also avoid the intended differences that would change all later responses:

- Kafka unloads a partition with the last session, and then forgets which records were delivered together. So the last session ends only
  for a reset, which covers both partitions.
- Kafka delivers the deleted part of a batch, and its first fetch of a deleted record is empty. So records are deleted in whole batches, and
  while no member holds any. After a deletion, Kafka's window is one record smaller, so there is none with a small window.
- Kafka lets two renewals in one request overlap, so renewals name only records that the member holds.
"""

import random
from typing import Any

from group_steps import EPOCHS, Step
from share_consumer import BATCH_OPTIMIZED, CLOSE, NO_FETCH, OPEN, RECORD_LIMIT

SEQUENCE_STEPS = 40
READS = {"p": "a0", "q": "a0", "r": "a0 a1"}
PARTITIONS = ["a0", "a0", "a0", "a1"]
TYPES = ["accept"] * 3 + ["release"] * 3 + ["reject", "gap"]
LOCK_LIMIT = "share_partition_max_record_locks"


def share_steps(seed: int) -> list[Step]:
    """A step whose `acks` is a number still needs `with_acknowledgements`."""
    draw = random.Random(f"shares {seed}")
    choices: dict[str, list[Any]] = {
        "share_delivery_count_limit": [2, 3, 10, None, None],
        LOCK_LIMIT: [100, None, None],
        "share_isolation_level": ["read_committed", None],
    }
    configs = {key: value for key, values in choices.items() if (value := draw.choice(values))}
    kinds = [produce] * 5 + [fetch] * 9 + [acknowledge] * 8 + [session, heartbeat, admin] + [transaction] * draw.choice([0, 4])
    sequence = [draw.choice(kinds)(draw, configs) for _ in range(SEQUENCE_STEPS)]
    return [Step("configure", None, configs), *sequence, Step("finish", None, {})]


def produce(draw: random.Random, configs: dict[str, Any]) -> Step:
    sizes = [1, 1, 2, 3, 5, 10] + [40, 70, 120] * (LOCK_LIMIT in configs)
    return Step("produce", None, {"partition": draw.choice(PARTITIONS), "sizes": draw.choices(sizes, k=draw.choice([1, 1, 2, 3]))})


def transaction(draw: random.Random, _: dict[str, Any]) -> Step:
    return Step("transaction", draw.choice("xxy"), {"action": draw.choice(["send", "send", "send", "commit", "abort"])})


def fetch(draw: random.Random, configs: dict[str, Any]) -> Step:
    name = draw.choice("ppqqr")
    options: dict[str, Any] = {"add": READS[name], "max_records": 10_000}
    if name != "r":
        options["max_records"] = draw.choice([1, 2, 3, 7, 50, 500])
        options["max_bytes"] = draw.choice([1, 300, *[1 << 20] * 6])
    options |= draw.choice([{"version": 1}, {"share_acquire_mode": BATCH_OPTIMIZED}, *[{"share_acquire_mode": RECORD_LIMIT}] * 2])
    if draw.random() < 0.2:
        may_fetch = LOCK_LIMIT not in configs and draw.random() < 0.7
        options |= {"acks": draw.getrandbits(32)} | ({"types": ["accept", "reject", "gap"]} if may_fetch else {"max_records": 0})
    return Step("fetch", name, options)


def acknowledge(draw: random.Random, _: dict[str, Any]) -> Step:
    name, options = draw.choice("ppqqr"), dict[str, Any](acks=draw.getrandbits(32))
    if draw.random() < 0.15:
        options |= {"types": [*TYPES, *["renew"] * 8], "is_renew_ack": draw.random() < 0.9}
        return Step("fetch", name, options | NO_FETCH) if draw.random() < 0.5 else Step("acknowledge", name, options)
    return Step("acknowledge", name, options | {"version": draw.choice([1, 2])})


def session(draw: random.Random, _: dict[str, Any]) -> Step:
    name = draw.choice("pqr")
    return draw.choice(
        [
            Step("acknowledge", name, {"epoch": CLOSE}),
            Step("acknowledge", name, {"epoch": CLOSE, "acks": draw.getrandbits(32)}),
            Step("fetch", name, {"epoch": CLOSE, "acks": draw.getrandbits(32)}),
            Step("disconnect", name, {}),
            Step("fetch", name, {"epoch": OPEN, "add": READS[name], "max_records": 10_000}),
            Step("fetch", name, {"forget": "a0", "max_records": 10_000}),
            Step(draw.choice(["fetch", "acknowledge"]), name, {"epoch": draw.choice([-2, 1000])}),
        ]
    )


def heartbeat(draw: random.Random, _: dict[str, Any]) -> Step:
    options = {"epoch": draw.choice([0] * 6 + EPOCHS), "topics": draw.choice(["b", "b", "bz", "z", "", None, None])}
    return Step("heartbeat", draw.choice("mn"), options)


def admin(draw: random.Random, configs: dict[str, Any]) -> Step:
    partition, share = draw.choice(PARTITIONS), draw.choice([0, 0.3, 0.5, 0.8, 1])
    action = draw.choice(["reset", "drain" if LOCK_LIMIT in configs else "delete_records", "drain", "drain"])
    options: dict[str, dict[str, Any]] = {
        "reset": {"share": share},
        "delete_records": {"partition": partition, "share": share},
        "drain": {"partition": partition},
    }
    return Step(action, None, options[action])


def with_acknowledgements(step: Step, held: dict[str, set[int]]) -> Step:
    """Replaces the step's seed with acknowledgements, most of them for records that the member holds."""
    options = dict(step.options)
    draw, types = random.Random(options["acks"]), options.pop("types", TYPES)
    batches = []
    for partition in READS[str(step.member)].split():
        spans = runs(sorted(held.get(partition, ())))
        chosen = [part_of(draw, *span) for span in spans if draw.random() < 0.8]
        if draw.random() < (0.15 if chosen else 0.3) and "renew" not in types:
            chosen.insert(draw.randint(0, len(chosen)), wrong_span(draw, spans))
        for first, last in chosen:
            count = last - first + 1 if 0 < last - first < 12 and draw.random() < 0.4 else 1
            listed = draw.choices(types, k=count) + ([draw.choice(["accept", "9"])] if draw.random() < 0.03 else [])
            batches.append(f"{partition} {first}-{last} {','.join(listed)}")
    return step._replace(options=options | {"acks": "; ".join(batches)})


def runs(offsets: list[int]) -> list[tuple[int, int]]:
    known = set(offsets)
    return list(zip((it for it in offsets if it - 1 not in known), (it for it in offsets if it + 1 not in known), strict=True))


def part_of(draw: random.Random, first: int, last: int) -> tuple[int, int]:
    low, high = sorted((draw.randint(first, last), draw.randint(first, last)))
    return draw.choice([(first, last), (first, last), (first, high), (low, last), (low, high)])


def wrong_span(draw: random.Random, spans: list[tuple[int, int]]) -> tuple[int, int]:
    first, last = draw.choice(spans or [(offset, offset) for offset in range(30)])
    anywhere = draw.randrange(last + 10)
    return draw.choice([(first, last + 1), (max(first - 1, 0), last), (last + 1, first), (anywhere, anywhere), (last, last), (900, 5000)])
