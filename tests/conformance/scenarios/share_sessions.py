"""Share sessions (KIP-932). `share_consumer.py` explains the notation."""

from share_client import ShareGroup, share_scenario
from share_consumer import CLOSE, OPEN


@share_scenario
def session_epochs(group: ShareGroup) -> None:
    group.start()
    p = group.consumer("p")
    for version in 1, 2:
        for epoch in 1, CLOSE, -2:
            p.fetch("a0", epoch=epoch, version=version)
        for epoch in OPEN, 1, CLOSE, -2:
            p.acknowledge(epoch=epoch, version=version)
        p.fetch("a0", epoch=OPEN, version=version)
        p.fetch(version=version)
        p.acknowledge(version=version)
        for epoch in 2, 4, -2:
            p.fetch(epoch=epoch, version=version)
            p.acknowledge(epoch=epoch, version=version)
        p.acknowledge(epoch=OPEN, version=version)
        p.fetch(version=version)
        p.acknowledge(epoch=CLOSE, version=version)
        p.fetch(epoch=5, version=version)


@share_scenario
def reopening(group: ShareGroup) -> None:
    """Epoch 0 replaces the member's session."""
    group.start("a0 a1")
    group.produce("a0", 2, 2)
    p, q = group.consumer("p"), group.consumer("q")
    p.fetch("a0")
    p.fetch("a0", "a0 0-1 accept", epoch=OPEN)
    p.acknowledge("a0 0 accept")
    p.fetch("a1", epoch=OPEN)
    group.broker.settle()
    q.fetch("a0")
    p.acknowledge("a0 1 accept")
    group.produce("a0", 1)
    p.fetch()


@share_scenario
def closing(group: ShareGroup) -> None:
    """The last request's acknowledgements count, and the other records are released."""
    group.start()
    group.produce("a0", 4)
    p, q, r = (group.consumer(name) for name in "pqr")
    p.fetch("a0")
    p.close("a0 0 accept")
    q.await_records(add="a0")
    group.produce("a0", 1)
    q.fetch("a0", "a0 1 accept", epoch=CLOSE)
    group.broker.settle()
    r.fetch("a0")
    r.fetch(forget="a0", epoch=CLOSE)
    r.fetch(epoch=1)
    group.lag()


@share_scenario
def disconnection(group: ShareGroup) -> None:
    group.start()
    group.produce("a0", 3)
    p, q = group.consumer("p"), group.consumer("q")
    p.fetch("a0")
    p.acknowledge("a0 1 accept")
    p.disconnect()
    q.await_records(add="a0")
    p.acknowledge("a0 0 accept")
    p.fetch()
    p.fetch("a0", epoch=OPEN)


@share_scenario
def another_connection(group: ShareGroup) -> None:
    """A session is used from a second connection while its first stays open."""
    group.start()
    group.produce("a0", 2)
    p = group.consumer("p")
    p.fetch("a0")
    first, p.connection = p.connection, None
    try:
        p.acknowledge("a0 0 accept")
        p.fetch()
    finally:
        first.close()
    group.consumer("q").await_records(add="a0")
    p.fetch()


@share_scenario
def leaving(group: ShareGroup) -> None:
    """Sessions do not depend on membership."""
    group.start()
    group.produce("a0", 2)
    p, stranger = group.consumer("p"), group.consumer("stranger", None)
    p.fetch("a0")
    group.share_beat("p", -1)
    stranger.fetch("a0")
    p.acknowledge("a0 0-1 release")
    stranger.fetch()
    stranger.acknowledge("a0 0-1 accept")


@share_scenario
def added_and_forgotten(group: ShareGroup) -> None:
    group.start("a0 a1 b0")
    p, q = group.consumer("p", "ab"), group.consumer("q")
    p.fetch()
    p.fetch("a0")
    p.fetch()
    p.fetch("a1 b0")
    for partition in "a0", "a1", "b0":
        group.produce(partition, 2)
    p.fetch()
    p.fetch(forget="a1 a2 z0")
    for partition in "a0", "a1":
        group.produce(partition, 1)
    p.fetch()
    q.fetch("a1")
    p.acknowledge("a1 0 accept")
    p.fetch(acks="a0 0-2 accept", forget="a0")
    group.produce("a0", 1)
    p.fetch("a0", forget="a0")
    p.fetch("a0")
    p.fetch("b0", forget="b0", epoch=OPEN)


@share_scenario
def unknown_partitions(group: ShareGroup) -> None:
    group.start()
    for name, partition in ("p", "z0"), ("q", "a3"), ("r", "a-1"):
        consumer = group.consumer(name)
        group.produce("a0", 1)
        consumer.fetch(f"a0 {partition}")
        consumer.fetch()
        consumer.acknowledge(f"{partition} 0 accept")
        consumer.fetch(acks=f"{partition} 0 accept")
        consumer.fetch(forget=partition)


@share_scenario
def uninitialized_partitions(group: ShareGroup) -> None:
    """No member has subscribed to topic `b`, and the second group does not exist."""
    group.start()
    group.produce("b0", 1)
    for consumer in group.consumer("p"), group.sibling("missing").consumer("p", None):
        consumer.first_fetch("b0")
        consumer.acknowledge("b0 0 accept")
    group.consumer("p").acknowledge("a1 0 accept")


@share_scenario
def deleted_topic(group: ShareGroup) -> None:
    group.start("b0")
    group.produce("b0", 2)
    p = group.consumer("p", "b")
    p.fetch("b0")
    group.broker.remove(group.topics["b"])
    group.broker.settle()
    p.acknowledge("b0 0 accept")
    p.fetch()
    p.fetch("b0", epoch=OPEN)


@share_scenario
def invalid_identities(group: ShareGroup) -> None:
    group.start()
    p = group.consumer("p")
    for field, value in ("group_id", None), ("group_id", ""), ("member_id", None), ("member_id", ""), ("member_id", "m" * 37):
        for api, epoch in ("ShareFetch", OPEN), ("ShareAcknowledge", 1):
            p.note(api, p.call(api, epoch=epoch, **{field: value}), False, **{field: repr(value)})


@share_scenario
def waiting(group: ShareGroup) -> None:
    """A produce ends a fetch that would wait longer than the client does. After a release, Kafka lets the fetch wait to its end."""
    group.start()
    p, q = group.consumer("p"), group.consumer("q")
    p.fetch("a0", min_bytes=1, max_wait_ms=50)
    p.send("ShareFetch", min_bytes=1, max_wait_ms=25_000)
    group.broker.settle(0.1)
    group.produce("a0", 2)
    p.note("ShareFetch", p.receive(), after="a produce")
    q.send("ShareFetch", add="a0", min_bytes=1, max_wait_ms=1500)
    group.broker.settle(0.1)
    p.acknowledge("a0 0-1 release")
    q.note("ShareFetch", q.receive(), after="a release")
    group.produce("a0", 1)
    q.fetch(min_bytes=1 << 19, max_wait_ms=100)
