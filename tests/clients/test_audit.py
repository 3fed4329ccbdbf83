"""Each administrative change gets one audit line, which names who asked for it."""

import json
import os
import re
import signal
import uuid

import pytest

from launcher import wait_until
from secure import SecureCluster, acl, password_of


class JsonLoggingCluster(SecureCluster):
    def flags(self, kind, number):
        return super().flags(kind, number) | {"log_format": "json"}


@pytest.fixture(scope="module")
def secured():
    with JsonLoggingCluster({"CLIENT": "SASL_PLAINTEXT"}, controllers=3, authorizer=True, shards=2) as cluster:
        yield cluster


def lines(cluster, kind="broker"):
    """The fields of the audit lines of all processes of this kind."""
    logs = [cluster.log(kind, number + 1) for number in range(cluster.controllers if kind == "controller" else cluster.brokers)]
    return [json.loads(line)["fields"] for log in logs for line in log.splitlines() if '"administrative change"' in line]


def changes(cluster, name, count, kind="broker"):
    """Waits for that many lines first, because a server may respond before its log is written."""

    def found():
        return [(it["action"], it["details"], it["result"]) for it in lines(cluster, kind) if name in it["resource"]]

    wait_until(lambda: len(found()) >= count, f"{count} audit lines")
    return found()


def set_config(client, topic, key, value, **options):
    configs = [{"name": key, "config_operation": 0, "value": value}]
    resources = [{"resource_type": 2, "resource_name": topic, "configs": configs}]
    return client.call("IncrementalAlterConfigs", 1, resources=resources, **options)["responses"][0]["error_code"]


def test_the_life_of_a_topic_names_its_user_once_for_each_change(secured, topic):
    secured.add_users("alice")
    secured.create_acls(acl("alice", "All", "Topic", topic), acl("alice", "Alter", "Cluster"))
    with secured.connect(user="alice", client_id="tool\nforged") as alice:
        address = "{}:{}".format(*alice.socket.getsockname())
        topic_id = alice.create_topic(topic, replicas=1, configs={"retention.ms": "60000"})
        assert set_config(alice, topic, "retention.ms", "1", validate_only=True) == 0
        assert set_config(alice, topic, "retention.ms", "90000") == 0
        assert set_config(alice, topic, "ssl.key.password", "hunter2") != 0
        alice.call("CreatePartitions", 3, topics=[{"name": topic, "count": 2, "assignments": None}], timeout_ms=30_000)
        alice.produce(topic, b"a", b"b")
        alice.call("DeleteRecords", 2, topics=[{"name": topic, "partitions": [{"partition_index": 0, "offset": -1}]}], timeout_ms=30_000)
        moves = [{"name": topic, "partitions": [{"partition_index": 0, "replicas": [1]}]}]
        alice.call("AlterPartitionReassignments", 0, topics=moves, timeout_ms=30_000)
        alice.call("ElectLeaders", 2, election_type=1, topic_partitions=[{"topic": topic, "partitions": [0]}], timeout_ms=30_000)
        alice.call("DeleteTopics", 6, topics=[{"name": None, "topic_id": topic_id}], timeout_ms=30_000)
    granted, *made, deleted = changes(secured, topic, 9)
    assert granted[0] == "create_acl" and "User:alice" in granted[1]
    assert made == [
        ("create_topic", "partitions=1 replicas=1 retention.ms=60000", "done"),
        ("alter_topic", "retention.ms=90000", "done"),
        ("alter_topic", "ssl.key.password=[hidden]", "refused"),
        ("add_partitions", "partitions=2", "done"),
        ("delete_records", "before=2", "done"),
        ("reassign_partition", "replicas=1", "done"),
        ("elect_leader", "unclean", "done"),
    ]
    assert deleted[0] == "delete_topic" and deleted[2] == "done"
    actors = [(it["principal"], it["address"], it["client_id"]) for it in lines(secured) if topic in it["resource"]]
    assert set(actors[1:]) == {("User:alice", address, "tool\nforged")}
    assert not changes(secured, topic, 0, "controller")


def test_each_item_of_a_request_has_its_own_result(secured, topic):
    with secured.admin() as admin:
        topics = [{"name": f"{topic}-{count}", "num_partitions": 1, "replication_factor": count} for count in (9, 1)]
        admin.call("CreateTopics", 7, topics=topics, timeout_ms=30_000)
        admin.call("Metadata", 12, topics=[{"name": f"{topic}-implicit"}], allow_auto_topic_creation=True)
    found = wait_until(lambda: (it := [it for it in lines(secured) if topic in it["resource"]])[2:] and it, "the implicit creation")
    results = [(it["resource"].removeprefix(topic), it["result"]) for it in found]
    assert results == [("-9", "refused"), ("-1", "done"), ("-implicit", "done")]
    assert "9" in found[0]["reason"] and "reason" not in found[1]


def test_users_quotas_and_acls_are_logged_without_secrets(secured):
    user = f"user-{uuid.uuid4().hex}"
    secured.add_users(user)
    entry = acl(user, "Read", "Group", user)
    secured.create_acls(entry)
    secured.delete_acls(entry)
    with secured.admin() as admin:
        entity = [{"entity_type": "user", "entity_name": user}]
        admin.call("AlterClientQuotas", 1, entries=[{"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 1024.0}]}])
    found = changes(secured, user, 5)
    assert [it[0] for it in found] == ["alter_user", "alter_user", "create_acl", "delete_acls", "alter_quota"]
    assert [it[1] for it in found[:2] + found[4:]] == ["SCRAM-SHA-256", "SCRAM-SHA-512", "producer_byte_rate=1024"]
    assert f"User:{user}" in found[3][1].partition(" deleted=1 ")[2]
    assert password_of(user) not in secured.log()


def test_deleted_offsets_and_groups_are_logged(secured, topic):
    group = f"group-{uuid.uuid4().hex}"
    with secured.admin() as admin:
        admin.create_topic(topic, partitions=2)
        offsets = [{"name": topic, "partitions": [{"partition_index": index, "committed_offset": 0} for index in (0, 1)]}]

        def commit():
            response = admin.call("OffsetCommit", 8, group_id=group, generation_id_or_member_epoch=-1, topics=offsets)
            return not any(it["error_code"] for it in response["topics"][0]["partitions"])

        wait_until(commit, "the commit")
        admin.call("OffsetDelete", 0, group_id=group, topics=[{"name": topic, "partitions": [{"partition_index": 1}]}] * 100)
        admin.call("DeleteGroups", 2, groups_names=[group, f"{group}-missing"])
    assert changes(secured, group, 2) == [("delete_offsets", f"topic={topic} partitions=[1]", "done"), ("delete_group", "", "done")]


def test_the_leading_controller_logs_an_operators_command(secured):
    secured.operate("configs", "set", "num.partitions=7")
    (line,) = wait_until(lambda: [it for it in lines(secured, "controller") if it["details"] == "num.partitions=7"], "the line")
    assert (line["principal"], line["action"], line["resource"], line["result"]) == ("Operator", "alter_broker", "*", "done")
    assert line["address"].startswith("127.0.0.1:")


def test_a_change_without_a_response_is_logged_as_unknown(topic):
    with JsonLoggingCluster({"CLIENT": "PLAINTEXT"}) as cluster, cluster.admin() as admin:
        admin.create_topic(topic)
        os.kill(cluster.pid("controller"), signal.SIGSTOP)
        response = admin.call("DeleteTopics", 5, topic_names=[topic], timeout_ms=1)
        assert response["responses"][0]["error_code"] != 0
        assert [(it[0], it[2]) for it in changes(cluster, topic, 2)] == [("create_topic", "done"), ("delete_topic", "unknown")]


def test_unknown_configs_are_hidden_and_padding_hides_nothing(secured, topic):
    with secured.admin() as admin:
        secret = [{"name": "basic.auth.user.info", "value": "hunter2"}]
        admin.call("CreateTopics", 7, topics=[{"name": topic, "num_partitions": 1, "replication_factor": 1, "configs": secret}])
        admin.create_topic(topic)
        values = {"delete.retention.ms": "0" * 30_000 + "5", "retention.ms": "1", "segment.ms": "0" * 30_000 + "7"}
        configs = [{"name": key, "config_operation": 0, "value": value} for key, value in values.items()]
        admin.call("IncrementalAlterConfigs", 1, resources=[{"resource_type": 2, "resource_name": topic, "configs": configs}])
    refused, _, (_, details, result) = changes(secured, topic, 3)
    assert refused[1].endswith(" basic.auth.user.info=[hidden]") and "hunter2" not in secured.log()
    assert result == "done" and re.fullmatch(r"delete.retention.ms=0+\.+0+5 retention.ms=1 segment.ms=0+\.+0+7", details)


def test_a_deletion_that_finds_nothing_may_have_been_its_own_repetition(secured):
    user = f"user-{uuid.uuid4().hex}"
    with secured.admin() as admin:
        admin.call("AlterUserScramCredentials", 0, deletions=[{"name": user, "mechanism": 1}])
    assert changes(secured, user, 1) == [("alter_user", "-SCRAM-SHA-256", "unknown")]
