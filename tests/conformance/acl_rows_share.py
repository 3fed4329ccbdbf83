"""The rows of the ACL matrix for share groups and Streams groups."""

from acl_probe import Probe, Topic, row
from cluster import wait_until
from secure_client import Message

FETCH = {"max_wait_ms": 5000, "min_bytes": 0, "max_records": 10, "batch_size": 10}
ACCEPT_FIRST = [{"first_offset": 0, "last_offset": 0, "acknowledge_types": [1]}]
STREAMS_JOIN = {
    "member_id": "member",
    "member_epoch": 0,
    "rebalance_timeout_ms": 60_000,
    "process_id": "process",
    "active_tasks": [],
    "standby_tasks": [],
    "warmup_tasks": [],
}


def start_offsets(topics: list[Topic], offset: int) -> list[Message]:
    return [{"topic_name": topic.name, "partitions": [{"partition_index": 0, "start_offset": offset}]} for topic in topics]


def share_group(probe: Probe, name: str) -> str:
    """Has the super user create an empty share group that starts at offset 0 of both topics."""
    group = probe.fresh(name)
    response = probe.admin.call("AlterShareGroupOffsets", 0, group_id=group, topics=start_offsets([probe.own, probe.other], 0))
    assert response["error_code"] == 0, response
    wait_until(lambda: len(stored_offsets(probe, group)) == 2, "the group's offsets", every=0.01)
    return group


def share_groups(probe: Probe) -> list[str]:
    return [share_group(probe, "own-group"), share_group(probe, "other-group")]


def stored_offsets(probe: Probe, group: str) -> list[Message]:
    topics = probe.admin.call("DescribeShareGroupOffsets", 0, groups=[{"group_id": group, "topics": None}])["groups"][0]["topics"]
    return [{"name": topic["topic_name"], "offset": topic["partitions"][0]["start_offset"]} for topic in topics]


def partitions(probe: Probe, batches: list[Message]) -> list[Message]:
    """It names no unknown topic id, because Kafka then fails the whole request with UNKNOWN_SERVER_ERROR if it has an authorizer."""
    entries = [{"partition_index": 0, "acknowledgement_batches": batches}]
    return [{"topic_id": topic.id, "partitions": entries} for topic in (probe.own, probe.other)]


def session(group: str, epoch: int) -> Message:
    return {"group_id": group, "member_id": "member", "share_session_epoch": epoch}


@row("ShareGroupHeartbeat", "Read Group", "Describe Topic")
def share_group_heartbeat(probe: Probe) -> None:
    def view(response: Message) -> None:
        # Kafka assigns a partition only after it has initialized it in the background.
        response["assignment"] = response["assignment"] is not None
        response["member_epoch"] = min(response["member_epoch"], 1)

    join = {"member_id": "member", "member_epoch": 0}
    for topic in probe.topics():
        probe.ask(topic.name, view, group_id=probe.fresh("own-group"), subscribed_topic_names=[topic.name], **join)
    probe.ask("other-group", view, group_id=probe.fresh("other-group"), subscribed_topic_names=[probe.own.name], **join)


@row("ShareGroupDescribe", "Describe Group", "Describe Topic")
def share_group_describe(probe: Probe) -> None:
    subscriptions = {
        "own-group": [probe.own.name],
        "own-group-of-both-topics": [probe.own.name, probe.other.name],
        "own-group-of-a-missing-topic": [probe.name("other-missing")],
        "other-group": [probe.own.name],
    }
    groups = [share_group(probe, name) for name in subscriptions]
    for group, topics in zip(groups, subscriptions.values(), strict=True):
        joined = probe.admin.call("ShareGroupHeartbeat", 1, group_id=group, member_id="member", subscribed_topic_names=topics)
        assert joined["error_code"] == 0, joined

    def view(response: Message) -> None:
        for group in response["groups"]:
            del group["group_epoch"], group["assignment_epoch"]
            for member in group["members"]:
                del member["member_epoch"]
                member["subscribed_topic_names"].sort()

    probe.ask("", view, group_ids=[*groups, probe.name("own-missing"), probe.name("other-missing")], include_authorized_operations=True)


@row("ShareFetch", "Read Group", "Read Topic")
def share_fetch(probe: Probe) -> None:
    def view(response: Message) -> None:
        for topic in response["responses"]:
            for result in topic["partitions"]:
                result["records"] = bool(result["records"])

    for group in share_groups(probe):
        probe.ask(group, view, topics=partitions(probe, []), **session(group, 0), **FETCH)
        probe.ask(f"acknowledgements in {group}", view, topics=partitions(probe, ACCEPT_FIRST), **session(group, 1), **FETCH)
        probe.user.call("ShareAcknowledge", 2, **session(group, -1))


@row("ShareAcknowledge", "Read Group", "Read Topic")
def share_acknowledge(probe: Probe) -> None:
    for group in share_groups(probe):
        probe.user.call("ShareFetch", 2, topics=partitions(probe, []), **session(group, 0), **FETCH)
        probe.ask(group, topics=partitions(probe, ACCEPT_FIRST), **session(group, 1))
        probe.ask(f"closing {group}", **session(group, -1))


@row("DescribeShareGroupOffsets", "Describe Group", "Describe Topic")
def describe_share_group_offsets(probe: Probe) -> None:
    groups = [*share_groups(probe), probe.name("own-missing"), probe.name("other-missing")]
    named = [{"topic_name": topic.name, "partitions": [0]} for topic in probe.topics()]
    for case, topics in ("four topics", named), ("all topics", None):
        probe.ask(case, groups=[{"group_id": group, "topics": topics} for group in groups])


@row("AlterShareGroupOffsets", "Read Group", "Read Topic")
def alter_share_group_offsets(probe: Probe) -> None:
    for group in share_groups(probe):
        probe.ask(group, group_id=group, topics=start_offsets(probe.topics(), 1))
        probe.note(f"{group}, offsets afterwards", stored_offsets(probe, group))


@row("DeleteShareGroupOffsets", "Delete Group", "Read Topic")
def delete_share_group_offsets(probe: Probe) -> None:
    for group in *share_groups(probe), probe.name("own-missing"), probe.name("other-missing"):
        probe.ask(group, group_id=group, topics=[{"topic_name": topic.name} for topic in probe.topics()])
        probe.note(f"{group}, offsets afterwards", stored_offsets(probe, group))


def topology(source: str, changelog: str | None = None) -> Message:
    changelogs = [{"name": changelog}] if changelog else []
    return {"subtopologies": [{"subtopology_id": "0", "source_topics": [source], "state_changelog_topics": changelogs}]}


def streams_view(response: Message) -> None:
    """Keeps the result and the status codes. Epochs and tasks depend on the assignment delay."""
    kept = {"error_code": response["error_code"], "error_message": response["error_message"]}
    kept["status"] = [status["status_code"] for status in response["status"] or []]
    response.clear()
    response.update(kept)


@row("StreamsGroupHeartbeat", "Read Group", "Describe Topic")
def streams_group_heartbeat(probe: Probe) -> None:
    for topic in probe.topics():
        probe.ask(topic.name, streams_view, group_id=probe.fresh("own-group"), topology=topology(topic.name), **STREAMS_JOIN)
    probe.ask("other-group", streams_view, group_id=probe.fresh("other-group"), topology=topology(probe.own.name), **STREAMS_JOIN)


def create_changelogs(probe: Probe) -> None:
    """The broker creates a changelog in the background, with the member's permissions. A refusal shows in the status."""
    for name in "own-changelog", "other-changelog":
        group, changelog = probe.fresh("own-group"), probe.fresh(name)
        response = probe.user.call(probe.api, 1, group_id=group, topology=topology(probe.own.name, changelog), **STREAMS_JOIN)
        is_refused = any("Unauthorized" in status["status_detail"] for status in response["status"] or [])
        streams_view(response)
        probe.note(name, response | {"refused": is_refused})

        def exists(topic: str = changelog) -> bool:
            found = probe.admin.call("Metadata", 12, topics=[{"name": topic}], allow_auto_topic_creation=False)["topics"]
            return not found[0]["error_code"]

        if not (response["error_code"] or is_refused):
            wait_until(exists, "the changelog", every=0.01)
        probe.settle()
        probe.note(f"{name} exists", exists())


@row("StreamsGroupHeartbeat", "Read Group", "Describe Topic", "Create Topic", versions=(1,))
def streams_internal_topics(probe: Probe) -> None:
    create_changelogs(probe)


@row("StreamsGroupHeartbeat", "Read Group", "Describe Topic", "Create Cluster", versions=(1,))
def streams_internal_topics_by_cluster(probe: Probe) -> None:
    create_changelogs(probe)


@row("StreamsGroupDescribe", "Describe Group", "Describe Topic")
def streams_group_describe(probe: Probe) -> None:
    topologies = {
        "own-group": topology(probe.own.name),
        "own-group-of-another-topic": topology(probe.other.name),
        "own-group-of-another-changelog": topology(probe.own.name, probe.other.name),
        "own-group-of-a-missing-topic": topology(probe.name("other-missing")),
        "other-group": topology(probe.own.name),
    }
    groups = [probe.fresh(name) for name in topologies]
    for group, own in zip(groups, topologies.values(), strict=True):
        joined = probe.admin.call("StreamsGroupHeartbeat", 1, group_id=group, topology=own, **STREAMS_JOIN)
        assert joined["error_code"] == 0, joined

    def view(response: Message) -> None:
        kept = "group_id", "error_code", "error_message", "authorized_operations"
        response["groups"] = [
            {name: group[name] for name in kept} | {"members": len(group["members"]), "topology": group["topology"] is not None}
            for group in response["groups"]
        ]

    probe.ask("", view, group_ids=[*groups, probe.name("own-missing"), probe.name("other-missing")], include_authorized_operations=True)
