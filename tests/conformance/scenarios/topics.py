"""Topics and partitions are made, extended, moved and deleted, or not, and why not."""

from broker import scenario
from protocol import NO_UUID, versions

NOWHERE = "0b6e5a2c-1d3f-4e57-8a9b-0c1d2e3f4a5b"


def new(name, partitions=1, replicas=1, assignments=(), **configs):
    settings = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
    assigned = [{"partition_index": number, "broker_ids": brokers} for number, brokers in assignments]
    return {"name": name, "num_partitions": partitions, "replication_factor": replicas, "assignments": assigned, "configs": settings}


@scenario
def create_topics(broker):
    broker.topic("there")
    broker.topic("with.dot")
    made = [f"create-topics-{which}{version}" for which in ("", "good-") for version in versions("CreateTopics")]
    broker.remove(*made, "only-validated")
    for version in versions("CreateTopics"):
        for case, topics in {
            "": [new(f"create-topics-{version}", 2, retention_ms="1000")],
            "there is one": [new("create-topics-there")],
            "the same name twice": [new("twice"), new("twice")],
            "a name that is none": [new(name) for name in ("", ".", "..", "a b", "a/b", "x" * 250, "ü")],
            "a name that collides": [new("create-topics-with_dot")],
            "no partitions": [new("a", 0)],
            "fewer than no partitions": [new("a", -2)],
            "no replicas": [new("a", 1, 0)],
            "fewer than no replicas": [new("a", 1, -2)],
            "more replicas than brokers": [new("a", 1, 2)],
            "an unknown config": [new("a", no_such="1")],
            "a value that is none": [new("a", retention_ms="soon")],
            "a value out of range": [new("a", retention_ms="-2")],
            "a null value": [new("a", retention_ms=None)],
            "counts beside an assignment": [new("a", 1, 1, [(0, [1])])],
            "a broker twice": [new("a", -1, -1, [(0, [1, 1])])],
            "an unknown broker": [new("a", -1, -1, [(0, [9])])],
            "partitions from 1 on": [new("a", -1, -1, [(1, [1])])],
            "a partition twice": [new("a", -1, -1, [(0, [1]), (0, [1])])],
            "no brokers": [new("a", -1, -1, [(0, [])])],
            "one good, one bad": [new(f"create-topics-good-{version}"), new("a b")],
            "nothing": [],
        }.items():
            broker.ask("CreateTopics", version, case, topics=topics, timeout_ms=20_000)
        for case, topic in {
            "": new("only-validated"), "the defaults": new("only-validated", -1, -1), "an assignment": new("only-validated", -1, -1, [(0, [1]), (1, [1])]),
            "there is one": new("create-topics-there"), "a bad config": new("only-validated", retention_ms="soon"),
        }.items():
            broker.ask("CreateTopics", version, f"only validated, {case}", topics=[topic], timeout_ms=20_000, validate_only=True)
    broker.ask("Metadata", 12, "nothing was made of what was only validated", topics=[{"name": "only-validated"}], allow_auto_topic_creation=False)


@scenario
def delete_topics(broker):
    def gone(name):
        return broker.do("Metadata", topics=[{"name": name}], allow_auto_topic_creation=False)["topics"][0]["error_code"] == 3

    for version in versions("DeleteTopics"):
        topic = broker.topic(f"{version}")
        by_id = version >= 6

        def named(*names):
            return {"topics": [{"name": name} for name in names]} if by_id else {"topic_names": names}
        broker.ask("DeleteTopics", version, "an unknown topic", **named("no-such"), timeout_ms=20_000)
        broker.ask("DeleteTopics", version, "twice", **named(topic, topic), timeout_ms=20_000)
        broker.ask("DeleteTopics", version, "nothing", **named(), timeout_ms=20_000)
        if by_id:
            identity = broker.topic_id(topic)
            for case, state in {
                "an unknown id": {"topic_id": NOWHERE, "name": None}, "neither name nor id": {"topic_id": NO_UUID, "name": None},
                "name and id": {"topic_id": identity, "name": topic},
            }.items():
                broker.ask("DeleteTopics", version, case, topics=[state], timeout_ms=20_000)
            broker.ask("DeleteTopics", version, "by name and by id", topics=[{"name": topic}, {"name": None, "topic_id": identity}], timeout_ms=20_000)
            broker.ask("DeleteTopics", version, "by id", topics=[{"topic_id": identity, "name": None}], timeout_ms=20_000)
        else:
            broker.ask("DeleteTopics", version, **named(topic), timeout_ms=20_000)
        broker.until("the topic to be gone", lambda: gone(topic))


@scenario
def create_partitions(broker):
    def more(name, count, assignments=None):
        return {"name": name, "count": count, "assignments": None if assignments is None else [{"broker_ids": one} for one in assignments]}

    for version in versions("CreatePartitions"):
        topic = broker.topic(f"{version}", partitions=2)
        for case, topics in {
            "an unknown topic": [more("no-such", 5)], "as many as there are": [more(topic, 2)], "fewer": [more(topic, 1)],
            "none": [more(topic, 0)], "fewer than none": [more(topic, -1)], "a topic twice": [more(topic, 3), more(topic, 4)],
            "too few assignments": [more(topic, 4, [[1]])], "too many assignments": [more(topic, 3, [[1], [1]])],
            "no assignments": [more(topic, 3, [])], "an unknown broker": [more(topic, 3, [[9]])], "a broker twice": [more(topic, 3, [[1, 1]])],
            "no brokers": [more(topic, 3, [[]])], "nothing": [],
        }.items():
            broker.ask("CreatePartitions", version, case, topics=topics, timeout_ms=20_000)
        broker.ask("CreatePartitions", version, "only validated", topics=[more(topic, 3)], timeout_ms=20_000, validate_only=True)
        broker.ask("CreatePartitions", version, topics=[more(topic, 3)], timeout_ms=20_000)
        broker.ask("CreatePartitions", version, "assigned", topics=[more(topic, 5, [[1], [1]])], timeout_ms=20_000)
        broker.until("the partitions", lambda: len(broker.do("Metadata", topics=[{"name": topic}])["topics"][0]["partitions"]) == 5)
        broker.ask("Metadata", 12, f"made by {version}", topics=[{"name": topic}])


@scenario
def moves(broker):
    topic = broker.topic(partitions=2)

    def placed(topic, partition, replicas):
        return [{"name": topic, "partitions": [{"partition_index": partition, "replicas": replicas}]}]

    for version in versions("AlterPartitionReassignments"):
        for case, topics in {
            "where it is": placed(topic, 0, [1]), "to an unknown broker": placed(topic, 0, [9]), "to nobody": placed(topic, 0, []),
            "to a broker twice": placed(topic, 0, [1, 1]), "below 0": placed(topic, 0, [-1]), "an unknown partition": placed(topic, 7, [1]),
            "an unknown topic": placed("no-such", 0, [1]), "cancelled, where nothing moves": placed(topic, 0, None),
        }.items():
            broker.ask("AlterPartitionReassignments", version, case, topics=topics)
    broker.ask("ListPartitionReassignments", 0, "all")
    broker.ask("ListPartitionReassignments", 0, "of a topic", topics=[{"name": topic, "partition_indexes": [0, 1]}])
    broker.ask("ListPartitionReassignments", 0, "of what is not there", topics=[{"name": "no-such", "partition_indexes": [0]}])


@scenario
def elect_leaders(broker):
    topic = broker.topic(partitions=2)
    for version in versions("ElectLeaders"):
        for kind in (0, 1) if version else (0,):
            for case, partitions in {
                "": [{"topic": topic, "partitions": [0, 1]}], "unknown": [{"topic": topic, "partitions": [7]}, {"topic": "no-such", "partitions": [0]}],
                "nothing": [],
            }.items():
                broker.ask("ElectLeaders", version, f"type {kind}, {case}", election_type=kind, topic_partitions=partitions)
        if version:
            broker.ask("ElectLeaders", version, "a type that is none", election_type=5, topic_partitions=[{"topic": topic, "partitions": [0]}])


@scenario
def topics_without_partitions(broker):
    """Some answers name such a topic, others do not."""
    topic = broker.topic()
    for case, name, identity in (("of a topic", topic, broker.topic_id(topic)), ("of none", "no-such", NOWHERE)):
        named = {"name": name, "partitions": []}
        by_id = {**named, "topic_id": identity}
        for api, fields in {
            "Produce": {"acks": -1, "timeout_ms": 1000, "topic_data": [{"name": name, "topic_id": identity, "partition_data": []}]},
            "Fetch": {"max_wait_ms": 0, "topics": [{"topic": name, "topic_id": identity, "partitions": []}]},
            "ListOffsets": {"topics": [named]},
            "OffsetForLeaderEpoch": {"topics": [{"topic": name, "partitions": []}]},
            "DeleteRecords": {"topics": [named], "timeout_ms": 1000},
            "OffsetCommit": {"group_id": "g", "topics": [by_id]},
            "OffsetDelete": {"group_id": "never-created", "topics": [named]},
            "DescribeProducers": {"topics": [{"name": name, "partition_indexes": []}]},
            "AlterPartitionReassignments": {"topics": [named]},
            "ListPartitionReassignments": {"topics": [{"name": name, "partition_indexes": []}]},
            "ElectLeaders": {"topic_partitions": [{"topic": name, "partitions": []}], "timeout_ms": 1000},
        }.items():
            for version in versions(api):
                broker.ask(api, version, case, **fields)
