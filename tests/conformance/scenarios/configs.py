"""Every setting as tools see it: names, defaults, types and sources; what may be set, and to what."""

import real
from broker import scenario
from protocol import versions
from scenarios.offsets_of_groups import ready

TOPIC, BROKER, LOGGER, METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = 0, 1, 2, 3
LIST = "leader.replication.throttled.replicas"
LONG_MAX, INT_MAX = 2**63 - 1, 2**31 - 1

# By topic key: values that someone may set, good, odd and bad ones.
NUMBERS = ("0", "1", "-1", "-2", "14", "1048576", str(INT_MAX), str(INT_MAX + 1), str(LONG_MAX), str(LONG_MAX + 1), "", " 5 ", "+5", "1e3", "0x10", "soon", "0.5")
TRUTHS = ("true", "false", "TRUE", " true ", "yes", "1", "")
VALUES = {
    "cleanup.policy": ("delete", "compact", "compact,delete", "delete,compact", "compact, delete", "delete,delete", "", "none", "DELETE", "delete,"),
    "compression.type": ("producer", "uncompressed", "none", "gzip", "snappy", "lz4", "zstd", "GZIP", "", "br"),
    "compression.gzip.level": ("-1", "0", "1", "9", "10"), "compression.lz4.level": ("0", "1", "17", "18"),
    "compression.zstd.level": ("-131073", "-131072", "0", "22", "23"),
    "delete.retention.ms": NUMBERS, "errors.deadletterqueue.topic.name": ("a",), "file.delete.delay.ms": NUMBERS, "flush.messages": NUMBERS, "flush.ms": NUMBERS,
    "follower.replication.throttled.replicas": ("", "*", "0:1", "0:1,1:1", "0", "a:b", "none"),
    "index.interval.bytes": NUMBERS, "leader.replication.throttled.replicas": ("", "*", "0:1", "a"),
    "local.retention.bytes": NUMBERS, "local.retention.ms": NUMBERS, "max.compaction.lag.ms": NUMBERS, "max.message.bytes": NUMBERS,
    "message.timestamp.after.max.ms": NUMBERS, "message.timestamp.before.max.ms": NUMBERS,
    "message.timestamp.type": ("CreateTime", "LogAppendTime", "createtime", " CreateTime ", ""),
    "min.cleanable.dirty.ratio": ("0", "0.5", "1", "1.1", "-0.1", "", "half", "1e-1"), "min.compaction.lag.ms": NUMBERS, "min.insync.replicas": NUMBERS,
    "preallocate": TRUTHS, "remote.log.copy.disable": TRUTHS, "remote.log.delete.on.disable": TRUTHS, "remote.storage.enable": TRUTHS,
    "retention.bytes": NUMBERS, "retention.ms": NUMBERS, "segment.bytes": NUMBERS, "segment.index.bytes": NUMBERS, "segment.jitter.ms": NUMBERS,
    "segment.ms": NUMBERS, "unclean.leader.election.enable": TRUTHS, "message.format.version": ("3.0",), "no.such.key": ("1",), "": ("1",),
}


def described(broker, version, case, kind, name, keys=None, **fields):
    return broker.ask("DescribeConfigs", version, case, resources=[
        {"resource_type": kind, "resource_name": name, "configuration_keys": keys}], **fields)


def change(kind, name, *configs):
    return [{"resource_type": kind, "resource_name": name, "configs": [
        {"name": key, "config_operation": operation, "value": value} for key, operation, value in configs]}]


@scenario
def describe_topic(broker):
    topic = broker.topic(retention_ms=5000)
    described(broker, 4, "everything", TOPIC, topic, include_synonyms=True, include_documentation=True)
    for version in versions("DescribeConfigs"):
        keys = ["retention.ms", "cleanup.policy", "no.such.key"]
        described(broker, version, "some", TOPIC, topic, keys, include_synonyms=True)
        described(broker, version, "without synonyms", TOPIC, topic, keys)
        described(broker, version, "with documentation", TOPIC, topic, keys, include_documentation=True)
        described(broker, version, "an unknown topic", TOPIC, "no-such")
        described(broker, version, "a name that is none", TOPIC, "a b")
        described(broker, version, "no name", TOPIC, "")
        described(broker, version, "a type that is none", 7, topic)
    broker.ask("DescribeConfigs", 4, "twice", resources=[{"resource_type": TOPIC, "resource_name": topic, "configuration_keys": ["retention.ms"]}] * 2)


@scenario
def describe_broker(broker):
    answer = broker.do("DescribeConfigs", include_synonyms=True, include_documentation=True, resources=[
        {"resource_type": BROKER, "resource_name": "1", "configuration_keys": None}])
    started_with = {line.partition("=")[0] for line in real.SETTINGS.splitlines()}
    for entry in broker.normal.answer(answer["results"][0]["configs"]):
        if entry["name"] not in started_with:
            broker.note(f"'{entry['name']}'", entry)
    for version in versions("DescribeConfigs"):
        keys = ["log.retention.ms", "node.id", "num.partitions", "no.such.key"]
        described(broker, version, "some", BROKER, "1", keys, include_synonyms=True)
        for name in ("", "2", "a", "-1"):
            described(broker, version, f"broker '{name}'", BROKER, name, keys)


@scenario
def describe_others(broker):
    """Loggers, subscriptions to clients' metrics, and groups."""
    topic = broker.topic()
    for kind, names in {METRICS: ("no-such", ""), GROUP: ("no-such", "")}.items():
        for name in names:
            described(broker, 4, f"type {kind}, '{name}'", kind, name, include_synonyms=True)
    for name in ("", "2"):
        described(broker, 4, f"loggers of broker '{name}'", LOGGER, name)
    for version in versions("ListConfigResources"):
        for kinds in ([], [METRICS], [GROUP], [LOGGER], [BROKER], [7]):
            if version or not kinds:
                answer = broker.plain("ListConfigResources", version, {"resource_types": kinds})
                found = [[one.get("resource_type"), one["resource_name"]] for one in answer["config_resources"]]
                mine = [[kind, name] for kind, name in found if kind != TOPIC or name == topic]
                broker.note(f"ListConfigResources {version}: types {kinds}", [answer["error_code"], sorted(mine)])


@scenario
def group_settings(broker):
    """What may be set for a single group, and what one of its members is told then."""
    group, session, interval = "configured", "consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"
    bounds = {session: ("44999", "45000", " 60000 ", "60001", "soon", ""), interval: ("4999", "5000", "15000", "15001"),
              "consumer.assignment.interval.ms": ("-1", "0", "15000", "15001"), "no.such.key": ("1",), "": ("1",)}
    for key, values in bounds.items():
        for value in values:
            answer = broker.do("IncrementalAlterConfigs", resources=change(GROUP, group, (key, SET, value)), validate_only=True)
            broker.note(f"'{key}' / '{value}'", answer["responses"][0]["error_code"])
    broker.ask("IncrementalAlterConfigs", 1, "no group", resources=change(GROUP, "", (session, SET, "50000")), validate_only=False)
    broker.ask("IncrementalAlterConfigs", 1, "appended", resources=change(GROUP, group, (session, APPEND, "50000")), validate_only=False)
    broker.ask("IncrementalAlterConfigs", 1, "set", resources=change(GROUP, group, (session, SET, "50000"), (interval, SET, "7000")), validate_only=False)
    described(broker, 4, "what is set", GROUP, group, [session, interval, "consumer.assignment.interval.ms"], include_synonyms=True)
    described(broker, 4, "another group", GROUP, "other", [session], include_synonyms=True)
    broker.ask("ListConfigResources", 1, "groups", resource_types=[GROUP])
    ready(broker)
    member = {"group_id": group, "member_id": "A" * 22}
    told = broker.do("ConsumerGroupHeartbeat", **member, member_epoch=0, rebalance_timeout_ms=10_000, subscribed_topic_names=["none"], topic_partitions=[])
    broker.note("a member is to be heard of after", told["heartbeat_interval_ms"])
    broker.do("ConsumerGroupHeartbeat", **member, member_epoch=-1)
    broker.ask("IncrementalAlterConfigs", 1, "deleted", resources=change(GROUP, group, (session, DELETE, None)), validate_only=False)
    broker.ask("AlterConfigs", 2, "replaced by nothing", resources=[{"resource_type": GROUP, "resource_name": group, "configs": []}], validate_only=False)
    described(broker, 4, "what is left", GROUP, group, [session, interval], include_synonyms=True)
    broker.ask("ListConfigResources", 1, "no groups", resource_types=[GROUP])


@scenario
def topic_values(broker):
    """Whether a topic takes a value, key by key; none is kept."""
    topic = broker.topic()
    for key, values in VALUES.items():
        verdicts = {}
        for value in values:
            answer = broker.do("IncrementalAlterConfigs", resources=change(TOPIC, topic, (key, SET, value)), validate_only=True)
            verdicts[value] = [answer["responses"][0]["error_code"], answer["responses"][0]["error_message"]]
        broker.note(f"'{key}'", verdicts)


@scenario
def broker_values(broker):
    """Which keys of brokers may change while they run: for one of them, and for all."""
    known = broker.do("DescribeConfigs", resources=[{"resource_type": BROKER, "resource_name": "1", "configuration_keys": None}])
    # Other words for `broker 1`'s own values: what it has may be set again, if it may be set at all.
    for name in ("1", ""):
        verdicts = {}
        for entry in sorted(known["results"][0]["configs"], key=lambda entry: entry["name"]):
            if entry["value"] is not None and entry["name"] in CHANGED:
                answer = broker.do("IncrementalAlterConfigs", resources=change(BROKER, name, (entry["name"], SET, entry["value"])), validate_only=True)
                verdicts[entry["name"]] = answer["responses"][0]["error_code"]
        broker.note(f"the values of now, for broker '{name}'", verdicts)
    for name in ("1", ""):
        verdicts = {}
        for key, value in CHANGED.items():
            answer = broker.do("IncrementalAlterConfigs", resources=change(BROKER, name, (key, SET, value)), validate_only=True)
            verdicts[key] = [answer["responses"][0]["error_code"], answer["responses"][0]["error_message"]]
        broker.note(f"others, for broker '{name}'", verdicts)


# What operators change while brokers run, and some that take a restart.
CHANGED = {
    "advertised.listeners": "PLAINTEXT://127.0.0.1:9", "auto.create.topics.enable": "false", "background.threads": "12", "compression.type": "gzip",
    "connections.max.idle.ms": "1000", "default.replication.factor": "2", "follower.replication.throttled.rate": "1000",
    "leader.replication.throttled.rate": "1000", "listeners": "PLAINTEXT://127.0.0.1:9", "log.cleaner.threads": "2", "log.cleanup.policy": "compact",
    "log.dirs": "/tmp", "log.flush.interval.messages": "5", "log.flush.interval.ms": "5", "log.message.timestamp.type": "LogAppendTime",
    "log.retention.bytes": "5", "log.retention.hours": "5", "log.retention.minutes": "5", "log.retention.ms": "5", "log.roll.ms": "5", "log.segment.bytes": "1048576",
    "max.connection.creation.rate": "100", "max.connections": "1000", "max.connections.per.ip": "100", "max.connections.per.ip.overrides": "127.0.0.1:5",
    "message.max.bytes": "5000", "min.insync.replicas": "2", "node.id": "5", "num.io.threads": "12", "num.network.threads": "4", "num.partitions": "5",
    "num.recovery.threads.per.data.dir": "4", "num.replica.fetchers": "2", "offsets.retention.minutes": "5", "replica.lag.time.max.ms": "5000",
    "unclean.leader.election.enable": "true", "no.such.key": "1", "log.segment.delete.delay.ms": "5000", "producer.id.expiration.ms": "5000",
    "remote.log.manager.copier.thread.pool.size": "5", "log.index.interval.bytes": "5000", "log.preallocate": "true", "quota.window.num": "5",
}


@scenario
def incremental(broker):
    topic = broker.topic(retention_ms=5000)

    def ask(version, case, *configs, name=topic, kind=TOPIC, **fields):
        broker.ask("IncrementalAlterConfigs", version, case, resources=change(kind, name, *configs), **fields)
        broker.settle(0.05)
        described(broker, 4, f"after {version}, {case}", TOPIC, topic, ["retention.ms", LIST, "segment.ms"], include_synonyms=True)

    for version in versions("IncrementalAlterConfigs"):
        ask(version, "set", ("retention.ms", SET, "7000"))
        ask(version, "only validated", ("retention.ms", SET, "8000"), validate_only=True)
        ask(version, "one good, one bad", ("segment.ms", SET, "9000"), ("retention.ms", SET, "soon"))
        ask(version, "a key twice", ("segment.ms", SET, "9000"), ("segment.ms", SET, "9001"))
        ask(version, "null", ("segment.ms", SET, None))
        ask(version, "appended to what is no list", ("segment.ms", APPEND, "1"))
        ask(version, "subtracted from what is no list", ("segment.ms", SUBTRACT, "1"))
        ask(version, "appended", (LIST, APPEND, "0:1"))
        ask(version, "appended again", (LIST, APPEND, "0:1,1:1"))
        ask(version, "subtracted", (LIST, SUBTRACT, "1:1"))
        ask(version, "subtracted again", (LIST, SUBTRACT, "1:1"))
        ask(version, "all subtracted", (LIST, SUBTRACT, "0:1"))
        ask(version, "deleted", ("retention.ms", DELETE, None), (LIST, DELETE, None))
        ask(version, "deleted again", ("retention.ms", DELETE, None))
        ask(version, "an unknown key deleted", ("no.such.key", DELETE, None))
        ask(version, "an operation that is none", ("retention.ms", 9, "1"))
        ask(version, "nothing")
        ask(version, "an unknown topic", ("retention.ms", SET, "1"), name="no-such")
        ask(version, "an unknown broker", ("num.partitions", SET, "1"), name="7", kind=BROKER)
        ask(version, "a broker that is no number", ("num.partitions", SET, "1"), name="a", kind=BROKER)
        ask(version, "a type that is none", ("retention.ms", SET, "1"), kind=7)
        broker.ask("IncrementalAlterConfigs", version, "a topic twice", resources=change(TOPIC, topic, ("retention.ms", SET, "1")) * 2)
        broker.ask("IncrementalAlterConfigs", version, "no resources", resources=[])


@scenario
def refusals_in_order(broker):
    """Where both the resource and its configuration are wrong, one of them is told."""
    wrong = {"an unknown key": ("no.such.key", SET, "1"), "a bad value": ("segment.ms", SET, "soon"), "null": ("segment.ms", SET, None),
             "an operation that is none": ("segment.ms", 9, "1"), "an unknown key deleted": ("no.such.key", DELETE, None),
             "appended to what is no list": ("segment.ms", APPEND, "1")}
    for kind, name in ((TOPIC, "no-such"), (TOPIC, "a b"), (TOPIC, ""), (BROKER, "7"), (BROKER, "a")):
        for case, one in wrong.items():
            for only_validated in (False, True):
                broker.ask("IncrementalAlterConfigs", 1, f"{case}, of {kind} '{name}'" + ", only validated" * only_validated,
                           resources=change(kind, name, one), validate_only=only_validated)
        for key, value in (("no.such.key", "1"), ("segment.ms", "soon"), ("segment.ms", None)):
            broker.ask("AlterConfigs", 2, f"{key}={value}, of {kind} '{name}'", resources=[
                {"resource_type": kind, "resource_name": name, "configs": [{"name": key, "value": value}]}])


@scenario
def altered(broker):
    """AlterConfigs replaces everything that a resource has."""
    topic = broker.topic(retention_ms=5000)

    def ask(version, case, *configs, name=topic, kind=TOPIC, **fields):
        given = [{"name": key, "value": value} for key, value in configs]
        broker.ask("AlterConfigs", version, case, resources=[{"resource_type": kind, "resource_name": name, "configs": given}], **fields)
        broker.settle(0.05)
        described(broker, 4, f"after {version}, {case}", TOPIC, topic, ["retention.ms", "segment.ms"])

    for version in versions("AlterConfigs"):
        ask(version, "one", ("segment.ms", "9000"))
        ask(version, "only validated", ("segment.ms", "8000"), validate_only=True)
        ask(version, "a bad value", ("segment.ms", "soon"))
        ask(version, "an unknown key", ("no.such.key", "1"))
        ask(version, "null", ("segment.ms", None))
        ask(version, "a key twice", ("segment.ms", "1000"), ("segment.ms", "2000"))
        ask(version, "nothing")
        ask(version, "an unknown topic", ("segment.ms", "1"), name="no-such")


@scenario
def precedence(broker):
    """A topic's value goes before one broker's, that before the one of all brokers, and that before the default."""
    topic = broker.topic()
    keys = ["retention.ms", "max.message.bytes", "segment.bytes"]

    def ask(case, kind, name, *configs):
        broker.ask("IncrementalAlterConfigs", 1, case, resources=change(kind, name, *configs))
        broker.settle()
        described(broker, 4, f"topic after {case}", TOPIC, topic, keys, include_synonyms=True)
        for which in ("1", ""):
            described(broker, 4, f"broker '{which}' after {case}", BROKER, which, ["log.retention.ms", "message.max.bytes"], include_synonyms=True)

    ask("the default of all", BROKER, "", ("log.retention.ms", SET, "90000000"), ("message.max.bytes", SET, "2000000"))
    ask("one broker's own", BROKER, "1", ("log.retention.ms", SET, "80000000"))
    ask("the topic's own", TOPIC, topic, ("retention.ms", SET, "70000000"))
    ask("all taken back", BROKER, "", ("log.retention.ms", DELETE, None), ("message.max.bytes", DELETE, None))
    ask("the broker's too", BROKER, "1", ("log.retention.ms", DELETE, None))


@scenario
def cleanup_policy(broker):
    """Items are appended to the policy and subtracted from it, starting from the default."""
    topic = broker.topic()
    for operation, value in ((APPEND, "compact"), (APPEND, "compact"), (APPEND, "none"), (SUBTRACT, "delete"), (SUBTRACT, "compact"),
                             (APPEND, "compact,delete"), (DELETE, None), (SUBTRACT, "delete")):
        answer = broker.do("IncrementalAlterConfigs", resources=change(TOPIC, topic, ("cleanup.policy", operation, value)))
        broker.settle()
        found = broker.do("DescribeConfigs", resources=[{"resource_type": TOPIC, "resource_name": topic, "configuration_keys": ["cleanup.policy"]}])
        broker.note(f"operation {operation}, '{value}'", [answer["responses"][0]["error_code"], found["results"][0]["configs"][0]["value"]])


@scenario
def compaction_lags(broker):
    """A topic's minimum lag must not exceed its maximum. The brokers' defaults are not checked."""
    low, high = "min.compaction.lag.ms", "max.compaction.lag.ms"
    topic = broker.topic(max_compaction_lag_ms=100)

    def ask(case, kind, name, *configs, validate_only=True):
        answer = broker.do("IncrementalAlterConfigs", resources=change(kind, name, *configs), validate_only=validate_only)["responses"][0]
        broker.note(case, [answer["error_code"], answer["error_message"]])

    def create(case, configs):
        answer = broker.do("CreateTopics", timeout_ms=10_000, validate_only=True, topics=[{
            "name": f"{topic}-new", "num_partitions": 1, "replication_factor": 1,
            "configs": [{"name": key, "value": value} for key, value in configs.items()]}])["topics"][0]
        broker.note(case, [answer["error_code"], answer["error_message"]])

    create("created in conflict", {low: "101", high: "100"})
    ask("equal to the topic's maximum", TOPIC, topic, (low, SET, "100"))
    ask("above the topic's maximum", TOPIC, topic, (low, SET, "101"))
    ask("with the maximum deleted", TOPIC, topic, (low, SET, "101"), (high, DELETE, None))
    for name in ("1", ""):
        ask(f"in conflict for broker '{name}'", BROKER, name, (f"log.cleaner.{low}", SET, "101"), (f"log.cleaner.{high}", SET, "100"))
    ask("a default maximum", BROKER, "", (f"log.cleaner.{high}", SET, "90000000"), validate_only=False)
    broker.settle()
    create("created above the default maximum", {low: "90000001"})
    ask("the default deleted", BROKER, "", (f"log.cleaner.{high}", DELETE, None), validate_only=False)


@scenario
def cleaner_values(broker):
    """The bounds of the log cleaner's broker configs."""
    for key in ("backoff.ms", "dedupe.buffer.size", "delete.retention.ms", "io.max.bytes.per.second", "max.compaction.lag.ms",
                "min.cleanable.ratio", "min.compaction.lag.ms"):
        verdicts = {}
        for value in ("-1", "0", "1", "0.5", "1048576", "1e6", "soon"):
            answer = broker.do("IncrementalAlterConfigs", resources=change(BROKER, "1", (f"log.cleaner.{key}", SET, value)), validate_only=True)
            verdicts[value] = answer["responses"][0]["error_code"]
        broker.note(f"'log.cleaner.{key}'", verdicts)
