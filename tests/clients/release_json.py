"""Collects the JSON fields of `millrace`, as lines like `type millrace topic list [].topic string`.

The commands run against the level 10 archive, which has losses, moves, mirrors and all group types.
"""

import json
import os
from collections import defaultdict
from collections.abc import Iterator
from typing import Any
from unittest import mock

from confluent_kafka import Producer

from cluster import free_port
from release_cluster import SECONDS_MAX
from release_level_10 import ArchivedCluster

TYPES = {type(None): "null", bool: "boolean", int: "integer", float: "float", str: "string", list: "array", dict: "object"}
# These are null until a process has reported or measured them.
MEASURED = set("copied_bytes disk_percent lag lag_age_ms last_beat_ms seconds_left shards silent_ms snapshot_age_s total_bytes".split())
MEASURED |= {"lag_bytes", "lag_seconds", "last_error"}
# Whether these have any content depends on timing.
TRANSIENT = {"blocked", "notes", "oldest_unfinished", "problems", "proposed", "waiting", "warnings"}

# Commands that print JSON, in the order in which they run. The arguments follow the colon.
COMMANDS = """
group describe: early-consumer
group describe: early-share
group describe: early-imported
group list
group export: early-classic
status
brokers
brokers list
clients: --client-id millrace
clients --connections: --client-id millrace
clients --owners
log-level
support-bundle: --output {data}/bundle.tar.gz
restore --dry-run: --from-bucket --data {data}/none --tiered-store {data}/objects
balancer
balancer status
features
losses
quorum status
quorum init
replicas
cluster status
cluster config
cluster log-dirs
cluster log-dirs --replicas
topic list
topic describe: ledger
topic describe-storage: tiered
topic describe-storage: ledger
topic config: ledger
topic config --export: ledger
partition moves
mirror status
mirror status: early
mirror check: --source {source}
txn list
txn describe: json
txn open: json
txn abort-partition: json --partition 0 --start-offset 0 --yes
txn abort: json --yes
topic produce: json --key key --header name=value
topic consume: json --until-end
topic consume: table --until-end
topic trim: json --before 1 --yes
topic create: created
topic alter: json --set retention.ms=-1
topic config --set: segment.bytes=10MiB json
topic config --import: {data}/configs json --execute
topic delete: many-aborts
group config: early-share
group config: early-share --set share.auto.offset.reset=latest
group reset-offsets: early-of-tiered --to-earliest
group delete: late-of-tiered
group import: json {data}/offsets --execute
group delete-offsets: json --topic ledger --execute
cluster config: --set num.partitions=2
partition elect: journaled --partition 0
partition cancel: early-moving --partition 0
partition move: json --partition 0 --replicas 1,3 --yes
reassign: json --brokers 1,3 --yes
quota list
quota set: --user json producer_byte_rate=1000
quota unset: --user early producer_byte_rate
user list
user create: json --password-file {data}/password
user delete: early
acl list
acl import: {data}/acls
acl create: --allow-principal User:json --operation read --topic json
acl delete: --allow-principal User:json --operation read --topic json
mirror create: json --source {source} --topic none
mirror pause: json
mirror resume: json
mirror promote: early --topic early-stopped --force --yes
mirror status: early
mirror delete: json --yes
losses: --acknowledge --yes
features: --raise {newest} --yes
topic delete: created
topic list --deleted
topic undelete: created --yes
topic delete --purge: created --yes
mirror alter: early --group .*
mirror resume: early
mirror promote: early --topic early-copied --yes
mirror status: early
mirror rollback: --source {source} --topic early-copied --yes
convert: {data}/server.properties
setup: --dir {data}/hosts 127.0.0.1
"""
# These use the registry of `millrace dev`.
SCHEMA_COMMANDS = """
schema create: json-value {data}/schema.avsc
schema check: json-value {data}/schema.avsc
schema get: json-value
schema list
schema compatibility: json-value --set FULL
schema delete: json-value --yes
"""
FILES = {
    "password": "password",
    "offsets": "ledger 0 1\n",
    "configs": "retention.ms=-1\nsegment.ms=86400000\n",
    "server.properties": "broker.id=1\nbroker.session.timeout.ms=9000\nnum.partitions=3\nnum.io.threads=8\n",
    "schema.avsc": '"long"',
}


def typed_fields(value: Any, path: str = "") -> Iterator[str]:
    yield f"{path or '.'} {TYPES[type(value)]}"
    name = path.rpartition(".")[2]
    if name in MEASURED:
        yield f"{path} null"
    if name in TRANSIENT:
        return
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from typed_fields(inner, f"{path}.{'ID' if key.isdigit() else key}")
    elif isinstance(value, list):
        for inner in value:
            yield from typed_fields(inner, f"{path}[]")


def types_of(cluster: ArchivedCluster, command: str, *arguments: object) -> Iterator[str]:
    done = cluster.millrace(*command.split(), *arguments, "--json", stdin=b"not UTF-8: \xff\n")
    assert done.stdout, done
    for document in done.stdout.splitlines() if command == "topic consume" else [done.stdout]:
        yield from (f"type millrace {command} {it}" for it in typed_fields(json.loads(document)))


def types_of_lines(cluster: ArchivedCluster, lines: str, *flags: object, **values: object) -> Iterator[str]:
    for line in lines.strip().splitlines():
        command, _, arguments = line.partition(":")
        yield from types_of(cluster, command, *(it.format(data=cluster.data, **values) for it in arguments.split()), *flags)


def open_transaction(cluster: ArchivedCluster) -> Producer:
    """The archive's own transactions have timed out."""
    cluster.show("topic", "create", "json")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "json", "transaction.timeout.ms": 600_000})
    producer.init_transactions(SECONDS_MAX)
    producer.begin_transaction()
    producer.produce("json", b"value")
    assert producer.flush(SECONDS_MAX) == 0
    return producer


def types_of_drain(cluster: ArchivedCluster) -> Iterator[str]:
    cluster.start("broker", 4)
    cluster.wait_ready("broker", 4)
    yield from types_of(cluster, "brokers drain", 4, "--yes")
    cluster.stop("broker", 4)


def types_of_local_commands(cluster: ArchivedCluster) -> Iterator[str]:
    data = ["--data", cluster.data / "dev"]
    try:
        size = ["--controllers", 1, "--brokers", 1, "--shards", 1]
        with mock.patch.dict(os.environ, MILLRACE_DEV_NO_REGISTRY="false"):
            started = cluster.millrace("dev", "--detach", *data, "--port", free_port(1, 1), *size, "--registry-port", 0, "--json")
        assert started.returncode == 0, started
        yield from types_of(cluster, "dev status", *data)
        yield from types_of_lines(cluster, SCHEMA_COMMANDS, "--registry", json.loads(started.stdout)["registry"])
    finally:
        cluster.millrace("dev", "stop", *data)
    cluster.millrace("profile", "create", "json", "--bootstrap", cluster.bootstrap, "--controllers", cluster.listen_address("controller"))
    yield from types_of(cluster, "profile list")
    yield from types_of(cluster, "profile prompt", "--profile", "json")


def types(cluster: ArchivedCluster) -> Iterator[str]:
    """Changes the cluster."""
    producer = open_transaction(cluster)
    for name, content in FILES.items():
        (cluster.data / name).touch(0o600)
        (cluster.data / name).write_text(content)
    (cluster.data / "acls").write_text(json.dumps(cluster.show("acl", "list")))
    newest = cluster.show("features")[0]["supports"].split()[-1]
    yield from types_of_lines(cluster, COMMANDS, source=cluster.expected["source_address"], newest=newest)
    del producer
    yield from types_of_drain(cluster)
    yield from types_of_local_commands(cluster)


def breaking_changes(promised: set[str], found: set[str]) -> list[str]:
    """A field may be added, and may stop being null. It must not vanish or get another type."""

    def by_field(lines: set[str]) -> dict[str, set[str]]:
        fields = defaultdict(set)
        for line in lines:
            field, _, type_ = line.rpartition(" ")
            fields[field].add(type_)
        return fields

    current = by_field(found)
    changes = []
    for field, before in sorted(by_field(promised).items()):
        now = current[field]
        # The type of a field that was only seen as null is unknown.
        if not now or (now - before and before != {"null"}):
            changes.append(f"{field} was {sorted(before)} and is {sorted(now) or 'missing'}")
    return changes
