"""Membership of share groups (KIP-932). Topic `a` has three partitions, `b` has one, and `z` does not exist."""

from share_client import ShareGroup, share_scenario


@share_scenario
def one_member(group: ShareGroup) -> None:
    group.share_describe()
    group.share_join("p", rack_id="rack")
    group.share_beat("p")
    group.share_beat("p", topics="a")
    group.share_describe(include_authorized_operations=True)
    group.share_beat("p", rack_id="another")
    group.share_describe()
    group.share_beat("p", -1)
    group.share_describe()
    group.share_beat("p", 0, "a")
    group.share_describe()


@share_scenario
def subscriptions(group: ShareGroup) -> None:
    """The second member's partitions are initialized already, so each heartbeat has its effect at once."""
    group.share_join("p", "ab")
    group.share_beat("p", topics="b")
    group.share_beat("q", 0, "a")
    group.share_beat("p")
    group.share_describe()
    group.share_beat("q", topics="z")
    group.share_beat("q", topics="")
    group.share_beat("q", topics="aaz")
    group.share_describe()
    group.share_beat("p", -1)
    group.share_describe()
    group.share_beat("q", topics="ab")


@share_scenario
def shared_partitions(group: ShareGroup) -> None:
    """Members share a partition when there are more members than partitions."""
    group.share_join("p", "b")
    group.share_beat("q", 0, "b")
    group.share_beat("r", 0, "b")
    group.share_describe()
    group.share_beat("p")
    group.share_beat("q")
    group.share_describe()
    wide = group.sibling("wide")
    wide.share_join("p")
    for names in "qr", "stu":
        with wide.unrecorded():
            for name in names:
                wide.share_beat(name, 0, "a")
            for name in wide.members:
                wide.share_beat(name)
        wide.share_describe(counts=True)


@share_scenario
def changing_topics(group: ShareGroup) -> None:
    broker = group.broker
    group.topics["c"] = f"{broker.prefix}-c"
    group.aliases[group.topics["c"]] = "c"
    group.share_beat("p", 0, "c")
    group.share_describe()
    group.add_topic("c", broker.topic("c"))
    group.await_assignment("p", lambda assigned: "c" in assigned)
    broker.do("CreatePartitions", topics=[{"name": group.topics["c"], "count": 2, "assignments": None}], timeout_ms=10_000)
    group.await_assignment("p", lambda assigned: len(assigned["c"]) == 2)
    group.share_offsets(None)
    broker.remove(group.topics["c"])
    group.await_assignment("p", lambda assigned: not assigned)
    group.share_describe()


@share_scenario
def epochs(group: ShareGroup) -> None:
    group.share_beat("p", 1)
    group.share_beat("p", -1)
    group.share_join("p", "ab")
    group.share_beat("p", topics="a")
    group.share_beat("p", topics="b")
    for epoch in "previous", "first", "future", -2, -3:
        group.share_beat("p", epoch)
    group.share_beat("p")
    group.share_beat("p", 0, "b")
    group.share_beat("p", 0, "a")
    group.share_beat("q", 1)
    group.share_beat("q", -1)
    group.share_describe()
    group.share_beat("p", -1)
    group.share_beat("p", -1)
    group.share_beat("p", 1)


@share_scenario
def invalid_heartbeats(group: ShareGroup) -> None:
    group.share_beat("p", 0)
    group.share_beat("p", 0, "")
    for fields in {"group_id": ""}, {"group_id": " "}, {"member_id": ""}, {"member_id": " "}, {"member_id": "m" * 37}, {"rack_id": ""}:
        group.share_beat("p", 0, "z", **fields)
    group.share_describe()
    group.share_beat("p", 0, "z")
    group.share_beat("p", member_id="")
    group.share_beat("p", rack_id="")
    group.share_beat("p", -1, member_id="")
    for case, names in ("no groups", []), ("an empty id", [""]), ("a missing group twice", ["share-missing"] * 2):
        group.note(f"admin ShareGroupDescribe of {case}", group.exchange("ShareGroupDescribe", 1, group_ids=names))


@share_scenario
def listing(group: ShareGroup) -> None:
    def list_groups(version: int, **filters: list[str]) -> None:
        listed = group.exchange("ListGroups", version, **filters)["groups"]
        group.note(f"admin ListGroups {version} {filters}", {"groups": [it for it in listed if it["group_id"] == group.name]})

    group.share_join("p")
    for version in 0, 4, 5:
        list_groups(version)
    for types in ["share"], ["SHARE"], ["consumer", "classic"], ["classic", "Share"], ["streams"]:
        list_groups(5, types_filter=types)
    for _ in "stable", "empty":
        for states in ["Stable"], ["empty"]:
            list_groups(5, states_filter=states, types_filter=["share"])
        group.share_beat("p", -1)


def requests_of_other_types(group: ShareGroup) -> None:
    group.describe()
    group.note("admin DescribeGroups 5", group.exchange("DescribeGroups", 5, groups=[group.name]))
    for version in 8, 9:
        group.commit(None, version=version)
        group.commit("p", version=version)
    group.offsets()
    group.offsets("p")
    group.delete_offsets()
    group.heartbeat("p")
    group.sync("p")
    group.leave("p")
    group.join("x", anonymous=True)
    group.subscribe("y")
    group.share_describe()


@share_scenario
def other_requests_to_a_share_group(group: ShareGroup) -> None:
    group.share_join("p")
    requests_of_other_types(group)
    group.delete()
    group.share_beat("p", -1)
    requests_of_other_types(group)
    group.delete()
    group.share_describe()
    group.delete()
    group.commit(None)
    group.describe()


def share_requests(group: ShareGroup) -> None:
    group.share_beat("s", 0, "z")
    group.share_beat("s", 1)
    group.share_beat("s", -1)
    group.share_describe()
    group.share_offsets()
    group.share_offsets(None)
    group.alter_offsets(a0=0)
    group.delete_share_offsets("a")
    group.note("admin ListGroups", {"groups": group.listed()})


@share_scenario
def share_requests_to_other_groups(group: ShareGroup) -> None:
    offsets, classic, consumer = (group.sibling(name) for name in ("offsets", "classic", "consumer"))
    for other in offsets, classic, consumer:
        other.commit(None)
    with classic.unrecorded(), consumer.unrecorded():
        classic.enter("x")
        classic.sync("x")
        consumer.subscribe("y")
    for other in offsets, classic, consumer:
        share_requests(other)
    consumer.beat("y", -1)
    share_requests(consumer)
