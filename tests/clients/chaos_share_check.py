"""Judges a run of chaos_share.py."""

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from share_group import DELIVERY_LIMIT, Delivery, Position


class DeadLetter(NamedTuple):
    # In the source topic.
    position: Position
    delivery_count: int


class History(NamedTuple):
    # The keys of the records that the producer had acknowledged. Each key is used once.
    produced: list[str]
    # The source topic's keys, as an ordinary consumer reads them.
    log: dict[Position, str]
    deliveries: list[Delivery]
    dead_letters: list[DeadLetter]


def unfinished(history: History) -> Iterator[str]:
    """The violations that further waiting could remove.

    The intent to accept counts as an acceptance, because the confirmation is lost when the consumer or the broker is killed."""
    accepted = {it.position for it in history.deliveries if it.action == "accept"}
    rejected = {it.position for it in history.deliveries if it.action == "reject" and it.confirmed_at is not None}
    dead = {it.position for it in history.dead_letters}
    positions = {key: position for position, key in history.log.items()}
    for key in history.produced:
        if key not in positions:
            yield f"record {key} was produced, but is not in the topic"
        elif positions[key] not in accepted and positions[key] not in dead and positions[key] not in rejected:
            yield f"record {key} at {positions[key]} is neither accepted nor a dead letter"
    for position in sorted(rejected - dead):
        yield f"the rejection of {position} was confirmed, but it has no dead letter"


def wrong_deliveries(history: History) -> Iterator[str]:
    acceptances = defaultdict(list)
    for delivery in history.deliveries:
        if delivery.action == "accept" and delivery.confirmed_at is not None:
            acceptances[delivery.position].append(delivery.confirmed_at)
    for delivery in history.deliveries:
        if history.log.get(delivery.position) != delivery.key:
            yield f"{delivery.position} was delivered with key {delivery.key}, but the topic has {history.log.get(delivery.position)}"
        if any(confirmed_at < delivery.fetched_after for confirmed_at in acceptances[delivery.position]):
            yield f"{delivery.position} was delivered after a confirmed acceptance"


def wrong_dead_letters(history: History) -> Iterator[str]:
    """A record may have several dead letters."""
    accepted = {it.position for it in history.deliveries if it.action == "accept" and it.confirmed_at is not None}
    rejected = {it.position for it in history.deliveries if it.action == "reject"}
    for position, delivery_count in history.dead_letters:
        if position in accepted:
            yield f"{position} is a dead letter despite a confirmed acceptance"
        elif position not in rejected and delivery_count < DELIVERY_LIMIT:
            yield f"{position} is a dead letter after {delivery_count} deliveries, but nobody rejected it"


def check(history: History) -> list[str]:
    return [*unfinished(history), *wrong_deliveries(history), *wrong_dead_letters(history)]
