"""One principal fills the controllers' budget, and the others continue."""

import json
import secrets
import socket
import subprocess

import confluent_kafka
import pytest

from launcher import wait_until
from secure import SecureCluster, password_of

POLICY_VIOLATION = 44
RETRIABLE = (3, 14, 15, 16, 51)
PARTITIONS = 50
HOG = 'kind="principal",owner="#1"'


class SmallControllers(SecureCluster):
    memory = "40MiB"

    def flags(self, kind, number):
        return super().flags(kind, number) | ({"memory": self.memory} if kind == "controller" else {})


@pytest.fixture
def secured(topic):
    with SmallControllers({"CLIENT": "SASL_PLAINTEXT"}, shards=2) as cluster:
        cluster.add_users("hog", "billing", "newcomer")
        with cluster.admin() as admin:
            admin.create_topic(topic, partitions=PARTITIONS)
        yield cluster


def settled(request):
    return wait_until(lambda: [code for code in [request()] if code not in RETRIABLE], "a final error code")[0]


def commit(client, group, topic, metadata_bytes=4096):
    metadata = "x" * metadata_bytes
    partitions = [{"partition_index": number, "committed_offset": 1, "committed_metadata": metadata} for number in range(PARTITIONS)]
    fields = {"group_id": group, "generation_id_or_member_epoch": -1, "topics": [{"name": topic, "partitions": partitions}]}
    return settled(lambda: client.call("OffsetCommit", 8, **fields)["topics"][0]["partitions"][0]["error_code"])


def run_transaction(cluster, user, topic):
    settings = {
        "bootstrap.servers": cluster.bootstrap,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": password_of(user),
    }
    consumer = confluent_kafka.Consumer(settings | {"group.id": user})
    producer = confluent_kafka.Producer(settings | {"transactional.id": user})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, b"value")
    producer.send_offsets_to_transaction([confluent_kafka.TopicPartition(topic, 0, 1)], consumer.consumer_group_metadata(), 60)
    producer.commit_transaction(60)
    consumer.close()


def owners(cluster):
    flags = ["--controllers", ",".join(cluster.controller_addresses()), "--secret-file", cluster.data / "secret"]
    done = subprocess.run([cluster.binary("millrace"), "clients", "--owners", "--json", *flags], capture_output=True, check=True)
    return json.loads(done.stdout)


def test_a_principal_with_too_many_idle_ids_loses_only_its_own(secured):
    def init(client, name):
        fields = {"transactional_id": name, "transaction_timeout_ms": 60_000, "producer_id": -1, "producer_epoch": -1}
        responses = wait_until(lambda: [it for it in [client.call("InitProducerId", 4, **fields)] if not it["error_code"]], "an epoch")
        return responses[0]["producer_epoch"]

    secured.operate("configs", "set", "transactional.id.idle.max.bytes=1048576")
    names = [secrets.token_hex(10_000) for _ in range(300)]
    with secured.connect(user="billing") as billing, secured.connect(user="hog") as hog:
        assert init(billing, "stopped") == 0
        assert {init(hog, name) for name in names} == {0}
        wait_until(lambda: {it["owner"]: it for it in owners(secured)}["User:hog"]["transactional_ids"] < 150, "evictions")
        assert "state: principal User:hog has little or no room" in secured.execute("controller", "status").stdout
        assert [init(billing, "stopped"), init(hog, names[-20]), init(hog, names[0])] == [1, 1, 0]


def test_the_largest_principal_is_refused_and_named_while_others_continue(secured, topic):
    def page():
        return secured.http("controller", 1, "/metrics")

    run_transaction(secured, "billing", topic)
    with secured.connect(user="hog") as hog:
        codes = (commit(hog, f"run-{number}", topic) for number in range(1_000))
        assert next(filter(None, codes)) == POLICY_VIOLATION
    run_transaction(secured, "billing", topic)
    run_transaction(secured, "newcomer", topic)
    assert "state: principal User:hog has little or no room" in secured.execute("controller", "status").stdout
    assert 'owner_at_limit{kind="principal",owner="#2"} 0\n' in page()
    assert not [user for user in ("hog", "billing", "newcomer") if f"User:{user}" in page() + secured.http("broker", 1, "/metrics")]
    largest = owners(secured)[0]
    assert (largest["owner"], largest["reached_limit"]) == ("User:hog", "memory for offsets")

    secured.restart("controller")
    wait_until(lambda: f"millrace_controller_state_owner_at_limit{{{HOG}}} 1\n" in page(), "the owner after a restart")
    with secured.connect(user="hog") as hog:
        assert commit(hog, "again", topic) == POLICY_VIOLATION


def test_without_logins_a_flood_of_small_groups_stops_only_its_own_address(topic):
    with SmallControllers({"CLIENT": "PLAINTEXT"}) as cluster:
        with cluster.admin() as admin:
            admin.create_topic(topic, partitions=PARTITIONS)
        with cluster.connect(source="127.0.0.2") as hog:
            codes = (commit(hog, f"run-{number}", topic, metadata_bytes=512) for number in range(5_000))
            assert next(filter(None, codes)) == POLICY_VIOLATION
        with cluster.connect() as other:
            assert commit(other, "newcomer", topic, metadata_bytes=512) == 0
        assert owners(cluster)[0]["owner"] == "Address:127.0.0.2"


def test_a_controller_whose_memory_was_lowered_warns_and_keeps_applications_running(secured, topic):
    run_transaction(secured, "billing", topic)
    secured.memory = "128MiB"
    secured.restart("controller")
    with secured.connect(user="hog") as hog:
        assert not any(commit(hog, f"run-{number}", topic) for number in range(60))
        secured.memory = "40MiB"
        secured.restart("controller")
        wait_until(lambda: "too many committed offsets" in secured.log("controller"), "the warning")
        assert [commit(hog, group, topic) for group in ("run-0", "new")] == [0, POLICY_VIOLATION]
    run_transaction(secured, "billing", topic)


def test_closed_connections_leave_no_memory_in_a_controller(secured):
    def connect(count):
        for _ in range(count):
            with socket.create_connection(("127.0.0.1", int(secured.controller_addresses()[0].rsplit(":", 1)[1]))) as connection:
                connection.shutdown(socket.SHUT_WR)
                while connection.recv(1024):
                    pass
        return secured.resident_bytes("controller")

    before = connect(500)
    assert connect(3_000) - before < 4 << 20
