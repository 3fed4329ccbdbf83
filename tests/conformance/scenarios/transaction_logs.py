"""What partitions accept from transactional producers, and what consumers read."""

import protocol
import records
from broker import EARLIEST
from transaction_client import CONTROL, OLDEST, READ_COMMITTED, READ_UNCOMMITTED, TRANSACTIONAL, V1, V2, Session, scenario_in

MAX_TIMESTAMP = -3
START_MS = 1_700_000_000_000


@scenario_in(OLDEST, V1, V2)
def verification(session: Session) -> None:
    """Row 4: V1 refuses a batch for a partition that was not added, and V2 adds the partition."""
    producer = session.producer()
    producer.produce("while idle")
    producer.add()
    producer.produce("one partition of two was added", (0, 1))
    producer.produce("an unknown partition beside a known one", (0, 7))
    producer.describe()
    late = producer.but()
    producer.abort()
    late.but().produce("after the abort")
    late.but().produce("after the abort, to a new partition", (2,))
    producer.send("the next transaction", (1,))
    late.but().produce("during the next transaction")
    producer.commit()
    session.fetch()


@scenario_in(V1, V2)
def sequences_and_markers(session: Session) -> None:
    """V1 continues its sequence after a marker. V2 has a new epoch and starts at 0."""
    producer = session.producer()
    producer.send()
    producer.produce("the second batch")
    producer.produce("a duplicate", base_sequence=0)
    producer.produce("a gap", base_sequence=5)
    producer.commit()
    producer.send("a gap after the marker", base_sequence=7)
    producer.send("the next sequence")
    before = producer.but()
    producer.commit()
    before.produce("a duplicate after the marker", base_sequence=before.sequences[0] - 1)
    successor = session.producer()
    successor.send("a new epoch that does not start at 0", base_sequence=3)
    successor.send("a new epoch")
    successor.send("a first batch that does not start at 0", (1,), base_sequence=3)
    successor.add("no batch follows", (2,))
    successor.abort()
    successor.send("only a marker came before, and the batch does not start at 0", (2,), base_sequence=3)
    successor.abort()
    session.fetch()
    session.describe_producers()


@scenario_in(V1)
def overtaken_first_batch(session: Session) -> None:
    """A producer's second batch must not be appended while its first, which failed verification, may still be retried."""
    producer = session.producer()
    producer.produce("the first batch, too early")
    producer.send("the second batch", base_sequence=1)
    producer.produce("the first batch again")
    producer.abort()


@scenario_in(OLDEST, V1, V2)
def other_batches(session: Session) -> None:
    producer = session.producer()
    producer.send()
    producer.produce("not transactional, inside a transaction", attributes=0)
    producer.but(transactional_id=None).produce("not transactional and without a transactional id, inside a transaction", attributes=0)
    producer.but(transactional_id=None).produce("transactional, without a transactional id")
    producer.produce("without a sequence", base_sequence=-1)
    marker = records.record(bytes(6), key=b"\0\0\0\1")
    producer.produce("a commit marker", attributes=TRANSACTIONAL | CONTROL, records=marker, base_sequence=-1)
    producer.produce("a control batch that is not transactional", attributes=CONTROL, records=marker)
    producer.produce("a wrong checksum", crc=7)
    producer.produce("acks=1", acks=1)
    producer.commit()
    producer.produce("not transactional, after the transaction", attributes=0)
    session.fetch()
    producer.produce("without a producer id", producer_id=-1, producer_epoch=-1, base_sequence=-1)


@scenario_in(V1, V2)
def read_committed(session: Session) -> None:
    """Rows 7 and 11, as consumers see them."""

    def read(case: str) -> None:
        for isolation, name in (READ_COMMITTED, "committed"), (READ_UNCOMMITTED, "uncommitted"):
            session.fetch(f"{case}, read {name}", isolation=isolation)
            session.list_offsets(f"{case}, read {name}", isolation=isolation)

    producer = session.producer()
    session.broker.fill(session.topic, 1)
    producer.send()
    session.broker.fill(session.topic, 1)
    read("open")
    for offset in 1, 2, 3, 4:
        session.fetch(f"open, from {offset}", offset)
    producer.commit()
    read("committed")
    producer.send()
    producer.abort()
    read("aborted")


@scenario_in(V2)
def every_reader_version(session: Session) -> None:
    producer = session.producer()
    producer.send()
    producer.abort()
    producer.send()
    for version in protocol.versions("Fetch"):
        session.fetch(version=version)
    for version in protocol.versions("ListOffsets"):
        session.list_offsets(version=version)
    producer.abort()


@scenario_in(V1, V2)
def interleaved(session: Session) -> None:
    """The log is: a, b, c, abort b, a, b, abort a, commit c, abort b, a, commit a."""
    a, b, c = (session.producer(name) for name in "abc")
    for step in a.send, b.send, c.send, b.abort, a.send, b.send, a.abort, c.commit, b.abort, a.send, a.commit:
        step()
        end = session.broker.end(session.topic)
        session.list_offsets(f"the log ends at {end}")
        if end in (4, 7, 8):
            session.fetch(f"the log ends at {end}")
    for offset in range(12):
        session.fetch(f"from {offset}", offset)


@scenario_in(V2)
def aborts_beyond_the_response(session: Session) -> None:
    """A response names an aborted transaction whose marker it does not reach."""
    producer = session.producer()
    producer.send()
    producer.send()
    session.broker.fill(session.topic, 3)
    producer.abort()
    for offset in 0, 1, 3:
        session.fetch(f"one batch from {offset}", offset, size=1)


@scenario_in(V2)
def offsets_by_time(session: Session) -> None:
    producer = session.producer()
    session.broker.produce(session.topic, records.batch(b"plain", base_timestamp=START_MS))
    producer.send(base_timestamp=START_MS + 1000)
    session.broker.produce(session.topic, records.batch(b"plain", base_timestamp=START_MS + 2000))
    for state in "open", "committed":
        for timestamp in EARLIEST, MAX_TIMESTAMP, START_MS, START_MS + 1000, START_MS + 2000, START_MS + 3000:
            for isolation in READ_UNCOMMITTED, READ_COMMITTED:
                session.list_offsets(f"{state}, time {timestamp}, isolation {isolation}", timestamp, isolation)
        if state == "open":
            producer.commit()


@scenario_in(V2)
def waiting_fetch(session: Session) -> None:
    """The marker completes a Fetch that waits at the last stable offset."""
    producer = session.producer()
    producer.send()
    consumer = session.broker.another()
    correlation = consumer.connection.send("Fetch", 12, {**session.fetch_fields(0), "min_bytes": 1, "max_wait_ms": 60_000})
    session.broker.settle()
    producer.abort()
    session.note("Fetch", 12, "", consumer.connection.answer("Fetch", 12, correlation))
    consumer.close()


@scenario_in(V2)
def deleted_records(session: Session) -> None:
    """The log start moves into an open transaction."""
    producer = session.producer()
    for _ in range(3):
        producer.send()
    session.ask("DeleteRecords", 2, topics=[{"name": session.topic, "partitions": [{"partition_index": 0, "offset": 2}]}], timeout_ms=5000)
    session.list_offsets("open")
    session.fetch("open", 2)
    session.describe_producers("open")
    producer.abort()
    session.fetch("aborted", 2)
