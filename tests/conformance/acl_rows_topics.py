"""The rows of the ACL matrix for records, topics and configs."""

import records
from acl_probe import Probe, Topic, row
from secure_client import Message

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
LATEST, EARLIEST = -1, -2


def offset(probe: Probe, topic: Topic, timestamp: int) -> int:
    topics = [{"name": topic.name, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
    return probe.admin.call("ListOffsets", 6, replica_id=-1, topics=topics)["topics"][0]["partitions"][0]["offset"]


def partition_counts(probe: Probe, *names: str) -> list[Message]:
    probe.settle()
    topics = probe.admin.call("Metadata", 12, topics=[{"name": name} for name in names], allow_auto_topic_creation=False)["topics"]
    return [{"name": topic["name"], "partitions": len(topic["partitions"])} for topic in topics]


def send_records(probe: Probe, case: str, topics: list[Topic], **fields: object) -> None:
    def view(response: Message) -> None:
        for topic in response["responses"]:
            for partition in topic["partition_responses"]:
                partition["base_offset"] = min(partition["base_offset"], 0)

    partitions = [{"index": index, "records": records.batch(b"value")} for index in (0, 7)]
    data = [{"name": topic.name, "topic_id": topic.id, "partition_data": partitions} for topic in topics]
    before = [offset(probe, topic, LATEST) for topic in (probe.own, probe.other)]
    probe.ask(case, view, acks=-1, timeout_ms=30_000, topic_data=data, **fields)
    appended = [offset(probe, topic, LATEST) - end for topic, end in zip((probe.own, probe.other), before, strict=True)]
    probe.note(f"{case}, records appended", appended)


@row("Produce", "Write Topic")
def produce(probe: Probe) -> None:
    send_records(probe, "four topics", probe.topics())


@row("Produce", "Write Topic", versions=(9,))
def produce_without_acks(probe: Probe) -> None:
    """An error closes the connection, since there is no response."""
    for topic in probe.own, probe.other:
        data = [{"name": topic.name, "partition_data": [{"index": 0, "records": records.batch(b"value")}]}]
        probe.user.send("Produce", probe.version, acks=0, timeout_ms=30_000, topic_data=data)
        probe.ask(f"the request after one for {topic.name}", acks=1, timeout_ms=30_000, topic_data=[])


@row("Produce", "Write Topic", "Write TransactionalId", versions=(9, 13))
def produce_in_transaction(probe: Probe) -> None:
    """The partition does not exist: the checks of ACLs come before that of the partition."""
    batch = records.batch(b"value", attributes=0x10, producer_id=1, producer_epoch=0, base_sequence=0)
    data = [{"name": topic.name, "topic_id": topic.id, "partition_data": [{"index": 7, "records": batch}]} for topic in probe.topics()]
    for case, transactional_id in ("own id", probe.name("own-id")), ("other id", probe.name("other-id")), ("no id", None):
        probe.ask(case, transactional_id=transactional_id, acks=-1, timeout_ms=30_000, topic_data=data)


def fetched(topics: list[Topic], partitions: tuple[int, ...] = (0, 7)) -> list[Message]:
    wanted = [{"partition": index, "fetch_offset": 0, "partition_max_bytes": 1 << 20} for index in partitions]
    return [{"topic": topic.name, "topic_id": topic.id, "partitions": wanted} for topic in topics]


def count_records(response: Message) -> None:
    for topic in response["responses"]:
        for partition in topic["partitions"]:
            partition["batch_count"] = len(records.read_batches(partition.pop("records") or b""))


@row("Fetch", "Read Topic")
def fetch(probe: Probe) -> None:
    probe.ask("", count_records, topics=fetched(probe.topics()))


@row("Fetch", "Read Topic", versions=(12, 18))
def fetch_in_session(probe: Probe) -> None:
    first = probe.ask("full", count_records, session_epoch=0, topics=fetched([probe.own], (0,)))
    session = first["session_id"]
    probe.ask("a topic is added", count_records, session_id=session, session_epoch=1, topics=fetched([probe.other], (0,)))
    probe.ask("no change", count_records, session_id=session, session_epoch=2)


@row("Fetch", "ClusterAction Cluster", "Read Topic", versions=(12, 18))
def fetch_as_replica(probe: Probe) -> None:
    def view(response: Message) -> None:
        count_records(response)
        # Leaders push records to their followers, so Millrace gives no leader hint here.
        response.pop("node_endpoints", None)
        for topic in response["responses"]:
            for partition in topic["partitions"]:
                del partition["current_leader"]

    replica = {"replica_id": 2} if probe.version < 15 else {"replica_state": {"replica_id": 2, "replica_epoch": 1}}
    probe.ask("", view, topics=fetched(probe.topics(), (0,)), **replica)


@row("ListOffsets", "Describe Topic")
def list_offsets(probe: Probe) -> None:
    partitions = [{"partition_index": index, "timestamp": LATEST} for index in (0, 7)]
    probe.ask(replica_id=-1, topics=[{"name": topic.name, "partitions": partitions} for topic in probe.topics()])


@row("OffsetForLeaderEpoch", "Describe Topic", "ClusterAction Cluster")
def offset_for_leader_epoch(probe: Probe) -> None:
    probe.ask(topics=[{"topic": topic.name, "partitions": [{"partition": 0, "leader_epoch": 0}]} for topic in probe.topics()])


@row("DeleteRecords", "Delete Topic")
def delete_records(probe: Probe) -> None:
    topics = [probe.topic(probe.fresh("own-topic")), *probe.topics()[1:]]
    probe.ask(topics=[{"name": topic.name, "partitions": [{"partition_index": 0, "offset": 1}]} for topic in topics], timeout_ms=30_000)
    probe.note("log start offsets", [offset(probe, topic, EARLIEST) for topic in topics[:2]])


@row("DescribeProducers", "Read Topic")
def describe_producers(probe: Probe) -> None:
    probe.ask(topics=[{"name": name, "partition_indexes": [0, 7]} for name in [*(topic.name for topic in probe.topics()), "a b"]])


@row("InitProducerId", "IdempotentWrite Cluster", "Write Topic")
def init_producer_id(probe: Probe) -> None:
    probe.ask(transactional_id=None, transaction_timeout_ms=60_000)


@row("InitProducerId", "Write TransactionalId", versions=(0, 5))
def init_transactions(probe: Probe) -> None:
    for name in "own-id", "other-id":
        probe.ask(name, transactional_id=probe.name(name), transaction_timeout_ms=-1)


@row("Metadata", "Describe Topic")
def metadata(probe: Probe) -> None:
    fields = {"allow_auto_topic_creation": False, "include_cluster_authorized_operations": True}
    fields["include_topic_authorized_operations"] = True
    # Older versions always create topics.
    topics = probe.topics() if probe.version >= 4 else [probe.own, probe.other]
    probe.ask("by name", topics=[{"name": topic.name} for topic in topics], **fields)
    probe.ask("all topics", topics=None if probe.version else [], **fields)
    if probe.version >= 12:
        probe.ask("by id", topics=[{"name": None, "topic_id": topic.id} for topic in topics], **fields)
        probe.ask("an invalid name", topics=[{"name": "a b"}], **fields)


@row("Metadata", "Create Topic", "Create Cluster", "Describe Topic", versions=(1, 13))
def metadata_creates_topics(probe: Probe) -> None:
    def view(response: Message) -> None:
        # Whether a new topic is ready in time for the response does not depend on ACLs.
        response["topics"] = [
            {"name": topic["name"], "error_code": "created"} if topic["error_code"] in (0, 3, 5) else topic for topic in response["topics"]
        ]

    probe.ask("", view, topics=[{"name": probe.fresh(name)} for name in ("own-new", "other-new")], include_topic_authorized_operations=True)


@row("DescribeTopicPartitions", "Describe Topic")
def describe_topic_partitions(probe: Probe) -> None:
    names = [{"name": topic.name} for topic in probe.topics()]
    probe.ask("by name", topics=names)
    probe.ask("all topics", topics=[])
    probe.ask("one partition at a time", topics=names, response_partition_limit=1)
    probe.ask("from a cursor", topics=names, cursor={"topic_name": probe.own.name, "partition_index": 0})


@row("CreateTopics", "Create Topic", "Create Cluster", "DescribeConfigs Topic")
def create_topics(probe: Probe) -> None:
    def view(response: Message) -> None:
        for topic in response["topics"]:
            if topic.get("configs"):
                topic["configs"] = [config for config in topic["configs"] if config["name"] == "retention.ms"]

    new = [probe.fresh("own-new"), probe.fresh("other-new")]
    topics = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in (*new, probe.own.name, probe.other.name, "a b")]
    if probe.version < 7:
        probe.ask("validate only", view, topics=topics, validate_only=True)
        return
    probe.ask("a name twice", view, topics=topics[:2] * 2)
    probe.ask("", view, topics=topics)
    probe.note("topics afterwards", partition_counts(probe, *new))


@row("DeleteTopics", "Delete Topic", "Delete Cluster", versions=(1, 6))
def delete_topics(probe: Probe) -> None:
    for case in ("by name", "by id") if probe.version >= 6 else ("by name",):
        topics = [probe.topic(probe.fresh("own-topic")), probe.topic(probe.fresh("other-topic")), *probe.topics()[2:]]
        entries = [{"name": topic.name} if case == "by name" else {"topic_id": topic.id} for topic in topics]
        probe.ask(case, topics=entries, topic_names=[topic.name for topic in topics], timeout_ms=30_000)
        probe.note(f"{case}, topics afterwards", partition_counts(probe, topics[0].name, topics[1].name))


@row("CreatePartitions", "Alter Topic")
def create_partitions(probe: Probe) -> None:
    names = [probe.topic(probe.fresh("own-topic")).name, *(topic.name for topic in probe.topics()[1:])]
    probe.ask(topics=[{"name": name, "count": 2, "assignments": None} for name in names], timeout_ms=30_000)
    probe.note("topics afterwards", partition_counts(probe, *names[:2]))


def config_resources(probe: Probe) -> list[tuple[int, str, str, str]]:
    """The type and name of each resource, and a key with a valid value."""
    return [
        *((TOPIC, topic.name, "retention.ms", "86400000") for topic in probe.topics()),
        *((GROUP, probe.name(name), "consumer.session.timeout.ms", "50000") for name in ("own-group", "other-group")),
        *((BROKER, name, "log.retention.ms", "86400000") for name in ("1", "")),
    ]


@row("DescribeConfigs", "DescribeConfigs Topic", "DescribeConfigs Group", "DescribeConfigs Cluster", versions=(1, 4))
def describe_configs(probe: Probe) -> None:
    resources = [(kind, name, key) for kind, name, key, _ in config_resources(probe)]
    resources += [(BROKER_LOGGER, "1", "no.such.logger"), (CLIENT_METRICS, "missing", "no.such.key")]
    probe.ask(resources=[{"resource_type": kind, "resource_name": name, "configuration_keys": [key]} for kind, name, key in resources])


def alter(probe: Probe, **operation: int) -> None:
    resources = [
        {"resource_type": kind, "resource_name": name, "configs": [{"name": key, "value": value, **operation}]}
        for kind, name, key, value in config_resources(probe)
    ]
    probe.ask("validate only", resources=resources, validate_only=True)
    # Kafka does not respond to an AlterConfigs request that names a resource twice.
    if operation:
        probe.ask("a resource twice", resources=resources[:2] * 2, validate_only=True)
    names = [probe.topic(probe.fresh("own-topic")).name, probe.other.name]
    probe.ask("two topics", resources=[resources[0] | {"resource_name": name} for name in names])
    probe.settle()
    wanted = [{"resource_type": TOPIC, "resource_name": name, "configuration_keys": ["retention.ms"]} for name in names]
    results = probe.admin.call("DescribeConfigs", 4, resources=wanted)["results"]
    probe.note("values afterwards", [{"name": result["resource_name"], "value": result["configs"][0]["value"]} for result in results])


@row("AlterConfigs", "AlterConfigs Topic", "AlterConfigs Group", "AlterConfigs Cluster")
def alter_configs(probe: Probe) -> None:
    alter(probe)


@row("IncrementalAlterConfigs", "AlterConfigs Topic", "AlterConfigs Group", "AlterConfigs Cluster")
def incremental_alter_configs(probe: Probe) -> None:
    alter(probe, config_operation=0)


@row("ListConfigResources", "DescribeConfigs Cluster")
def list_config_resources(probe: Probe) -> None:
    def view(response: Message) -> None:
        response["config_resources"] = [it for it in response["config_resources"] if it["resource_name"] in names]

    names = (probe.own.name, probe.other.name, "1")
    probe.ask("", view, resource_types=[TOPIC, BROKER])
