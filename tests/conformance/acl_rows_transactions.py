"""The rows of the ACL matrix for transactions."""

from acl_probe import Probe, row
from cluster import wait_until
from secure_client import Message, records
from transaction_client import TRANSACTIONAL

IDS = "own-id", "other-id"


def producer(probe: Probe, transactional_id: str) -> Message:
    """Has the super user initialize the id. Returns the fields that name the producer."""
    found: Message = {}

    def initialize() -> bool:
        found.update(probe.admin.call("InitProducerId", 4, transactional_id=transactional_id, transaction_timeout_ms=600_000))
        return bool(found["error_code"] == 0)

    wait_until(initialize, "a transactional producer")
    return {"transactional_id": transactional_id, "producer_id": found["producer_id"], "producer_epoch": found["producer_epoch"]}


def old_fields(fields: Message) -> Message:
    return {f"v3_and_below_{name}": value for name, value in fields.items()}


def open_transaction(probe: Probe, name: str) -> Message:
    """A new producer whose transaction has both topics."""
    identity = producer(probe, probe.fresh(name))
    topics = [{"name": topic.name, "partitions": [0]} for topic in (probe.own, probe.other)]
    probe.admin.call("AddPartitionsToTxn", 3, **old_fields({**identity, "topics": topics}))
    return identity


def note_transaction(probe: Probe, case: str, identity: Message) -> None:
    state = probe.admin.call("DescribeTransactions", 0, transactional_ids=[identity["transactional_id"]])["transaction_states"][0]
    topics = sorted(it["topic"] for it in state["topics"] if it["topic"] != "__consumer_offsets")
    is_open = state["transaction_state"] == "Ongoing"
    probe.note(f"{case}, afterwards", {"open": is_open, "topics": topics if is_open else []})


@row("InitProducerId", "Write TransactionalId", versions=(0, 5))
def fence_producer(probe: Probe) -> None:
    for name in IDS:
        identity = producer(probe, probe.fresh(name))
        probe.ask(name, transactional_id=identity["transactional_id"], transaction_timeout_ms=60_000)


@row("AddPartitionsToTxn", "Write TransactionalId", "Write Topic", versions=(0, 3))
def add_partitions_to_txn(probe: Probe) -> None:
    for name in IDS:
        for case, topics in ("own topic", [probe.own]), ("four topics", probe.topics()):
            identity = producer(probe, probe.fresh(name))
            probe.ask(
                f"{name}, {case}", **old_fields({**identity, "topics": [{"name": topic.name, "partitions": [0]} for topic in topics]})
            )
            note_transaction(probe, f"{name}, {case}", identity)


@row("AddPartitionsToTxn", "ClusterAction Cluster", versions=(4, 5))
def add_partitions_as_broker(probe: Probe) -> None:
    identity = producer(probe, probe.fresh("other-id"))
    probe.ask(transactions=[{**identity, "topics": [{"name": probe.other.name, "partitions": [0]}]}])
    note_transaction(probe, "other-id", identity)


@row("Produce", "Write TransactionalId", "Write Topic", versions=(13,))
def produce_and_add_partitions(probe: Probe) -> None:
    def view(response: Message) -> None:
        for topic in response["responses"]:
            for partition in topic["partition_responses"]:
                partition["base_offset"] = min(partition["base_offset"], 0)

    for name in IDS:
        identity = producer(probe, probe.fresh(name))
        batch = records.batch(b"value", attributes=TRANSACTIONAL, producer_id=identity["producer_id"], producer_epoch=0, base_sequence=0)
        data = [{"topic_id": topic.id, "partition_data": [{"index": 0, "records": batch}]} for topic in (probe.own, probe.other)]
        probe.ask(name, view, transactional_id=identity["transactional_id"], acks=-1, timeout_ms=30_000, topic_data=data)
        note_transaction(probe, name, identity)


@row("AddOffsetsToTxn", "Write TransactionalId", "Read Group", versions=(0, 4))
def add_offsets_to_txn(probe: Probe) -> None:
    for name in IDS:
        for group in "own-group", "other-group":
            identity = producer(probe, probe.fresh(name))
            probe.ask(f"{name}, {group}", **identity, group_id=probe.name(group))
            note_transaction(probe, f"{name}, {group}", identity)


@row("TxnOffsetCommit", "Write TransactionalId", "Read Group", "Read Topic", versions=(0, 5, 6))
def txn_offset_commit(probe: Probe) -> None:
    topics = [{"name": it.name, "topic_id": it.id, "partitions": [{"partition_index": 0, "committed_offset": 5}]} for it in probe.topics()]
    wanted = [{"name": topic.name, "partition_indexes": [0]} for topic in (probe.own, probe.other)]
    for name, group_name in ("own-id", "own-group"), ("own-id", "other-group"), ("other-id", "own-group"):
        identity, group = producer(probe, probe.fresh(name)), probe.fresh(group_name)
        probe.admin.call("AddOffsetsToTxn", 3, **identity, group_id=group)
        probe.ask(f"{name}, {group}", **identity, group_id=group, topics=topics)
        fetched = probe.admin.call("OffsetFetch", 7, group_id=group, topics=wanted, require_stable=True)["topics"]
        probe.note(
            f"{name}, {group}, staged afterwards", sorted(topic["name"] for topic in fetched if topic["partitions"][0]["error_code"])
        )


@row("EndTxn", "Write TransactionalId", versions=(0, 5))
def end_txn(probe: Probe) -> None:
    for name in IDS:
        identity = open_transaction(probe, name)
        probe.ask(name, **identity, committed=True)
        note_transaction(probe, name, identity)


@row("WriteTxnMarkers", "Alter Cluster", "ClusterAction Cluster")
def write_txn_markers(probe: Probe) -> None:
    """Either permission is enough."""
    topics = [{"name": topic.name, "partition_indexes": [7]} for topic in probe.topics()]
    probe.ask(markers=[{"producer_id": 1, "producer_epoch": 0, "transaction_result": False, "topics": topics}])


@row("DescribeTransactions", "Describe TransactionalId", "Describe Topic")
def describe_transactions(probe: Probe) -> None:
    known = [open_transaction(probe, name)["transactional_id"] for name in IDS]
    probe.ask(transactional_ids=[*known, probe.name("own-missing"), probe.name("other-missing")])


@row("ListTransactions", "Describe TransactionalId")
def list_transactions(probe: Probe) -> None:
    probe.ask(producer_id_filters=[producer(probe, probe.fresh(name))["producer_id"] for name in IDS])
