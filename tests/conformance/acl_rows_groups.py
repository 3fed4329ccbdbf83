"""The rows of the ACL matrix for consumer groups."""

import time

from acl_probe import Probe, row
from secure_client import Message

JOIN = {"session_timeout_ms": 60_000, "rebalance_timeout_ms": 60_000, "protocol_type": "test", "protocols": [{"name": "range"}]}
HEARTBEAT = {"member_id": "member", "member_epoch": 0, "rebalance_timeout_ms": 60_000, "topic_partitions": []}


def committed_offsets(probe: Probe, group: str) -> list[Message]:
    topics = probe.admin.call("OffsetFetch", 7, group_id=group, topics=None)["topics"]
    return [{"name": topic["name"], "offset": topic["partitions"][0]["committed_offset"]} for topic in topics]


def classic_member(probe: Probe, name: str) -> Message:
    """Has the super user form a new group with one member, who has not sent SyncGroup. Returns the fields that name the member."""
    group = probe.fresh(name)
    joined = probe.admin.call("JoinGroup", 3, group_id=group, **JOIN)
    assert joined["error_code"] == 0, joined
    return {"group_id": group, "member_id": joined["member_id"], "generation_id": joined["generation_id"]}


def classic_members(probe: Probe) -> list[Message]:
    unknown = [{"group_id": probe.name(name), "member_id": "nobody", "generation_id": 1} for name in ("own-missing", "other-missing")]
    return [classic_member(probe, "own-group"), classic_member(probe, "other-group"), *unknown]


@row("FindCoordinator", "Describe Group")
def find_coordinator(probe: Probe) -> None:
    if probe.version >= 4:
        probe.ask(coordinator_keys=probe.groups())
        return
    for group in probe.groups():
        probe.ask(group, key=group)


@row("FindCoordinator", "Describe TransactionalId", versions=(3, 6))
def find_transaction_coordinator(probe: Probe) -> None:
    for name in "own-id", "other-id":
        probe.ask(name, key_type=1, key=probe.name(name), coordinator_keys=[probe.name(name)])


@row("OffsetCommit", "Read Group", "Read Topic")
def offset_commit(probe: Probe) -> None:
    partitions = [{"partition_index": 0, "committed_offset": 5}]
    topics = [{"name": topic.name, "topic_id": topic.id, "partitions": partitions} for topic in probe.topics()]
    for group in probe.fresh("own-group"), probe.fresh("other-group"):
        probe.ask(group, group_id=group, topics=topics)
        probe.note(f"{group}, offsets afterwards", committed_offsets(probe, group))


@row("OffsetFetch", "Describe Group", "Describe Topic")
def offset_fetch(probe: Probe) -> None:
    named = [{"name": topic.name, "partition_indexes": [0]} for topic in probe.topics()]
    with_ids = [entry | {"topic_id": topic.id} for entry, topic in zip(named, probe.topics(), strict=True)]
    for case, everything in ("four topics", False), ("all topics", True):
        if probe.version >= 8:
            probe.ask(case, groups=[{"group_id": group, "topics": None if everything else with_ids} for group in probe.groups()])
        elif probe.version >= 2 or not everything:
            for group in probe.groups()[:3]:
                probe.ask(f"{case} of {group}", group_id=group, topics=None if everything else named)


@row("OffsetDelete", "Delete Group", "Read Topic")
def offset_delete(probe: Probe) -> None:
    topics = [{"name": topic.name, "partitions": [{"partition_index": 0}]} for topic in probe.topics()]
    probe.restore_groups()
    for group in probe.groups():
        probe.ask(group, group_id=group, topics=topics)
        probe.note(f"{group}, offsets afterwards", committed_offsets(probe, group))


@row("JoinGroup", "Read Group")
def join_group(probe: Probe) -> None:
    def view(response: Message) -> None:
        # Each server chooses the form of its member ids.
        for entry in response, *response["members"]:
            entry["member_id"] = entry["member_id"] and "member"
        response["leader"] = response["leader"] and "member"

    for group in probe.fresh("own-group"), probe.fresh("other-group"):
        probe.ask(group, view, group_id=group, **JOIN)


@row("SyncGroup", "Read Group")
def sync_group(probe: Probe) -> None:
    for member in classic_members(probe):
        assignments = [{"member_id": member["member_id"], "assignment": b"assignment"}]
        probe.ask(member["group_id"], protocol_type="test", protocol_name="range", assignments=assignments, **member)


@row("Heartbeat", "Read Group")
def heartbeat(probe: Probe) -> None:
    for member in classic_members(probe):
        probe.ask(member["group_id"], **member)


@row("LeaveGroup", "Read Group")
def leave_group(probe: Probe) -> None:
    def view(response: Message) -> None:
        for entry in response.get("members", []):
            entry["member_id"] = "member"

    for member in classic_members(probe):
        group, member_id = member["group_id"], member["member_id"]
        probe.ask(group, view, group_id=group, member_id=member_id, members=[{"member_id": member_id}])


@row("DescribeGroups", "Describe Group")
def describe_groups(probe: Probe) -> None:
    probe.ask(groups=probe.groups(), include_authorized_operations=True)


@row("ListGroups", "Describe Group", "Describe Cluster")
def list_groups(probe: Probe) -> None:
    def view(response: Message) -> None:
        response["groups"] = [group for group in response["groups"] if group["group_id"].startswith(probe.prefix)]

    probe.groups()
    probe.ask("", view)


@row("DeleteGroups", "Delete Group")
def delete_groups(probe: Probe) -> None:
    probe.restore_groups()
    groups = probe.groups()
    probe.ask(groups_names=groups)
    probe.note("offsets afterwards", [len(committed_offsets(probe, group)) for group in groups])


@row("ConsumerGroupHeartbeat", "Read Group", "Describe Topic")
def consumer_group_heartbeat(probe: Probe) -> None:
    for topic in probe.topics():
        probe.ask(topic.name, group_id=probe.fresh("own-group"), subscribed_topic_names=[topic.name], **HEARTBEAT)
    probe.ask("other-group", group_id=probe.fresh("other-group"), subscribed_topic_names=[probe.own.name], **HEARTBEAT)


@row("ConsumerGroupHeartbeat", "Read Group", "Describe Topic", versions=(1,))
def subscribe_by_pattern(probe: Probe) -> None:
    """A pattern matches only the topics that the member may describe. Kafka resolves it in the background."""
    probe.topics()
    group, assigned = probe.fresh("own-group"), []
    response = probe.user.call(probe.api, 1, group_id=group, subscribed_topic_regex=f"{probe.prefix}.*", **HEARTBEAT)
    for _ in range(5):
        assigned = (response["assignment"] or {}).get("topic_partitions", [])
        if response["error_code"] or assigned:
            break
        time.sleep(0.1)
        response = probe.user.call(probe.api, 1, group_id=group, member_id="member", member_epoch=response["member_epoch"])
    probe.note("", {"error_code": response["error_code"], "assigned": assigned})


@row("ConsumerGroupDescribe", "Describe Group", "Describe Topic")
def consumer_group_describe(probe: Probe) -> None:
    subscriptions = {
        "own-group": [probe.own.name],
        "own-group-of-both-topics": [probe.own.name, probe.other.name],
        "own-group-of-a-missing-topic": [probe.name("other-missing")],
        "other-group": [probe.own.name],
    }
    groups = [probe.fresh(name) for name in subscriptions]
    for group, topics in zip(groups, subscriptions.values(), strict=True):
        joined = probe.admin.call("ConsumerGroupHeartbeat", 1, group_id=group, subscribed_topic_names=topics, **HEARTBEAT)
        assert joined["error_code"] == 0, joined

    def view(response: Message) -> None:
        for group in response["groups"]:
            for member in group["members"]:
                member["subscribed_topic_names"].sort()

    probe.ask("", view, group_ids=[*groups, probe.name("own-missing"), probe.name("other-missing")], include_authorized_operations=True)
