"""Kafka's own tools as people type them."""

import re

from broker import scenario
from scenarios.offsets_of_groups import committed
from scenarios.security import remove_quotas, remove_users, wait_for_credentials, wait_for_quotas
from tools import SHELL, said


def typist(broker, sort=False):
    """Types commands for a broker; `drop` names what differs in the numbers that a tool measures. `sort` is for lines in hash order."""
    def run(command, typed="", drop=None, tail=None):
        tool, *arguments = command.split()
        given = [word.replace("BOOTSTRAP", f"127.0.0.1:{broker.address[1]}") for word in arguments]
        status, text = SHELL.run(tool, given, typed)
        lines = said(text, broker.address[1])
        lines = sorted(map(str.strip, lines)) if sort else lines
        lines = [re.sub(drop, "N", line) for line in lines] if drop else lines
        broker.note(command, [status, *(lines[-tail:] if tail else lines)])
    return run


@scenario
def topics(broker):
    run, at = typist(broker), "--bootstrap-server BOOTSTRAP"
    broker.remove("tool-topic", "tool.defaults")
    run(f"kafka-topics {at} --create --topic tool-topic --partitions 2 --config retention.ms=86400000")
    run(f"kafka-topics {at} --create --topic tool-topic")
    run(f"kafka-topics {at} --create --topic tool-topic --if-not-exists")
    run(f"kafka-topics {at} --create --topic tool.defaults")
    run(f"kafka-topics {at} --create --topic tool-bad --replication-factor 5")
    run(f"kafka-topics {at} --describe --topic tool-topic")
    run(f"kafka-topics {at} --describe --topic no-such")
    run(f"kafka-topics {at} --describe --under-replicated-partitions")
    run(f"kafka-topics {at} --alter --topic tool-topic --partitions 3")
    run(f"kafka-topics {at} --alter --topic tool-topic --partitions 1")
    run(f"kafka-topics {at} --list --topic tool.*")
    run(f"kafka-topics {at} --delete --topic tool.defaults")
    run(f"kafka-topics {at} --delete --topic no-such")


@scenario
def configs(broker):
    run, at, topic = typist(broker), "--bootstrap-server BOOTSTRAP", broker.topic()
    run(f"kafka-configs {at} --alter --topic {topic} --add-config retention.ms=5000,segment.ms=6000")
    run(f"kafka-configs {at} --describe --topic {topic}")
    run(f"kafka-configs {at} --describe --topic {topic} --all")
    run(f"kafka-configs {at} --alter --topic {topic} --delete-config retention.ms")
    run(f"kafka-configs {at} --alter --topic {topic} --delete-config retention.ms")
    run(f"kafka-configs {at} --alter --topic {topic} --add-config no.such=1")
    run(f"kafka-configs {at} --alter --topic no-such --add-config segment.ms=6000")
    run(f"kafka-configs {at} --alter --broker-defaults --add-config log.retention.ms=90000000")
    run(f"kafka-configs {at} --alter --broker 1 --add-config message.max.bytes=2000000")
    broker.settle()
    run(f"kafka-configs {at} --describe --broker-defaults")
    run(f"kafka-configs {at} --describe --broker 1")
    run(f"kafka-configs {at} --alter --broker 1 --delete-config message.max.bytes")
    run(f"kafka-configs {at} --alter --broker-defaults --delete-config log.retention.ms")
    run(f"kafka-configs {at} --alter --broker 1 --add-config node.id=5")


@scenario
def records(broker):
    run, at, topic = typist(broker), "--bootstrap-server BOOTSTRAP", broker.topic(partitions=2)
    run(f"kafka-console-producer {at} --topic {topic} --property parse.key=true --property key.separator=:", "k:first\nk:second\nk:third\n")
    run(f"kafka-console-consumer {at} --topic {topic} --from-beginning --max-messages 3 --timeout-ms 20000 --property print.key=true")
    run(f"kafka-console-consumer {at} --topic {topic} --partition 1 --offset earliest --timeout-ms 1000 --property print.offset=true")
    run(f"kafka-get-offsets {at} --topic {topic}")
    run(f"kafka-get-offsets {at} --topic {topic} --time earliest")
    run(f"kafka-get-offsets {at} --topic {topic} --time max-timestamp", drop=r"\d+$")
    run(f"kafka-get-offsets {at} --topic no-such")
    run(f"kafka-log-dirs {at} --describe --topic-list {topic}", drop=r"(?<=size.:)\d+")
    file = broker.file("delete.json", '{"version":1,"partitions":[{"topic":"%s","partition":0,"offset":2}]}' % topic)
    run(f"kafka-delete-records {at} --offset-json-file {file}")
    run(f"kafka-get-offsets {at} --topic {topic} --time earliest")


@scenario
def measurements(broker):
    run, at, topic = typist(broker), "--bootstrap-server BOOTSTRAP", broker.topic()
    numbers = r"\d+([.,]\d+)?"
    run(f"kafka-producer-perf-test --topic {topic} --num-records 1000 --record-size 100 --throughput -1 --producer-props bootstrap.servers=BOOTSTRAP",
        drop=numbers, tail=1)
    run(f"kafka-verifiable-producer {at} --topic {topic} --max-messages 10 --throughput 1000", drop=numbers)
    run(f"kafka-consumer-perf-test {at} --topic {topic} --messages 1000 --timeout 20000", drop=numbers, tail=1)


@scenario
def cluster(broker):
    run, at = typist(broker), "--bootstrap-server BOOTSTRAP"
    numbers = r"\b\d+\b"
    run(f"kafka-metadata-quorum {at} describe --status", drop=numbers)
    run(f"kafka-metadata-quorum {at} describe --replication", drop=r"\b\d+\b *")
    run(f"kafka-cluster cluster-id {at}")
    run(f"kafka-features {at} describe", drop=numbers)
    run(f"kafka-broker-api-versions {at}", drop=numbers)
    topic = broker.topic(partitions=2)
    run(f"kafka-leader-election {at} --election-type preferred --topic {topic} --partition 0")
    run(f"kafka-reassign-partitions {at} --list")


@scenario
def groups(broker):
    run, at, topic = typist(broker), "--bootstrap-server BOOTSTRAP", broker.topic()
    broker.fill(topic, 5)
    run(f"kafka-consumer-groups {at} --reset-offsets --group tool-group --topic {topic} --to-earliest --execute")
    run(f"kafka-consumer-groups {at} --describe --group tool-group")
    run(f"kafka-consumer-groups {at} --describe --group tool-group --state")
    run(f"kafka-consumer-groups {at} --describe --group tool-group --members")
    run(f"kafka-consumer-groups {at} --describe --group no-such")
    # Both brokers periodically remove groups that have neither members nor offsets. This offset keeps the group until it is deleted.
    broker.plain("OffsetCommit", 8, {"group_id": "tool-group", "topics": committed(broker.topic("other"), None, (0, 0))})
    run(f"kafka-consumer-groups {at} --delete-offsets --group tool-group --topic {topic}")
    run(f"kafka-consumer-groups {at} --delete --group tool-group")
    run(f"kafka-consumer-groups {at} --delete --group tool-group")


@scenario
def users_and_quotas(broker):
    run, command = typist(broker), "kafka-configs --bootstrap-server BOOTSTRAP"
    remove_users(broker)
    remove_quotas(broker)
    run(f"{command} --alter --user alice --add-config SCRAM-SHA-256=[password=secret]")
    run(f"{command} --alter --user alice --add-config SCRAM-SHA-512=[iterations=8192,password=secret]")
    run(f"{command} --alter --user bob --add-config SCRAM-SHA-256=[iterations=10,password=secret]")
    run(f"{command} --alter --user alice --add-config producer_byte_rate=1048576,request_percentage=50")
    run(f"{command} --alter --user alice --client app --add-config consumer_byte_rate=2048")
    run(f"{command} --alter --client-defaults --add-config consumer_byte_rate=1000000000000")
    run(f"{command} --alter --ip 10.0.0.1 --add-config connection_creation_rate=10")
    wait_for_credentials(broker, 2)
    wait_for_quotas(broker, 5)
    for entity in ("--user alice", "--user nobody", "--entity-type users", "--user alice --client app", "--client-defaults", "--entity-type ips"):
        run(f"{command} --describe {entity}")
    run(f"{command} --alter --user alice --delete-config SCRAM-SHA-256")
    run(f"{command} --alter --user bob --delete-config SCRAM-SHA-256")
    run(f"{command} --alter --user alice --delete-config request_percentage")
    wait_for_credentials(broker, 1)
    wait_for_quotas(broker, 4)
    run(f"{command} --describe --user alice")
    remove_users(broker)
    remove_quotas(broker)
