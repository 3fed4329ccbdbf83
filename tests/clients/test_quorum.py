"""The controllers as Kafka's clients see and change them through a broker, and brokers that find controllers by themselves."""

import contextlib
import json
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import kafka
import kafka.admin
import pytest

import wire
from cluster import wait_until
from launcher import Server, http_get
from release_cluster import ReleaseCluster, current_programs
from test_process import broker_command, spare_port

DESCRIBE_QUORUM, UNREGISTER_BROKER, ADD_RAFT_VOTER, REMOVE_RAFT_VOTER = 55, 64, 80, 81
CONTROLLERS = 3
BROKER_ID_NOT_REGISTERED = 102
UNKNOWN_TOPIC_OR_PARTITION = 3
REQUEST_TIMED_OUT = 7
INVALID_REQUEST, INCONSISTENT_CLUSTER_ID, DUPLICATE_VOTER, VOTER_NOT_FOUND = 42, 104, 126, 127


@pytest.fixture
def started():
    """Starts programs that do not outlive the test."""
    with contextlib.ExitStack() as servers:
        yield lambda command, log: servers.enter_context(Server(command, log))


def controller_address(cluster, number):
    return f"127.0.0.1:{cluster.port + 3000 + number - 1}"


def quorum(cluster, *command):
    secret = ["--secret-file", cluster.data / "secret", "--controllers", controller_address(cluster, 2)]
    done = subprocess.run(cluster.operator_command("quorum", *command, *secret), capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


def disk(cluster, number):
    rows = json.loads(quorum(cluster, "status", "--json"))
    return next(row["disk"] for row in rows if row["controller"] == number)


def directory_id(disk):
    return bytes.fromhex("0000000000004000" + "8000" + disk)


def compact(text):
    return bytes([0]) if text is None else bytes([len(text) + 1]) + text.encode()


def ask(cluster, api, body):
    """The error code and message that a request of one of the APIs is answered with that answer with nothing else."""
    request = wire.header(api, 0) + bytes([0]) + body + bytes([0])
    with wire.Connection(cluster) as connection:
        answer = connection.exchange(request)
    assert answer.take("b") == 0, "no tagged fields in the header"
    assert answer.take("i") == 0, "no throttling"
    code, length = answer.take("h"), answer.take("b")
    return code, "" if length == 0 else answer.content[answer.position:answer.position + length - 1].decode()


def add(cluster, number, directory, port, cluster_id=None, timeout_ms=30_000):
    listener = compact("CONTROLLER") + compact("127.0.0.1") + wire.i16(port) + bytes([0])
    body = compact(cluster_id) + wire.i32(timeout_ms) + wire.i32(number) + directory + bytes([2]) + listener
    return ask(cluster, ADD_RAFT_VOTER, body)


def remove(cluster, number, directory):
    return ask(cluster, REMOVE_RAFT_VOTER, compact(None) + wire.i32(number) + directory)


def describe(cluster, version, topic, partitions):
    partitions = bytes([len(partitions) + 1]) + b"".join(wire.i32(index) + bytes([0]) for index in partitions)
    topics = bytes([2]) + compact(topic) + partitions + bytes([0])
    request = wire.header(DESCRIBE_QUORUM, version) + bytes([0]) + topics + bytes([0])
    with wire.Connection(cluster) as connection:
        answer = connection.exchange(request)
    assert answer.take("b") == 0, "no tagged fields in the header"
    assert answer.take("h") == 0
    return answer


@pytest.mark.parametrize(
    "topic, partitions", [("other", [0]), ("other", [0, 5]), ("__cluster_metadata", [5]), ("__cluster_metadata", [0, 0])]
)
def test_only_the_metadata_has_a_quorum(cluster, topic, partitions):
    answer = describe(cluster, 0, topic, partitions)
    assert answer.take("b") == 2 and answer.take("b") == len(topic) + 1
    answer.position += len(topic)
    assert answer.take("b") == len(partitions) + 1
    for index in partitions:
        assert answer.take("i") == index and answer.take("h") == UNKNOWN_TOPIC_OR_PARTITION
        _leader, _epoch, _high_watermark = answer.take("i"), answer.take("i"), answer.take("q")
        assert [answer.take("b") for _ in range(3)] == [1, 1, 0], "no voters, no observers, no tagged fields"


@pytest.mark.parametrize("version", [0, 1, 2])
def test_the_quorum_is_described_in_every_version(cluster, version):
    answer = describe(cluster, version, "__cluster_metadata", [0])
    assert b"__cluster_metadata" in answer.content
    assert (b"CONTROLLER" in answer.content) == (version == 2)


def test_the_quorum_is_described_and_changed_through_a_broker(cluster, tmp_path, started):
    admin = kafka.KafkaAdminClient(bootstrap_servers=cluster.bootstrap)

    def described():
        answer = admin.describe_metadata_quorum()
        (partition,) = answer["topics"][0]["partitions"]
        return partition, {node["node_id"]: node["listeners"][0]["port"] for node in answer["nodes"]}

    def voters():
        return sorted(voter["replica_id"] for voter in described()[0]["current_voters"])

    partition, ports = described()
    assert partition["error"] is None
    assert partition["leader_id"] == cluster.raft_leader()
    assert ports == {number: cluster.port + 3000 + number - 1 for number in (1, 2, 3)}
    assert partition["observers"] == [] and voters() == [1, 2, 3]
    assert len({str(voter["replica_directory_id"]) for voter in partition["current_voters"]}) == 3
    for voter in partition["current_voters"]:
        assert voter["log_end_offset"] > 0 and voter["last_fetch_timestamp"] > 1_600_000_000_000

    port = spare_port(cluster)
    flags = {"listen": f"127.0.0.1:{port}", "peers": None, "join": controller_address(cluster, 1), "data": tmp_path / "4"}
    command = cluster.command("controller", 4, metrics=f"127.0.0.1:{spare_port(cluster, 600)}", **flags)
    log = tmp_path / "4.log"
    joining = started(command, log)
    wait_until(lambda: "controller started" in log.read_text(), "the new controller")
    own = directory_id((tmp_path / "4" / "identity").read_text().splitlines()[2].removeprefix("disk "))
    other = directory_id(disk(cluster, 1))
    assert add(cluster, 4, own, port, cluster_id="another")[0] == INCONSISTENT_CLUSTER_ID
    assert add(cluster, 4, bytes([7] * 16), port)[0] == INVALID_REQUEST
    code, why = add(cluster, 4, other, port)
    assert code == INVALID_REQUEST and "has disk" in why
    code, why = add(cluster, 5, own, port)
    assert code == INVALID_REQUEST and "has id 4, not 5" in why
    assert voters() == [1, 2, 3]
    assert add(cluster, 4, own, port) == (0, "")
    assert voters() == [1, 2, 3, 4] and described()[1][4] == port
    assert add(cluster, 4, own, port)[0] == DUPLICATE_VOTER

    assert remove(cluster, 9, own)[0] == VOTER_NOT_FOUND
    assert remove(cluster, 4, other)[0] == VOTER_NOT_FOUND
    assert remove(cluster, -1, other)[0] == VOTER_NOT_FOUND
    assert voters() == [1, 2, 3, 4]
    assert remove(cluster, 4, own) == (0, "")
    assert voters() == [1, 2, 3]
    assert joining.wait(30) == 1
    assert "was removed from the quorum" in log.read_text().splitlines()[-1]
    admin.close()


def test_adding_a_controller_waits_for_it_to_start(cluster, tmp_path, started):
    port = spare_port(cluster)
    address = f"127.0.0.1:{port}"
    flags = {"listen": address, "peers": None, "join": controller_address(cluster, 1), "data": tmp_path / "5"}
    command = cluster.command("controller", 5, metrics=f"127.0.0.1:{spare_port(cluster, 600)}", **flags)
    with ThreadPoolExecutor() as pool:
        adding = pool.submit(quorum, cluster, "add", f"5={address}")
        code, reason = add(cluster, 5, bytes(16), port, timeout_ms=1000)
        joining = started(command, tmp_path / "5.log")
        adding.result()
    assert code == REQUEST_TIMED_OUT
    assert f"controller 5 at {address}: Connection refused" in reason
    rows = json.loads(quorum(cluster, "status", "--json"))
    assert [row["role"] != "learner" for row in rows if row["controller"] == 5] == [True, True]
    quorum(cluster, "remove", "5")
    assert joining.wait(30) == 1


@pytest.mark.parametrize("probe", ["status", "/readyz/in-sync"])
def test_a_controller_with_a_new_disk_is_healthy_only_once_it_votes(tmp_path, probe):
    with ReleaseCluster(current_programs(), tmp_path, controllers=3, brokers=1) as own:
        own.start_all()
        wait_until(lambda: own.run("controller", "status").returncode == 0, "a healthy cluster")
        replaced = min({1, 2, 3} - {own.raft_leader("meta"), own.raft_leader("offsets")})

        def voting_disks():
            rows = own.ask("quorum", "status")
            return {row["disk"] for row in rows if row["controller"] == replaced and row["role"] != "learner"}

        def is_healthy():
            if probe == "status":
                return own.run("controller", "status").returncode == 0
            return own.http("controller", replaced, probe) is not None

        (old,) = voting_disks()
        own.kill("controller", replaced)
        shutil.rmtree(own.data / f"controller-{replaced}")
        own.start("controller", replaced)
        wait_until(is_healthy, "the controller to be healthy")
        assert old not in voting_disks()


def test_a_broker_finds_controllers_that_it_was_not_told_of(cluster, tmp_path, started):
    metrics = spare_port(cluster, 700)
    listen = f"127.0.0.1:{spare_port(cluster)}"
    flags = {"controllers": controller_address(cluster, 1), "metrics": f"127.0.0.1:{metrics}"}
    command = broker_command(cluster, tmp_path / "data", listen, **flags)
    broker = started(command, tmp_path / "broker.log")
    known = tmp_path / "data" / "controllers"
    everyone = sorted(controller_address(cluster, number) for number in (1, 2, 3))
    wait_until(lambda: known.exists() and sorted(known.read_text().split()) == everyone, "the broker to learn them")
    cluster.kill("controller", 1)
    try:
        # It is registered again with the others alone, before and after a restart.
        for _ in range(2):
            wait_until(lambda: is_ready(metrics), "the broker to be in service")
            admin = kafka.KafkaAdminClient(bootstrap_servers=listen)
            assert 77 in live_brokers(admin)
            name = f"found-{broker.pid}"
            admin.create_topics([kafka.admin.NewTopic(name, 1, 1)])
            # The client may ask another broker, whose metadata can be a moment behind.
            wait_until(lambda admin=admin, name=name: name in admin.list_topics(), "the topic to be listed")
            admin.close()
            broker.kill()
            broker.wait()
            broker = started(command, tmp_path / "broker.log")
    finally:
        cluster.start("controller", 1)


def test_a_broker_that_is_gone_is_unregistered_and_has_its_partitions_again_if_it_is_admitted(cluster, tmp_path, started):
    listen, metrics = f"127.0.0.1:{spare_port(cluster)}", spare_port(cluster, 700)
    flags = {"controllers": controller_address(cluster, 1), "metrics": f"127.0.0.1:{metrics}"}
    command = broker_command(cluster, tmp_path / "data", listen, **flags)
    broker = started(command, tmp_path / "broker.log")
    wait_until(lambda: is_ready(metrics), "the broker to be in service")
    admin = kafka.KafkaAdminClient(bootstrap_servers=cluster.bootstrap)
    topic = f"of-broker-77-{broker.pid}"
    admin.create_topics([kafka.admin.NewTopic(topic, -1, -1, replica_assignments={0: [77]})])
    producer = kafka.KafkaProducer(bootstrap_servers=cluster.bootstrap)
    producer.send(topic, b"kept", partition=0).get(30)
    producer.close()

    def unregister(number):
        return ask(cluster, UNREGISTER_BROKER, wire.i32(number))

    code, why = unregister(77)
    assert code == INVALID_REQUEST and "is still live" in why
    assert unregister(78)[0] == BROKER_ID_NOT_REGISTERED
    broker.kill()
    broker.wait()
    wait_until(lambda: unregister(77) == (0, ""), "the broker's session to end")
    assert unregister(77)[0] == BROKER_ID_NOT_REGISTERED
    (described,) = admin.describe_topics([topic])
    (partition,) = described["partitions"]
    assert partition["leader_id"] == -1 and partition["replica_nodes"] == [77] and partition["offline_replicas"] == [77]
    assert 77 not in live_brokers(admin)

    cluster.execute("controller", "brokers", "admit", 77).check_returncode()
    started(command, tmp_path / "broker.log")
    wait_until(lambda: is_ready(metrics), "the broker to be back")
    consumer = kafka.KafkaConsumer(topic, bootstrap_servers=cluster.bootstrap, auto_offset_reset="earliest", consumer_timeout_ms=30_000)
    assert next(consumer).value == b"kept"
    consumer.close()
    admin.delete_topics([topic])
    admin.close()


def live_brokers(admin):
    return {broker["broker_id"] for broker in admin.describe_cluster()["brokers"]}


def is_ready(metrics_port):
    return http_get(f"127.0.0.1:{metrics_port}", "/readyz") is not None
