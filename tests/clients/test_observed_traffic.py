"""`millrace clients` and `acl suggest` show what clients use, and `group describe` how old their unread records are."""

import json
import signal
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import free_port, wait_until
from metrics_reference import samples
from millrace_command import SECONDS_MAX, error, output, result
from test_tiered_restore import Site

HOUR_MS = 3_600_000


class Audited(Site):
    """Nobody is a super user."""

    is_enforcing = False

    def flags(self, kind, number):
        authorizer = {"super_users": None, "authorizer_audit_only": not self.is_enforcing}
        return super().flags(kind, number) | (authorizer if kind == "broker" else {})


@pytest.fixture
def site(tmp_path, monkeypatch):
    with Audited(tmp_path / "cluster", free_port(1, 1), 1, {}) as started:
        started.start()
        monkeypatch.setenv("MILLRACE_BOOTSTRAP", started.bootstrap)
        output("cluster", "config", "--set", "group.initial.rebalance.delay.ms=0")
        yield started


def copy_one_record(site, topic):
    """Creates the topic, and copies a record to it in a transaction. Returns the consumer, which is still connected."""
    settings = {"bootstrap.servers": site.bootstrap, "client.id": "shop-1"}
    admin = AdminClient(settings)
    (created,) = admin.create_topics([NewTopic(topic)]).values()
    assert created.exception(SECONDS_MAX) is None or "already exists" in str(created.exception())
    consumer = Consumer(settings | {"group.id": "copier", "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe(["orders"])
    (record,) = wait_until(lambda: consumer.consume(1, 1), "a record")
    assert record.error() is None
    producer = Producer(settings | {"transactional.id": "copy"})
    producer.init_transactions(SECONDS_MAX)
    producer.begin_transaction()
    producer.produce(topic, record.value())
    position = TopicPartition("orders", 0, record.offset() + 1)
    producer.send_offsets_to_transaction([position], consumer.consumer_group_metadata(), SECONDS_MAX)
    producer.commit_transaction(SECONDS_MAX)
    return consumer


def test_the_suggested_acls_are_enough_once_they_are_enforced(site, tmp_path):
    output("topic", "create", "orders")
    output("topic", "produce", "orders", stdin=b"one\ntwo\n")
    consumer = copy_one_record(site, "copies")
    site.wait_for_log("authorization would be denied")
    wait_until(lambda: "audit mode: broker 1" in site.execute("controller", "status").stdout, "the warning", every=0.3)
    row = result("clients", "--client-id", "shop-1")[0]
    assert (row["topics"], row["groups"]) == (["copies", "orders"], ["copier"])
    consumer.close()

    assert "no such client" in error("acl", "suggest", "--client-id", "other")
    suggested = result("acl", "suggest", "--client-id", "shop", "--as", "shop")
    assert {it["principal"] for it in suggested} == {"User:shop"}
    needed = [("copier", "READ"), ("copies", "CREATE"), ("copies", "WRITE"), ("copy", "WRITE"), ("orders", "READ")]
    assert sorted((it["resource_name"], it["operation"]) for it in suggested) == needed
    file = tmp_path / "acls.json"
    file.write_bytes(b"\xef\xbb\xbf" + output("acl", "suggest", "--client-id", "shop").replace(b"\n", b"\r\n"))
    assert len(result("acl", "import", file)) == len(suggested)
    assert "ACL 1: unknown operation" in error("acl", "import", "-", stdin=json.dumps([suggested[0] | {"operation": "fly"}]).encode())

    site.kill("broker", 1, signal.SIGTERM)
    site.is_enforcing = True
    site.start("broker")
    copy_one_record(site, "copies").close()
    assert "authoriz" in error("topic", "create", "other").lower()


def test_lag_is_shown_in_time_and_before_retention_deletes_it(site):
    output("topic", "create", "events", "-c", "segment.bytes=1048576")
    producer = Producer({"bootstrap.servers": site.bootstrap, "linger.ms": 0})
    now_ms = int(time.time() * 1000)
    for number in range(22):
        producer.produce("events", bytes(100_000), timestamp=now_ms - (2 if number == 0 else 1) * HOUR_MS - 60_000)
        assert producer.flush(SECONDS_MAX) == 0
    output("topic", "consume", "events", "--group", "stuck", "--count", 1)
    output("topic", "consume", "events", "--group", "done", "--until-end")
    described = result("group", "describe", "stuck")
    assert described["lag_seconds"] == described["partitions"][0]["lag_seconds"]
    assert described["lag_seconds"] // 3600 == 1
    assert result("group", "describe", "done")["lag_seconds"] == 0

    def series(name):
        found = samples(site.http("controller", 1, "/metrics"))
        return {labels["consumergroup"]: value for it, labels, value in found if it == f"millrace_group_{name}"}

    wait_until(lambda: series("lag_seconds").get("stuck", 0) > 0 and series("oldest_unread_offset"), "the age", every=0.5)
    assert series("lag_seconds")["done"] == 0
    assert series("oldest_unread_offset") == {"stuck": 1}
    assert series("expiring_records") == {"stuck": 0, "done": 0}
    # The first segment has ten records. It goes once the others have this size.
    output("topic", "alter", "events", "--set", "retention.bytes=1250000", "--yes")
    wait_until(lambda: series("expiring_records") == {"stuck": 9, "done": 0}, "the expiring records", every=0.5)
