"""A client for one Streams group (KIP-1071) that plays all of its members.

Each broker decides which member gets which task, so responses are recorded with the numbers of tasks. Status details are left out, like
error messages.
"""

import contextlib
import uuid
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from group_client import TIMEOUT_MS, UNKNOWN_MEMBER_ID, Epoch, Group, Response, describe_call
from three_brokers import ThreeBrokers, config_change

GROUP = 32
ROLES = ("active_tasks", "standby_tasks", "warmup_tasks")
STATUSES = (
    "STALE_TOPOLOGY",
    "MISSING_SOURCE_TOPICS",
    "INCORRECTLY_PARTITIONED_TOPICS",
    "MISSING_INTERNAL_TOPICS",
    "SHUTDOWN_APPLICATION",
    "ASSIGNMENT_DELAYED",
    "MISSING_CLIENT_TAGS",
)
# With these, the heartbeat that changes the group also computes its assignment.
ASSIGN_AT_ONCE: dict[str, str | None] = {"streams.initial.rebalance.delay.ms": "0", "streams.assignment.interval.ms": "0"}

# A subtopology id and a partition.
Task = tuple[str, int]
Tasks = dict[str, set[Task]]


def internal(name: str, partitions: int = 0, replication_factor: int = 0, **configs: str) -> Response:
    """A repartition or changelog topic. The broker chooses the numbers that are 0."""
    settings = [{"key": key.replace("_", "."), "value": value} for key, value in configs.items()]
    return {"name": name, "partitions": partitions, "replication_factor": replication_factor, "topic_configs": settings}


def subtopology(
    *sources: str,
    sinks: Sequence[str] = (),
    repartitions: Sequence[Response] = (),
    changelogs: Sequence[Response] = (),
    copartitioned: bool = False,
    **fields: Any,
) -> Response:
    """`copartitioned` puts all source and repartition source topics into one copartition group."""
    indexes = {"source_topics": list(range(len(sources))), "repartition_source_topics": list(range(len(repartitions)))}
    return {
        "source_topics": sources,
        "repartition_sink_topics": sinks,
        "repartition_source_topics": repartitions,
        "state_changelog_topics": changelogs,
        "copartition_groups": [indexes] if copartitioned else [],
        **fields,
    }


def topology(*subtopologies: Response, epoch: int = 0) -> Response:
    return {"epoch": epoch, "subtopologies": [{"subtopology_id": str(number), **one} for number, one in enumerate(subtopologies)]}


def no_tasks() -> Tasks:
    return {role: set() for role in ROLES}


def decode_tasks(listed: list[Response]) -> set[Task]:
    return {(one["subtopology_id"], partition) for one in listed for partition in one["partitions"]}


def encode_tasks(tasks: set[Task]) -> list[Response]:
    names = sorted({name for name, _ in tasks})
    return [{"subtopology_id": name, "partitions": sorted(number for of, number in tasks if of == name)} for name in names]


@dataclass
class Thread:
    """What a stream thread knows beyond a consumer's id and epochs."""

    process: str = ""
    tasks: Tasks = field(default_factory=no_tasks)
    # The assignment before the latest one: what a member owns that has not finished revoking.
    tasks_before: Tasks = field(default_factory=no_tasks)
    statuses: list[str] = field(default_factory=list)
    endpoint_epoch: int = 0
    endpoints: list[Response] = field(default_factory=list)


class StreamsGroup(Group):
    """A new group. Its members join with `topology`, which at first reads topic `a` and has no state."""

    def __init__(self, cluster: ThreeBrokers, topics: dict[str, str]) -> None:
        super().__init__(cluster, f"{cluster.prefix}-{uuid.uuid4().hex}", topics, cluster.note)
        cluster.cleanup.callback(self.close)
        self.cluster = cluster
        self.topology = topology(subtopology(self.topic("a")))
        self.threads: dict[str, Thread] = {}
        self.configure(ASSIGN_AT_ONCE)

    def configure(self, configs: dict[str, str | None]) -> None:
        """Sets group configs until the scenario ends, and waits for the coordinator to have them."""
        response = self.cluster.do("IncrementalAlterConfigs", resources=config_change(GROUP, self.name, configs))["responses"][0]
        assert response["error_code"] == 0, response
        removal = config_change(GROUP, self.name, dict.fromkeys(configs))
        self.cluster.cleanup.callback(self.cluster.do, "IncrementalAlterConfigs", resources=removal)
        resources = [{"resource_type": GROUP, "resource_name": self.name, "configuration_keys": list(configs)}]

        def described() -> dict[str, str]:
            return {one["name"]: one["value"] for one in self.exchange("DescribeConfigs", 4, resources=resources)["results"][0]["configs"]}

        self.cluster.until("the group's configs", lambda: described() == configs)
        # Kafka describes a config a moment before its coordinator uses it.
        self.cluster.settle(0.1)

    @contextlib.contextmanager
    def unrecorded(self) -> Iterator[None]:
        record, self.record = self.record, lambda title, response: None
        try:
            yield
        finally:
            self.record = record

    # --- Heartbeats

    def start(self, name: str, case: str = "", instance: str | None = None, process: str | None = None, **fields: Any) -> Response:
        """Joins or rejoins with epoch 0. A member has a process of its own unless `process` names another member's."""
        self.member(name).instance = instance
        self.threads[name] = thread = Thread(f"process-{process or name}")
        request = {"rebalance_timeout_ms": TIMEOUT_MS, "topology": self.topology, "process_id": thread.process, "client_tags": []}
        response = self.report(name, 0, case=case, **{**request, **fields})
        if response["error_code"]:
            del self.threads[name]
        return response

    def report(
        self, name: str, epoch: Epoch = "current", owned: str | None = "assigned", case: str = "", version: int = 1, **fields: Any
    ) -> Response:
        """StreamsGroupHeartbeat. `owned` is "assigned", "before" or None. `case` says what is special about the other fields."""
        member, thread = self.member(name), self.threads.get(name, Thread())
        self.identify(name, f"~{name}")
        title = describe_call(name, f"StreamsGroupHeartbeat {version}", epoch=epoch, owned=owned, instance=member.instance)
        request = {"group_id": self.name, "member_id": member.id, "member_epoch": member.epoch(epoch), "instance_id": member.instance}
        request["endpoint_information_epoch"] = thread.endpoint_epoch
        if owned:
            tasks = {"assigned": thread.tasks, "before": thread.tasks_before}[owned]
            request |= {role: encode_tasks(tasks[role]) for role in ROLES}
        response = self.exchange("StreamsGroupHeartbeat", version, **{**request, **fields})
        if response["error_code"] == UNKNOWN_MEMBER_ID or response["member_epoch"] < 0:
            self.threads.pop(name, None)
        if response["member_epoch"] == -1:
            member.reset()
        self.note(f"{title}: {case}" if case else title, self.apply(name, thread, response))
        return response

    def apply(self, name: str, thread: Thread, response: Response) -> Response:
        """Updates the member from a heartbeat response, and returns what is recorded of it."""
        shown = {**response, "member_epoch": self.member(name).advance(response["member_epoch"])}
        endpoint_epoch, endpoints = shown.pop("endpoint_information_epoch"), shown.pop("partitions_by_user_endpoint")
        if response["error_code"]:
            return shown
        thread.endpoint_epoch = endpoint_epoch
        if endpoints is not None:
            thread.endpoints = endpoints
        if response["status"] is not None:
            shown["status"] = thread.statuses = sorted(STATUSES[status["status_code"]] for status in response["status"])
        tasks = dict(thread.tasks)
        for role in ROLES:
            if response[role] is not None:
                tasks[role] = decode_tasks(response[role])
                shown[role] = f"{len(tasks[role])} tasks, {len(tasks[role] - thread.tasks[role])} new"
        if tasks != thread.tasks:
            thread.tasks_before, thread.tasks = thread.tasks, tasks
        return shown

    def confirm(self, *names: str) -> None:
        """Each member in turn reports that it owns exactly its assignment."""
        for name in names:
            self.report(name)

    def await_statuses(self, name: str, case: str, *expected: str) -> None:
        """Records the member's statuses once they are the expected ones. If that never happens, the record shows the difference."""
        with self.unrecorded(), contextlib.suppress(AssertionError):
            self.cluster.until(case, lambda: self.report(name)["error_code"] or self.threads[name].statuses == sorted(expected))
        self.record(f"{name} statuses: {case}", self.threads[name].statuses)

    def converge(self, case: str, tasks: int | None = None) -> None:
        """Sends heartbeats until the group is stable, with that many active tasks if given, and records how the tasks are spread."""

        def stable() -> bool:
            responses = [self.report(name) for name in list(self.threads)]
            unchanged = all(response["active_tasks"] is None and not response["status"] for response in responses)
            complete = tasks in (None, sum(len(thread.tasks["active_tasks"]) for thread in self.threads.values()))
            return unchanged and complete and self.described()["group_state"] == "Stable"

        with self.unrecorded(), contextlib.suppress(AssertionError):
            self.cluster.until(case, stable)
        self.record(f"assignment: {case}", {"group_state": self.described()["group_state"], **self.spread()})

    def spread(self) -> Response:
        threads = self.threads.values()
        owners, standbys = (Counter(task for thread in threads for task in thread.tasks[role]) for role in ROLES[:2])
        copies = Counter((thread.process, task) for thread in threads for role in ROLES for task in thread.tasks[role])
        return {
            "active tasks of the members": sorted(len(thread.tasks["active_tasks"]) for thread in threads),
            "tasks": {f"{task[0]}_{task[1]}": f"{owners[task]} active, {standbys[task]} standby" for task in sorted(owners)},
            "a process has a task twice": any(count > 1 for count in copies.values()),
        }

    def note_endpoints(self, name: str, case: str) -> None:
        """Records the endpoints that a member knows. The host of an endpoint must be the name of its member."""
        subtopologies = {one["subtopology_id"]: one for one in self.topology["subtopologies"]}

        def inputs(tasks: set[Task]) -> set[tuple[str, int]]:
            return {
                (topic, number)
                for of, number in tasks
                for topic in [*subtopologies[of]["source_topics"], *(one["name"] for one in subtopologies[of]["repartition_source_topics"])]
            }

        known = []
        for entry in self.threads[name].endpoints:
            shown, owner = dict(entry["user_endpoint"]), self.threads.get(entry["user_endpoint"]["host"], Thread())
            for role in ("active", "standby"):
                partitions = {(one["topic"], number) for one in entry[f"{role}_partitions"] for number in one["partitions"]}
                shown[role] = {"partitions": len(partitions), "those of its tasks": partitions == inputs(owner.tasks[f"{role}_tasks"])}
            known.append(shown)
        self.note(f"{name} endpoints: {case}", {"endpoints": known})

    # --- Offsets and administration

    def commit_task(self, name: str, epoch: Epoch, task: Task, case: str) -> None:
        """Commits the task's partition of topic `a`, without recording which one that is."""
        with self.unrecorded():
            response = self.commit(name, epoch, partition=task[1])
        self.note(f"{describe_call(name, 'OffsetCommit 9', epoch=epoch)}: {case}", {"error_code": response["error_code"]})

    def described(self, version: int = 1, **fields: Any) -> Response:
        return self.exchange("StreamsGroupDescribe", version, **{"group_ids": [self.name], **fields})["groups"][0]

    def inspect(self, case: str = "", version: int = 1, **fields: Any) -> None:
        """Records StreamsGroupDescribe."""
        group = self.described(version, **fields)
        epoch = group.pop("group_epoch")
        group["assignment_epoch"] = "current" if group["assignment_epoch"] == epoch else "behind"
        if group["topology"] and group["topology"]["subtopologies"]:
            group["topology"]["subtopologies"].sort(key=lambda one: one["subtopology_id"])
            for one in group["topology"]["subtopologies"]:
                one["source_topics"].sort()
                one["repartition_sink_topics"].sort()
        for member in group["members"]:
            if member["member_epoch"] > 0:
                member["member_epoch"] = "current" if member["member_epoch"] == epoch else "behind"
            for key in ("assignment", "target_assignment"):
                member[key] = {role: len(decode_tasks(member[key][role])) for role in ROLES}
        self.note(f"admin StreamsGroupDescribe {version}" + (f": {case}" if case else ""), group)

    def note_topics(self, *names: str) -> None:
        """Records the size of each topic, and the configs that are set on it."""
        for name in names:
            found = self.exchange("Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=False)["topics"][0]
            resources = [{"resource_type": 2, "resource_name": name, "configuration_keys": None}]
            configs = self.exchange("DescribeConfigs", 4, resources=resources)["results"][0]["configs"]
            shown = {
                "error_code": found["error_code"],
                "is_internal": found["is_internal"],
                "replicas of each partition": [len(partition["replica_nodes"]) for partition in found["partitions"]],
                "configs": dict(sorted((one["name"], one["value"]) for one in configs if one["config_source"] == 1)),
            }
            self.record(f"topic {name}", shown)


def new_group(cluster: ThreeBrokers, **partitions: int) -> StreamsGroup:
    """A group and its topics, by default `a` with four partitions."""
    return StreamsGroup(cluster, {alias: cluster.create(alias, *[[1]] * count) for alias, count in (partitions or {"a": 4}).items()})
