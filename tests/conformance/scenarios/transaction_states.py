"""The transaction coordinator's state machine. `transaction_client.py` has the table whose rows the scenarios name."""

from transaction_client import OLDEST, READ_UNCOMMITTED, V1, V2, Producer, Session, scenario_in

SHORT_TIMEOUT_MS = 1500


def try_everything(producer: Producer, case: str) -> None:
    """Each request is sent by a copy, so that none depends on the response to another."""
    producer.but().add(case, (1,))
    producer.but().add_offsets(case)
    producer.but().produce(f"{case}, to a partition that was written")
    producer.but().produce(f"{case}, to a new partition", (2,))
    producer.but().commit_offsets(case, {0: 1})
    producer.but().commit(case)
    producer.but().abort(case)


@scenario_in(OLDEST, V1, V2)
def commit_and_abort(session: Session) -> None:
    """Rows 1, 4, 7 and 11."""
    producer = session.producer()
    producer.describe("new")
    for name, end in ("committed", producer.commit), ("aborted", producer.abort):
        producer.send("while idle")
        producer.describe(f"to be {name}")
        producer.send("while open", (0, 1))
        producer.describe(f"to be {name}, with two partitions")
        end()
        producer.describe(name)
    session.fetch()
    session.fetch("the second partition", partition=1)
    session.producer().describe("after a new instance")
    session.producer().describe("after another one")


@scenario_in(V1, V2)
def back_to_back(session: Session) -> None:
    """Rows 4, 7 and 11: the next transaction begins before the markers of the last one are known to be written."""
    producer = session.producer()
    for number in range(6):
        producer.send(f"transaction {number}", (0, 1))
        producer.end(f"transaction {number}", number % 3 != 1, wait=False)
    session.producer()
    session.fetch()


@scenario_in(V1, V2)
def init_with_epoch(session: Session) -> None:
    """Rows 1, 2 and 10 (KIP-360)."""
    producer = session.producer()
    first = producer.but()
    producer.init("the current epoch")
    first.but().init("a retry")
    first.but().init("a retry with another timeout", timeout_ms=50_000)
    producer.describe("after the retries")
    producer.init("the current epoch again")
    first.but().init("two epochs behind")
    first.but(versions=session.versions._replace(init=3)).init("two epochs behind")
    producer.but(epoch=9).init("a future epoch")
    producer.but(id=producer.id + 1_000_000).init("another producer id")
    current = session.producer()
    current.but(epoch=current.epoch - 1).init("the epoch before that of a new instance")
    producer.but(transactional_id=f"{producer.transactional_id}-unknown").init("an unknown transactional id with a producer id")


@scenario_in(V1, V2)
def init_after_end(session: Session) -> None:
    """Rows 1 and 2, from a producer that has or has not seen the response to its EndTxn."""
    for name in "current", "previous":
        producer = session.producer(name)
        producer.send()
        before = producer.but()
        producer.commit()
        (producer if name == "current" else before).init(f"the {name} epoch")
        producer.describe()


@scenario_in(V1, V2)
def init_in_own_transaction(session: Session) -> None:
    """Rows 2 and 3: a producer raises its own epoch while its transaction is open."""
    producer = session.producer()
    producer.send()
    before = producer.but()
    producer.init("while open")
    producer.describe()
    before.init("a retry")
    session.fetch()


@scenario_in(OLDEST, V1, V2)
def fencing(session: Session) -> None:
    """Rows 3 and 10: a new instance aborts the open transaction of the old one."""
    zombie = session.producer()
    zombie.send()
    zombie.send_offsets("", {0: 5})
    successor = session.producer()
    successor.describe("after fencing")
    session.fetch("after fencing")
    session.fetch_offsets("after fencing")
    try_everything(zombie, "fenced")
    successor.send("the successor")
    try_everything(zombie, "fenced, while the successor's transaction is open")
    successor.commit("by the successor")
    if session.versions.init >= 3:
        zombie.init("fenced")
    session.fetch("at the end")


@scenario_in(V2)
def stale_init_while_open(session: Session) -> None:
    """Rows 2 and 10: InitProducerId with an old epoch arrives while a transaction is open."""
    zombie = session.producer()
    successor = session.producer()
    successor.send()
    zombie.init("fenced")
    successor.describe()


@scenario_in(OLDEST, V1, V2)
def wrong_producer(session: Session) -> None:
    """Row 10."""
    producer = session.producer()
    producer.send()
    try_everything(producer.but(epoch=7), "a future epoch")
    try_everything(producer.but(id=producer.id + 1_000_000), "another producer id")
    try_everything(
        producer.but(transactional_id=f"{producer.transactional_id}-unknown", id=producer.id + 1_000_000), "an unknown transactional id"
    )
    producer.describe()
    producer.commit()
    session.fetch()


@scenario_in(V1)
def fenced_error_by_version(session: Session) -> None:
    """Row 10: PRODUCER_FENCED replaces INVALID_PRODUCER_EPOCH from version 2 on."""
    zombie = session.producer()
    session.producer()
    for version in range(4):
        old = zombie.but(versions=V1._replace(add_partitions=version, add_offsets=version, end=version, commit_offsets=version))
        old.add()
        old.add_offsets()
        old.commit_offsets("", {0: 1})
        old.commit()
    zombie.but(versions=V2._replace(commit_offsets=5)).commit_offsets("", {0: 1})


@scenario_in(OLDEST, V1, V2)
def end_again(session: Session) -> None:
    """Row 8."""
    producer = session.producer()
    for commit, name in (True, "a commit"), (False, "an abort"):
        producer.send()
        before = producer.but()
        producer.end(name, commit)
        before.but().commit(f"after {name}")
        before.but().abort(f"after {name}")
        producer.describe(f"after {name}")
    session.fetch()


@scenario_in(OLDEST, V1, V2)
def end_while_idle(session: Session) -> None:
    """Row 9, and what V1 does in its place."""
    producer = session.producer()
    producer.commit("without any transaction")
    before = producer.but()
    producer.abort("without any transaction")
    producer.describe("after the empty abort")
    before.but().abort("again")
    before.but().commit("after the empty abort")
    for commit, name in (True, "a commit"), (False, "an abort"):
        producer.send()
        producer.end(name, commit)
        producer.commit(f"with the current epoch after {name}")
        producer.abort(f"with the current epoch after {name}")
        producer.describe(f"after {name}")
    session.fetch()


@scenario_in(V2)
def late_end(session: Session) -> None:
    """Rows 8 and 10: a delayed EndTxn does not end the next transaction (KAFKA-17754)."""
    producer = session.producer()
    producer.send()
    delayed = producer.but()
    producer.commit()
    producer.send("the next transaction")
    delayed.but().commit("delayed")
    delayed.but().abort("delayed")
    producer.describe()
    producer.abort()
    delayed.but().abort("two epochs behind")
    session.fetch()


@scenario_in(V2)
def end_by_replaced_instance(session: Session) -> None:
    """Row 10: an epoch that a new instance raised is not mistaken for one that EndTxn raised."""
    zombie = session.producer()
    zombie.send()
    zombie.commit()
    successor = session.producer()
    zombie.but().commit("one epoch behind")
    zombie.but().abort("one epoch behind")
    successor.describe()


@scenario_in(V1, V2)
def timeout(session: Session) -> None:
    """Row 3, and recovery by row 2. Each producer tries one way to go on."""
    names = "inits", "aborts", "continues", "replaced"
    inits, aborts, continues, replaced = producers = [session.producer(name, SHORT_TIMEOUT_MS) for name in names]
    idle = session.producer("idle", SHORT_TIMEOUT_MS)
    for producer, partition in zip(producers, (1, 1, 0, 1), strict=True):
        producer.send(producer.transactional_id.rpartition("-")[2], (partition,))
    continues.send_offsets("", {0: 5})
    for producer in producers:
        producer.await_timeout()
    continues.describe("timed out")
    idle.describe("idle for longer than the timeout")
    session.fetch("timed out")
    session.fetch_offsets("timed out")
    try_everything(continues, "timed out")
    before = inits.but()
    inits.init("timed out")
    before.init("timed out, a retry")
    inits.describe("recovered")
    inits.send("recovered")
    inits.commit("recovered")
    aborts.abort("timed out, as the first request")
    aborts.init("after the abort")
    session.producer("replaced")
    replaced.init("timed out and replaced")
    session.fetch("at the end", isolation=READ_UNCOMMITTED)


@scenario_in(V1, V2)
def add_without_writing(session: Session) -> None:
    """Rows 4, 5 and 11: a partition that was added gets a marker even if it got no batch."""
    producer = session.producer()
    producer.add()
    producer.add("again")
    producer.commit()
    session.fetch()
    session.describe_producers()
    producer.add_offsets("while idle")
    producer.describe("with only a group")
    producer.add_offsets("while open")
    producer.add_offsets("another group", group_id=f"{session.group}-other")
    producer.abort()
    producer.describe()


@scenario_in(V1)
def protocol_change(session: Session) -> None:
    """Rows 4 and 7: a running producer moves to V2 between two transactions, and an older client takes over later."""
    producer = session.producer()
    for versions in V1, V2, V2, V1:
        producer.versions = versions
        producer.send()
        producer.commit()
    session.fetch()


@scenario_in(OLDEST, V2)
def invalid_requests(session: Session) -> None:
    producer = session.producer()
    for timeout_ms in -1, 0, 900_001, 900_000:
        producer.but(id=-1, epoch=-1, transactional_id=f"{producer.transactional_id}-timeouts").init(f"timeout {timeout_ms}", timeout_ms)
    if session.versions.init >= 3:
        producer.but(id=-1).init("an epoch without a producer id")
        producer.but(epoch=-1).init("a producer id without an epoch")
    nameless = producer.but(transactional_id="")
    nameless.add("an empty transactional id")
    nameless.add_offsets("an empty transactional id")
    nameless.commit_offsets("an empty transactional id", {0: 1})
    nameless.end("an empty transactional id", True, wait=False)
    producer.add("an unknown partition", (0, 7))
    producer.add("a negative partition", (-1,))
    producer.add("an unknown topic", topics=[{"name": name, "partitions": [0]} for name in (session.topic, f"{session.topic}-missing")])
    producer.add("an invalid topic name", topics=[{"name": "a b", "partitions": [0]}])
    producer.describe("after the refusals")
    producer.add("a partition twice", (0, 0))
    producer.add("no topics", topics=[])
    producer.add("no partitions", ())
    producer.add_offsets("an empty group id", group_id="")
    producer.but(epoch=-1).commit("with a negative epoch")
    producer.but(id=-1).commit("with a negative producer id")
    producer.abort()


@scenario_in(V1)
def add_as_a_broker(session: Session) -> None:
    """Row 4 in the versions of AddPartitionsToTxn that Kafka's brokers send each other."""
    for version in 4, 5:
        first, second = session.producer(f"first-{version}"), session.producer(f"second-{version}")
        for case, verify_only, entries in (
            ("verify while idle", True, [(first, [0])]),
            ("add", False, [(first, [0]), (second, [1])]),
            ("verify", True, [(first, [0, 1]), (second, [1])]),
            ("verify with a future epoch", True, [(first.but(epoch=5), [0])]),
            ("add an unknown partition", False, [(first, [2, 7])]),
        ):
            transactions = [
                {**producer.identity(), "verify_only": verify_only, "topics": [{"name": session.topic, "partitions": partitions}]}
                for producer, partitions in entries
            ]
            session.ask("AddPartitionsToTxn", version, case, transactions=transactions)
        first.describe()
        first.abort()
        second.abort()


@scenario_in(V1, V2)
def deleted_topic(session: Session) -> None:
    """Row 11: a deleted topic needs no marker."""
    producer = session.producer()
    producer.send()
    session.broker.remove(session.topic)
    producer.commit()
    producer.describe()
    session.producer()
