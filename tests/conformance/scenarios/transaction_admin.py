"""The requests with which operators inspect and abort transactions (KIP-664)."""

from typing import Any

from transaction_client import V1, V2, Producer, Session, scenario_in


@scenario_in(V1, V2)
def producers_of_partitions(session: Session) -> None:
    first, second = session.producer("first"), session.producer("second")
    first.send()
    second.send(partitions=(0, 1))
    session.describe_producers("both are open")
    first.commit()
    session.describe_producers("one is committed")
    first.send()
    second.abort()
    session.describe_producers("one is open again and one is aborted")
    session.producer("first")
    session.describe_producers("fenced")


@scenario_in(V2)
def describe_transactions(session: Session) -> None:
    known = session.producer().transactional_id
    for case, ids in {
        "no ids": [],
        "an empty id": [""],
        "a known and an unknown id": [known, f"{known}-unknown"],
        "an id twice": [known] * 2,
    }.items():
        session.ask("DescribeTransactions", 0, case, transactional_ids=ids)


@scenario_in(V2)
def list_transactions(session: Session) -> None:
    prefix = session.broker.prefix

    def listed(version: int, case: str, **filters: Any) -> None:
        response = session.call("ListTransactions", version, **filters)
        response["transaction_states"] = [it for it in response["transaction_states"] if it["transactional_id"].startswith(prefix)]
        response["unknown_state_filters"].sort()
        session.note("ListTransactions", version, case, response)

    empty, ongoing, committed, aborted = (session.producer(name) for name in ("empty", "ongoing", "committed", "aborted"))
    for producer in ongoing, committed, aborted:
        producer.send()
    committed.commit()
    aborted.abort()
    session.broker.settle(0.05)
    for version in 0, 1, 2:
        listed(version, "all")
        listed(version, "two states", state_filters=["Ongoing", "CompleteAbort"])
        listed(version, "two producers", producer_id_filters=[empty.id, committed.id])
    for state in "Empty", "CompleteCommit", "PrepareCommit", "PrepareAbort", "PrepareEpochFence", "Dead", "ongoing", "":
        listed(2, f"the state {state!r}", state_filters=[state])
    listed(2, "a known and an unknown state", state_filters=["Ongoing", "Unknown", "Unknown"])
    listed(2, "an unknown producer", producer_id_filters=[-1])
    listed(2, "a state and a producer", state_filters=["Ongoing", "Empty"], producer_id_filters=[ongoing.id, aborted.id])
    for duration in -2, 0, 3_600_000:
        listed(1, f"longer than {duration} ms", duration_filter=duration)
    for pattern in ".*-(empty|ongoing)", "ongoing", ".*ed", "", "(":
        listed(2, f"the pattern {pattern!r}", transactional_id_pattern=pattern)
    ongoing.abort()


def write_marker(session: Session, version: int, case: str, producer: Producer, **fields: Any) -> None:
    """As `kafka-transactions abort` does, it sends the coordinator epoch that DescribeProducers shows, or 0 if there is none."""
    described = session.call("DescribeProducers", 0, topics=[{"name": session.topic, "partition_indexes": [0]}])
    epochs = [
        it["coordinator_epoch"] for it in described["topics"][0]["partitions"][0]["active_producers"] if it["producer_id"] == producer.id
    ]
    marker = {
        "producer_id": producer.id,
        "producer_epoch": producer.epoch,
        "coordinator_epoch": max([0, *epochs]),
        "transaction_result": False,
    }
    session.ask(
        "WriteTxnMarkers", version, case, markers=[{**marker, "topics": [{"name": session.topic, "partition_indexes": [0]}], **fields}]
    )


@scenario_in(V1, V2)
def abort_by_operator(session: Session) -> None:
    for version in 1, 2:
        session.producer(f"a{version}")
        producer = session.producer(f"a{version}")
        producer.send()
        write_marker(session, version, "an older epoch", producer.but(epoch=producer.epoch - 1))
        session.list_offsets("still open")
        write_marker(session, version, "", producer)
        session.fetch("aborted")
        session.describe_producers("aborted")
        producer.describe("the coordinator does not know")


@scenario_in(V2)
def invalid_markers(session: Session) -> None:
    producer = session.producer()
    for version in 1, 2:
        session.ask("WriteTxnMarkers", version, "no markers", markers=[])
        write_marker(session, version, "an unknown partition", producer, topics=[{"name": session.topic, "partition_indexes": [7]}])
        write_marker(
            session, version, "an unknown topic", producer, topics=[{"name": f"{session.topic}-missing", "partition_indexes": [0]}]
        )
    write_marker(session, 1, "no open transaction", producer)
    producer.send(partitions=(1,))
    write_marker(session, 1, "a commit", producer, transaction_result=True, topics=[{"name": session.topic, "partition_indexes": [1]}])
    producer.abort()
