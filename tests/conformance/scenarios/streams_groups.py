"""The members of Streams groups (KIP-1071), their offsets and their configs. Topic `a` has four partitions unless a scenario says more."""

from typing import Any

from streams_client import GROUP, StreamsGroup, internal, new_group, subtopology, topology
from three_brokers import BROKER_IDS, ThreeBrokers, cluster_scenario, config_change


def stable_pair(cluster: ThreeBrokers, instance: str | None = None, **partitions: int) -> StreamsGroup:
    """`p` and `q` own two tasks each. `p` owned all four in its previous epoch."""
    group = new_group(cluster, **partitions)
    with group.unrecorded():
        group.start("p", instance=instance)
        group.start("q")
        group.confirm("p", "p", "q", "q")
    return group


def stateful(cluster: ThreeBrokers, standbys: int, **partitions: int) -> StreamsGroup:
    """A group whose subtopology has a store. The changelog exists already."""
    group = new_group(cluster, **partitions)
    changelog = cluster.create("changelog", *[[1]] * partitions.get("a", 4))
    group.topology = topology(subtopology(group.topic("a"), changelogs=[internal(changelog)]))
    group.configure({"streams.num.standby.replicas": str(standbys)})
    return group


@cluster_scenario
def versions(cluster: ThreeBrokers) -> None:
    group = new_group(cluster)
    offsets = [{"subtopology_id": "0", "partition": 1, "offset": 7}]
    for version in (0, 1):
        group.inspect("no group", version)
        group.inspect("empty id", version, group_ids=[""])
    for version in (0, 1):
        tags, endpoint = [{"key": "zone", "value": "west"}], {"host": "p", "port": 8080}
        group.start("p", version=version, rack_id="rack", client_tags=tags, user_endpoint=endpoint)
        group.report("p", version=version)
        group.report("p", owned=None, version=version)
        group.inspect("stable", version, include_authorized_operations=True)
        group.report("p", case="task offsets", version=version, task_offsets=offsets, task_end_offsets=[{**offsets[0], "offset": 9}])
        group.report("p", case="another rack and no tags", version=version, rack_id="other", client_tags=[])
        group.inspect("changed", version, include_topology_description=True)
        group.report("p", -1, version=version)
        group.inspect("empty", version)
    cluster.ask("StreamsGroupDescribe", 1, "no ids", group_ids=[])


@cluster_scenario
def invalid_fields(cluster: ThreeBrokers) -> None:
    group = new_group(cluster)
    task = [{"subtopology_id": "0", "partitions": [0]}]
    joins: dict[str, dict[str, Any]] = {
        "empty group id": {"group_id": ""},
        "empty member id": {"member_id": ""},
        "blank member id": {"member_id": " "},
        "empty instance id": {"instance_id": ""},
        "empty rack": {"rack_id": ""},
        "no rebalance timeout": {"rebalance_timeout_ms": -1},
        "no topology": {"topology": None},
        "null tasks": {"owned": None},
        "an active task": {"active_tasks": task},
        "a standby task": {"standby_tasks": task},
        "a warm-up task": {"warmup_tasks": task},
    }
    for case, fields in joins.items():
        group.start("p", case, **fields)
    group.report("p", 1, case="no group")
    group.report("p", -1, case="no group")
    group.inspect("no request created the group")
    group.start("p")
    heartbeats: dict[str, dict[str, Any]] = {
        "a topology": {"topology": group.topology},
        "null active tasks": {"active_tasks": None},
        "null standby tasks": {"standby_tasks": None},
        "null warm-up tasks": {"warmup_tasks": None},
        "unknown subtopology": {"active_tasks": [{"subtopology_id": "9", "partitions": [0]}]},
        "task beyond the last": {"active_tasks": [{"subtopology_id": "0", "partitions": [4]}]},
        "negative standby task": {"standby_tasks": [{"subtopology_id": "0", "partitions": [-1]}]},
        "warm-up task beyond the last": {"warmup_tasks": [{"subtopology_id": "0", "partitions": [4]}]},
    }
    for case, fields in heartbeats.items():
        group.report("p", case=case, **fields)
    group.report("p", -2)
    group.report("p", -3)
    group.confirm("p")
    group.inspect()


@cluster_scenario
def reconciliation(cluster: ThreeBrokers) -> None:
    """A task moves only after its owner has revoked it."""
    group = new_group(cluster)
    group.start("p")
    group.start("q")
    group.inspect("p has not been told")
    group.confirm("p")
    group.report("p", owned="before")
    group.report("p", owned=None)
    group.confirm("q")
    group.inspect("p is revoking")
    group.confirm("p")
    group.inspect("p has revoked")
    group.confirm("q", "q")
    group.converge("two members")
    group.inspect("stable")
    group.report("p", -1)
    group.inspect("p has left")
    group.confirm("q", "p")
    group.report("p", -1)
    group.converge("one member")


@cluster_scenario
def fencing(cluster: ThreeBrokers) -> None:
    """The previous epoch is accepted only from a member that owns nothing beyond its assignment."""
    group = stable_pair(cluster)
    group.report("p", "previous")
    group.report("p", "previous", owned="before")
    group.report("p", "previous", owned=None)
    group.report("p", "future")
    group.report("stranger", 1)
    group.inspect("fenced members stay")
    group.start("p", "rejoins")
    group.converge("after the rejoin")
    group.report("q", -1)
    group.confirm("p")
    group.report("p", "first")
    group.start("q")
    group.confirm("p")
    group.start("p", "rejoins while it is revoking")
    group.confirm("q")
    group.converge("after the second rejoin")


@cluster_scenario
def static_members(cluster: ThreeBrokers) -> None:
    """Another process takes over an instance id once its member has left with epoch -2."""
    group = stable_pair(cluster, instance="one")
    group.start("t", "the instance id is in use", instance="one")
    group.report("t", 1, case="another member's instance id")
    group.report("t", -2, case="another member's instance id")
    group.report("stranger", 1, case="unknown instance id", instance_id="two")
    group.report("p", -2)
    group.inspect("p is away")
    group.confirm("q")
    group.start("t", instance="one", process="p")
    group.report("p", case="replaced")
    group.confirm("t", "q")
    group.inspect("t has replaced p")
    group.report("t", -2)
    group.start("u", "another process", instance="one")
    group.converge("u has replaced t")
    group.report("u", -1)
    group.confirm("q")
    group.inspect("u has left for good")


@cluster_scenario
def standby_tasks(cluster: ThreeBrokers) -> None:
    """One response turns a member's active tasks into standbys. Their next owner waits until the member has confirmed that."""
    group = stateful(cluster, standbys=1)
    group.start("p")
    group.start("q")
    group.confirm("p", "q")
    group.inspect("p is revoking")
    group.confirm("p", "q", "p", "q")
    group.converge("two processes")
    group.inspect("stable")
    group.report("p", -1)
    group.confirm("q", "q")
    group.converge("the standbys were promoted")


@cluster_scenario
def standby_counts(cluster: ThreeBrokers) -> None:
    """Only stateful tasks have standbys, and only in other processes."""
    group = stateful(cluster, standbys=2, a=6, b=6)
    group.topology = topology(group.topology["subtopologies"][0], subtopology(group.topic("b")))
    with group.unrecorded():
        group.start("p")
        group.start("q", process="p")
    group.converge("two threads of one process")
    for name, case in (("r", "two processes"), ("s", "three processes")):
        with group.unrecorded():
            group.start(name)
        group.converge(case)
    for standbys in "10":
        group.configure({"streams.num.standby.replicas": standbys})
        group.converge(f"streams.num.standby.replicas={standbys}")


@cluster_scenario
def endpoints(cluster: ThreeBrokers) -> None:
    """Every member learns which endpoint serves which partitions."""
    group = stateful(cluster, standbys=1)

    def check(case: str) -> None:
        group.converge(case)
        with group.unrecorded():
            responses = [group.report(name) for name in [*group.threads] * 2]
        for name in group.threads:
            group.note_endpoints(name, case)
        cluster.note(f"unchanged endpoints: {case}", responses[-1]["partitions_by_user_endpoint"])

    group.start("p", user_endpoint={"host": "p", "port": 8080})
    check("one member")
    group.start("q")
    check("q has no endpoint")
    group.report("q", case="an endpoint", user_endpoint={"host": "q", "port": 65535})
    check("q has an endpoint")
    group.report("p", case="another port", user_endpoint={"host": "p", "port": 8081})
    check("p has another port")
    group.report("p", -1)
    check("p has left")


@cluster_scenario
def shutdown(cluster: ThreeBrokers) -> None:
    """A shutdown request reaches all members, and lasts until the group is empty."""
    group = stable_pair(cluster)
    group.report("p", case="shutdown", shutdown_application=True)
    group.confirm("q", "p")
    group.report("p", -1)
    group.confirm("q")
    group.start("r")
    group.report("q", -1)
    group.report("r", -1)
    group.start("p", "the group was empty")
    group.start("q")
    group.report("q", -1, case="shutdown", shutdown_application=True)
    group.confirm("p")


@cluster_scenario
def offsets(cluster: ThreeBrokers) -> None:
    group = new_group(cluster, a=4, b=1)
    group.start("p")
    for version in (8, 9, 10):
        group.commit("p", version=version)
    group.commit("p", "future")
    group.commit("p", topic="b")
    group.commit("stranger", 1)
    group.commit(None)
    group.offsets()
    group.offsets("p")
    group.offsets("p", "future")
    group.offsets("stranger", 1)
    group.delete_offsets("a")
    group.delete_offsets("b")
    group.delete()
    group.report("p", -1)
    group.commit(None, partition=1)
    group.delete_offsets("a")
    group.offsets()
    group.inspect("empty")
    group.delete()
    group.offsets()
    group.inspect("deleted")


@cluster_scenario
def commits_with_an_old_epoch(cluster: ThreeBrokers) -> None:
    """An old epoch may commit the tasks that the member has owned since then."""
    group = stable_pair(cluster, a=4, b=1)
    kept, moved = (min(group.threads[name].tasks["active_tasks"]) for name in "pq")
    group.commit_task("p", "previous", kept, "a task that it kept")
    group.commit_task("p", "previous", moved, "a task that it revoked")
    group.commit_task("p", "current", moved, "a task that it revoked")
    group.commit("p", "previous", topic="b")
    group.offsets("p", "previous")
    group.report("q", -1)
    group.confirm("p")
    group.commit_task("p", "first", kept, "a task that it kept")
    group.commit_task("p", "previous", moved, "a task that it got back")


@cluster_scenario
def other_protocols(cluster: ThreeBrokers) -> None:
    """The requests of other group types, sent to a Streams group."""
    group = new_group(cluster)
    group.start("p")
    group.commit("p")
    group.describe()
    for filters in ({"types_filter": ["Streams"]}, {"types_filter": ["consumer", "classic"]}, {"states_filter": ["stable"]}):
        listed = group.exchange("ListGroups", 5, **filters)["groups"]
        group.note(f"admin ListGroups {filters}", {"groups": [one for one in listed if one["group_id"] == group.name]})
    group.join("x", anonymous=True)
    group.subscribe("c")
    group.heartbeat("p")
    group.sync("p")
    group.leave("p")
    group.confirm("p")
    group.report("p", -1)
    group.describe()
    group.subscribe("c")
    group.inspect("after a consumer tried to join the empty group")
    group.enter("x")
    group.inspect("after a classic member tried to join the empty group")
    group.offsets()


@cluster_scenario
def other_group_types(cluster: ThreeBrokers) -> None:
    """The requests of Streams groups, sent to groups of other types."""
    classic = new_group(cluster)
    consumer, simple = (StreamsGroup(cluster, classic.topics) for _ in range(2))
    with classic.unrecorded(), consumer.unrecorded(), simple.unrecorded():
        classic.enter("x")
        classic.sync("x")
        classic.commit("x")
        consumer.subscribe("c")
        consumer.commit("c")
        simple.commit(None)
    for case, group in (("classic group", classic), ("consumer group", consumer)):
        group.start("p", case)
        group.report("p", 1, case=case)
        group.report("p", -1, case=case)
        group.inspect(case)
    classic.leave("x")
    consumer.beat("c", -1)
    for case, group in (("empty classic group", classic), ("empty consumer group", consumer), ("group with only offsets", simple)):
        group.inspect(case)
        group.start("p", case)
        group.note(f"admin ListGroups: {case}", {"groups": group.listed()})
        group.offsets()


@cluster_scenario
def config_values(cluster: ThreeBrokers) -> None:
    values = {
        "streams.session.timeout.ms": ("44999", "45000", "60000", "60001", "soon"),
        "streams.heartbeat.interval.ms": ("4999", "5000", "15000", "15001"),
        "streams.num.standby.replicas": ("-1", "0", "2", "3"),
        "streams.initial.rebalance.delay.ms": ("-1", "0", "600000"),
        "streams.assignment.interval.ms": ("-1", "0", "15000", "15001"),
        "streams.assignor.name": ("sticky", "unknown", ""),
        "streams.rack.aware.assignment.tags": ("", "zone", "zone,rack", "zone,zone"),
    }
    for key, candidates in values.items():
        for value in candidates:
            response = cluster.do("IncrementalAlterConfigs", resources=config_change(GROUP, "streams", {key: value}), validate_only=True)
            cluster.note(f"'{key}' / '{value}'", {"error_code": response["responses"][0]["error_code"]})
    resources = [{"resource_type": GROUP, "resource_name": "streams", "configuration_keys": list(values)}]
    cluster.ask("DescribeConfigs", 4, "defaults", resources=resources)


@cluster_scenario
def configs_in_effect(cluster: ThreeBrokers) -> None:
    group = new_group(cluster)
    group.configure({"streams.heartbeat.interval.ms": "7000", "streams.rack.aware.assignment.tags": "zone"})
    group.start("p", "no tags")
    group.report("p", version=0)
    group.report("p", case="the tag", client_tags=[{"key": "zone", "value": "west"}])

    delayed = StreamsGroup(cluster, group.topics)
    delayed.configure({"streams.initial.rebalance.delay.ms": "600000"})
    delayed.start("p", "initial delay")
    delayed.report("p", case="initial delay")
    delayed.inspect("initial delay")

    brief = StreamsGroup(cluster, group.topics)
    brief.configure({"streams.initial.rebalance.delay.ms": "200"})
    with brief.unrecorded():
        brief.start("p")
    brief.converge("after the initial delay", tasks=4)


@cluster_scenario
def coordinator_moves(cluster: ThreeBrokers) -> None:
    """The members go on at the next coordinator, with their topology, epochs, tasks and offsets."""
    first = stateful(cluster, standbys=1)
    group = next(group for group in (StreamsGroup(cluster, first.topics) for _ in range(100)) if group.coordinator != 1)
    group.topology = first.topology
    group.configure({"streams.num.standby.replicas": "1"})
    with group.unrecorded():
        group.start("p", instance="one", user_endpoint={"host": "p", "port": 8080})
        group.start("q")
    group.converge("before the move")
    group.commit("p")
    other = cluster.at(next(number for number in BROKER_IDS if number != group.coordinator))
    heartbeat = other.do("StreamsGroupHeartbeat", group_id=group.name, member_id="~p", member_epoch=1)
    described = other.do("StreamsGroupDescribe", group_ids=[group.name])["groups"][0]
    cluster.note("another broker", {"heartbeat": heartbeat["error_code"], "describe": described["error_code"]})
    cluster.stop(group.coordinator)
    group.find_coordinator()
    group.confirm("p", "q")
    group.note_endpoints("q", "after the move")
    group.offsets("p")
    group.commit("p")
    group.inspect("after the move")
