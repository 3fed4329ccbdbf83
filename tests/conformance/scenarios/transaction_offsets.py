"""Consumer offsets that are committed in transactions. `transaction_client.py` has the table whose rows the scenarios name."""

from group_client import Group
from scenarios.offsets_of_groups import NOWHERE
from transaction_client import OLDEST, V1, V2, Producer, Session, scenario_in

# The newest version of TxnOffsetCommit with topic names, and the first that adds the group implicitly.
BY_NAME = V2._replace(commit_offsets=5)


@scenario_in(OLDEST, V1, V2)
def staged_offsets(session: Session) -> None:
    """Rows 5, 6, 7 and 11."""
    producer = session.producer()
    for name, end, offset in ("committed", producer.commit, 5), ("aborted", producer.abort, 8):
        producer.send_offsets("", {0: offset - 1})
        producer.commit_offsets("again", {}, topics=session.offsets({0: offset}, committed_metadata=name, committed_leader_epoch=0))
        producer.describe(f"to be {name}")
        session.fetch_offsets(f"to be {name}, stable")
        session.fetch_offsets(f"to be {name}", stable=False)
        session.fetch_offsets(f"to be {name}, stable, all topics", everything=True)
        end()
        session.fetch_offsets(name)


@scenario_in(V2)
def require_stable(session: Session) -> None:
    producer = session.producer()
    session.commit_plainly("", {0: 1, 1: 2})
    producer.send_offsets("", {0: 5, 2: 6})
    for version in 6, 7, 8, 9, 10:
        session.fetch_offsets(version=version)
        session.fetch_offsets("all topics", version=version, everything=True)
    producer.commit()
    session.fetch_offsets("committed", everything=True)


@scenario_in(OLDEST, V1, V2)
def offsets_without_adding(session: Session) -> None:
    """Row 6 while idle: only V2 begins a transaction."""
    producer = session.producer()
    producer.commit_offsets("while idle", {0: 5})
    producer.but(versions=session.versions._replace(commit_offsets=min(5, session.versions.commit_offsets))).commit_offsets("again", {0: 5})
    producer.describe()
    producer.send_offsets("", {1: 6})
    late = producer.but()
    producer.commit()
    late.commit_offsets("after the commit", {1: 7})
    session.fetch_offsets()


@scenario_in(V1)
def group_not_added(session: Session) -> None:
    """Row 6: whether an offset takes effect if the transaction is open, but AddOffsetsToTxn was not sent."""
    producer = session.producer()
    producer.send()
    session.call("TxnOffsetCommit", V1.commit_offsets, **producer.identity(), group_id=session.group, topics=session.offsets({0: 5}))
    producer.commit()
    session.fetch_offsets()


@scenario_in(V1, V2)
def order_of_commits(session: Session) -> None:
    """The offset that was written last wins, whenever its transaction ends."""
    first, second = session.producer("first"), session.producer("second")
    first.send_offsets("", {0: 5, 1: 5})
    session.commit_plainly("after the staged one", {0: 3})
    session.fetch_offsets("staged and committed")
    first.commit()
    session.fetch_offsets("a plain commit came later")
    first.send_offsets("first", {0: 10})
    second.send_offsets("second", {0: 20})
    second.commit("second")
    session.fetch_offsets("one of two is open")
    session.fetch_offsets("one of two is open, not stable", stable=False)
    first.commit("first")
    session.fetch_offsets("both are committed")


def commit_as_members(producer: Producer, member_id: str, epoch: int) -> None:
    for case, (sender, generation, instance) in {
        "the member": (member_id, epoch, None),
        "the member with its instance id": (member_id, epoch, "instance"),
        "a future generation": (member_id, epoch + 1, None),
        "generation 0": (member_id, 0, None),
        "the member without a generation": (member_id, -1, None),
        "an unknown member": ("nobody", epoch, None),
        "an unknown member without a generation": ("nobody", -1, None),
        "another member with the instance id": ("nobody", epoch, "instance"),
        "an unknown instance id": (member_id, epoch, "unknown"),
        "a generation without a member": ("", epoch, None),
        "no member": ("", -1, None),
    }.items():
        producer.commit_offsets(case, {0: 5}, member_id=sender, generation_id_or_member_epoch=generation, group_instance_id=instance)


def commit_in_group(session: Session, group: Group) -> None:
    producer, member = session.producer(), group.member("m")
    producer.add_offsets()
    for versions in (BY_NAME, V2) if session.versions.is_v2 else (V1._replace(commit_offsets=3),):
        commit_as_members(producer.but(versions=versions), member.id, member.epoch("current"))
    producer.but(versions=OLDEST).commit_offsets("a version without members", {1: 6})
    producer.commit()
    session.fetch_offsets()
    group.remove()


def unrecorded_group(session: Session) -> Group:
    return Group(session.broker, session.group, {"a": session.topic}, lambda *_: None)


@scenario_in(V1, V2)
def classic_member(session: Session) -> None:
    """Row 6 (KIP-447)."""
    group = unrecorded_group(session)
    group.join("m", instance="instance")
    group.sync("m")
    commit_in_group(session, group)


@scenario_in(V1, V2)
def classic_member_before_sync(session: Session) -> None:
    """Row 6: unlike OffsetCommit, it is accepted while the group waits for its assignment."""
    group = unrecorded_group(session)
    group.join("m", instance="instance")
    producer, member = session.producer(), group.member("m")
    producer.send_offsets("", {0: 5}, member_id=member.id, generation_id_or_member_epoch=member.epoch("current"))
    producer.abort()
    group.remove()


@scenario_in(V1, V2)
def consumer_member(session: Session) -> None:
    """Row 6 in a group of the consumer protocol."""
    group = unrecorded_group(session)
    group.subscribe("m", instance="instance")
    group.acknowledge("m")
    commit_in_group(session, group)


@scenario_in(V1, V2)
def invalid_offsets(session: Session) -> None:
    producer = session.producer()
    producer.add_offsets()
    member = {"member_id": "nobody", "generation_id_or_member_epoch": 1}
    producer.commit_offsets("a member of an unknown group", {0: 1}, **member)
    producer.commit_offsets("an unknown partition beside a known one", {0: 1, 7: 1})
    missing = {"name": f"{session.topic}-missing", "topic_id": NOWHERE, "partitions": [{"partition_index": 0, "committed_offset": 1}]}
    producer.commit_offsets("an unknown topic", {}, topics=[missing])
    producer.commit_offsets("no topics", {}, topics=[])
    producer.commit_offsets("no partitions", {})
    for size in 4096, 4097:
        producer.commit_offsets(f"{size} bytes of metadata", {}, topics=session.offsets({1: size}, committed_metadata="x" * size))
    producer.commit_offsets("a negative offset and null metadata", {}, topics=session.offsets({2: -5}, committed_metadata=None))
    producer.commit_offsets("a member of a group without members", {0: 2}, **member)
    producer.add_offsets("an empty group id", group_id="")
    producer.commit_offsets("an empty group id", {0: 1}, group_id="")
    producer.abort()


@scenario_in(V2)
def deleted_while_staged(session: Session) -> None:
    """Deleting an offset or a group also deletes what is staged for it."""
    producer = session.producer()
    session.commit_plainly("", {0: 1, 1: 1})
    producer.send_offsets("", {0: 5, 1: 5})
    session.ask("OffsetDelete", 0, group_id=session.group, topics=[{"name": session.topic, "partitions": [{"partition_index": 0}]}])
    session.fetch_offsets("after OffsetDelete")
    producer.commit()
    session.fetch_offsets("committed after OffsetDelete")
    producer.send_offsets("", {0: 8, 1: 8})
    session.ask("DeleteGroups", 2, groups_names=[session.group])
    session.fetch_offsets("after DeleteGroups")
    producer.commit()
    session.fetch_offsets("committed after DeleteGroups")
