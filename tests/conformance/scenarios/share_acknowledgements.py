"""Acknowledgements in share groups (KIP-932), valid and invalid. `share_consumer.py` explains the notation."""

from share_client import ShareGroup, share_scenario
from share_consumer import NO_FETCH, ShareConsumer


def holder(group: ShareGroup, *sizes: int) -> ShareConsumer:
    """A member that has acquired batches of these sizes."""
    group.start()
    group.produce("a0", *sizes)
    consumer = group.consumer("p")
    consumer.fetch("a0")
    return consumer


@share_scenario
def each_type(group: ShareGroup) -> None:
    group.start()
    p = group.consumer("p")
    for version, first in (1, 0), (2, 10):
        group.produce("a0", 2, 2, 2, 4)
        p.fetch("a0", version=version)
        for offset, kind in (0, "accept"), (2, "reject"), (4, "gap"):
            p.acknowledge(f"a0 {first + offset}-{first + offset + 1} {kind}", version=version)
            group.lag()
        p.acknowledge(f"a0 {first + 6}-{first + 9} accept,release,gap,reject", version=version)
        group.lag()
        p.fetch(version=version)
        p.acknowledge(f"a0 {first + 7} accept", version=version)
        group.lag()


@share_scenario
def within_a_fetch(group: ShareGroup) -> None:
    """Kafka fetches while it stores the acknowledgements, so the fetch that carries a release asks for no records."""
    p = holder(group, 2, 2, 2)
    for version, offset in (1, 0), (2, 1):
        group.produce("a0", 1)
        p.fetch(acks=f"a0 {offset} accept", version=version)
    p.fetch(acks="a0 2-3 reject,gap")
    group.produce("a0", 1)
    p.fetch(acks="a0 20 accept")
    p.fetch(acks="a0 5-4 accept")
    p.fetch(acks="a0 4-5 release", max_records=0)
    p.fetch()
    group.lag()


@share_scenario
def invalid_batches(group: ShareGroup) -> None:
    """None of them has an effect, so the last acknowledgement succeeds."""
    p = holder(group, 4, 4)
    for acks in (
        "a0 3-2 accept",
        "a0 0-3 nothing",
        "a0 0-3 accept,accept",
        "a0 0 accept,accept",
        "a0 0-1 5",
        "a0 0-1 -1",
        "a0 0-1 accept,5",
        "a0 4-5 accept; a0 0-1 accept",
        "a0 0-3 accept; a0 2-5 accept",
        "a0 0-1 accept; a0 1-2 accept",
        "a0 0 accept; a0 0 accept",
        "a0 0-1 accept; a0 3-2 accept",
        "a0 8 accept",
        "a0 6-8 accept",
        "a0 0-1 accept; a0 100-200 accept",
    ):
        p.acknowledge(acks)
    p.acknowledge("a0 0-7 release")
    p.fetch()


@share_scenario
def without_the_lock(group: ShareGroup) -> None:
    """One offset without the lock fails all acknowledgements for its partition."""
    p = holder(group, 4, 4)
    q = group.consumer("q")
    group.produce("a0", 2)
    q.fetch("a0")
    q.acknowledge("a0 0-3 accept")
    q.acknowledge("a0 1 release")
    p.acknowledge("a0 4-9 accept")
    p.acknowledge("a0 2 accept; a0 5 release; a0 6 reject")
    for acks in "a0 2 accept", "a0 2 release", "a0 5 accept", "a0 6 accept", "a0 0-3 accept", "a0 0 accept; a0 5 accept":
        p.acknowledge(acks)
    group.lag()
    p.acknowledge("a0 0-1 accept; a0 3-4 accept")
    group.lag()
    q.fetch()


@share_scenario
def before_the_start(group: ShareGroup) -> None:
    group.produce("a0", 2)
    group.start()
    p = group.consumer("p")
    p.fetch("a0")
    p.acknowledge("a0 0 accept")
    p.acknowledge("a0 2 accept")
    group.produce("a0", 2, 4)
    p.fetch()
    p.acknowledge("a0 0-1 release")
    p.acknowledge("a0 0-3 accept")
    p.acknowledge("a0 2-3 release")
    p.acknowledge("a0 4 accept")
    p.acknowledge("a0 4 accept")
    p.acknowledge("a0 4-5 accept")
    p.acknowledge("a0 3-6 release,release,accept,release")
    group.lag()
    p.fetch()
    p.acknowledge("a0 6-7 accept")
    p.acknowledge("a0 6-7 accept")
    group.lag()


@share_scenario
def several_partitions(group: ShareGroup) -> None:
    group.start("a0 a1 b0")
    for partition in "a0", "a1", "b0":
        group.produce(partition, 2)
    p = group.consumer("p", "ab")
    p.fetch("a0 a1 b0")
    p.acknowledge("a0 0 accept; a1 1-0 accept; b0 5 accept")
    p.acknowledge(add="a0 a2")
    p.acknowledge("a0 1 release; a1 0-1 accept; b0 0 reject")
    for partition in "a0", "a1", "b0":
        group.lag(partition)
    p.fetch()


@share_scenario
def renewals(group: ShareGroup) -> None:
    p = holder(group, 4, 2)
    q = group.consumer("q")
    p.renew("a0 0-3 renew")
    p.renew("a0 0-3 accept,renew,renew,release")
    p.renew("a0 3 renew")
    p.renew("a0 4 accept")
    p.acknowledge("a0 1 renew")
    p.acknowledge("a0 1 renew", version=1)
    p.fetch(acks="a0 1 renew")
    q.fetch("a0")
    q.renew("a0 1 renew")
    group.produce("a0", 1)
    p.fetch(acks="a0 1 renew", is_renew_ack=True, **NO_FETCH)
    for field in NO_FETCH:
        p.fetch(acks="a0 1 renew", is_renew_ack=True, **NO_FETCH | {field: 1})
    p.acknowledge("a0 1-2 accept")
    p.fetch(epoch=0, add="a0")


@share_scenario
def renewals_disabled(group: ShareGroup) -> None:
    group.configure(share_renew_acknowledge_enable="false")
    p = holder(group, 2)
    p.renew("a0 0-1 accept,renew")
    p.fetch(acks="a0 1 renew", is_renew_ack=True, **NO_FETCH)
    p.renew("a0 0 accept")
    group.lag()
