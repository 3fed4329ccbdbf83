"""DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets (KIP-932, KIP-1226). Topic `z` does not exist."""

from share_client import ShareGroup, share_scenario


def consume(group: ShareGroup) -> None:
    """Leaves an empty group whose start in a0 is 2 of 6, with offset 4 finished."""
    group.create("ab")
    with group.unrecorded():
        group.load("a0")
    group.produce("a0", 6)
    with group.unrecorded():
        group.consumer("p").fetch("a0")
        group.consumer("p").acknowledge("a0 0-1 accept")
        group.consumer("p").acknowledge("a0 2-5 release,release,accept,release")
    group.stop()


@share_scenario
def lag(group: ShareGroup) -> None:
    """It leaves out a partition beyond the topic's last, because Kafka never responds to that."""
    group.share_offsets()
    group.share_offsets(None)
    group.produce("a0", 2)
    group.create("ab")
    group.load("a0")
    group.produce("a0", 5, 5)
    p = group.consumer("p")
    p.fetch("a0", max_records=5)
    for acks in "a0 3 accept", "a0 2 accept", "a0 4 release", "a0 5-6 reject,gap":
        p.acknowledge(acks)
        group.lag()
    group.produce("a0", 1)
    for version in 0, 1:
        for partitions in None, "a0 a1 b0", "", "a-1", "z0 a0":
            group.share_offsets(partitions, version)
    group.delete_records("a0", 10)
    group.share_offsets()


@share_scenario
def stored_start(group: ShareGroup) -> None:
    """Kafka stores no start offset before the first acknowledgement, and then the one from before the latest acknowledgement."""
    group.start()
    group.produce("a0", 4)
    p = group.consumer("p")
    p.fetch("a0")
    group.share_offsets()
    for acks in "a0 0-1 accept", "a0 2-3 accept":
        p.acknowledge(acks)
        group.share_offsets()


@share_scenario
def several_groups(group: ShareGroup) -> None:
    consume(group)
    topics = group.by_name({"a0": 0})
    for case, names in ("none", []), ("known and missing", [group.name, "share-missing"]), ("an empty id", [""]):
        groups = [{"group_id": name, "topics": topics} for name in names]
        group.note(f"admin DescribeShareGroupOffsets of {case}", group.exchange("DescribeShareGroupOffsets", 1, groups=groups))


@share_scenario
def reset(group: ShareGroup) -> None:
    """A reset forgets finished records and delivery counts."""
    consume(group)
    group.share_offsets(None)
    for offset in 1, 5, 6:
        group.alter_offsets(a0=offset)
        group.share_offsets()
        p = group.consumer("p")
        p.first_fetch("a0")
        group.alter_offsets(a0=0)
        p.close(f"a0 {offset}-5 accept" if offset <= 5 else "")
        group.stop()
        group.lag()


@share_scenario
def unusual_resets(group: ShareGroup) -> None:
    consume(group)
    group.alter_offsets()
    group.alter_offsets(a1=0, a3=0, z0=0)
    group.alter_offsets(z0=0)
    group.share_offsets(None)
    group.delete_records("a0", 3)
    for offset in 100, 1, -1, -2:
        group.alter_offsets(a0=offset)
        group.share_offsets()
    group.alter_offsets(a0=1)
    group.consumer("p").await_records(add="a0")
    group.note("admin AlterShareGroupOffsets of an empty id", group.exchange("AlterShareGroupOffsets", 0, group_id=""))


@share_scenario
def reset_creates_the_group(group: ShareGroup) -> None:
    group.produce("a0", 4)
    group.alter_offsets(a0=1)
    group.share_describe()
    group.share_offsets(None)
    group.share_join("p")
    group.share_offsets(None)
    group.consumer("p").first_fetch("a0")
    nothing = group.sibling("nothing")
    nothing.alter_offsets(z0=0)
    nothing.share_describe()


@share_scenario
def deletion(group: ShareGroup) -> None:
    group.delete_share_offsets("a")
    consume(group)
    group.share_beat("p", 0, "b")
    group.delete_share_offsets("a")
    group.share_beat("p", -1)
    for topics in "", "z", "az", "a":
        group.delete_share_offsets(topics)
        group.share_offsets(None)
    group.share_offsets()
    group.note("admin DeleteShareGroupOffsets of an empty id", group.exchange("DeleteShareGroupOffsets", 0, group_id=""))
    group.create(share_auto_offset_reset="earliest")
    group.consumer("p").first_fetch("a0")


@share_scenario
def deleted_group(group: ShareGroup) -> None:
    """A new group with the same id has none of the state."""
    consume(group)
    group.delete()
    group.share_offsets(None)
    group.share_offsets()
    group.create(share_auto_offset_reset="earliest")
    group.consumer("p").first_fetch("a0")


@share_scenario
def recreated_topic(group: ShareGroup) -> None:
    consume(group)
    group.add_topic("a", group.broker.topic("a", 3))
    group.produce("a0", 1)
    group.share_offsets()
    group.create(share_auto_offset_reset="earliest")
    group.consumer("p").first_fetch("a0")
