"""Registries through kills, with another registry's topic, with logins, and under `millrace dev`."""

import contextlib
import http.client
import itertools
import json
import os
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import millrace_command
import record_karapace
from cluster import free_port, running_cluster, wait_until
from libraries import Confluent, Record, create_topic
from registries import Api, Refused, definition, record, serving

KARAPACE = json.loads(record_karapace.FILE.read_text())
WRITERS = 6


def test_no_id_is_lost_or_reused_through_kills(tmp_path):
    acknowledged = []
    is_over = threading.Event()

    def write(writer):
        for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
            # Two writers send each schema, to different instances.
            name = f"S{writer // 2}_{number}"
            with contextlib.suppress(OSError, http.client.HTTPException):
                try:
                    schema_id = instances[(writer + number) % 3].register(name, record(name))
                    acknowledged.append((schema_id, name))
                    assert instances[(writer + number + 1) % 3].get(f"/subjects/{name}/versions/latest")["id"] == schema_id
                except Refused as refusal:
                    assert refusal.status >= 500, refusal

    def wait_for_writes():
        count = len(acknowledged) + 20
        wait_until(lambda: len(acknowledged) >= count or any(it.done() for it in writers), "more registrations")

    with running_cluster("--shards", 1, controllers=1, brokers=3) as cluster, contextlib.ExitStack() as stack:
        instances = [stack.enter_context(serving(cluster.all_brokers, tmp_path / f"{number}.log")) for number in range(3)]
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(write, writer) for writer in range(WRITERS)]
            try:
                for number in list(range(3)) * int(os.environ.get("MILLRACE_KILLS", "1")):
                    wait_for_writes()
                    instances[number].restart()
                    cluster.kill("broker", number + 1)
                    wait_for_writes()
                    cluster.start("broker", number + 1)
                    paused = instances[number - 1].process
                    paused.send_signal(signal.SIGSTOP)
                    instances[number - 2].register(f"during-pause-{number}", '"int"')
                    paused.send_signal(signal.SIGCONT)
            finally:
                is_over.set()
            [it.result() for it in writers]
        names = dict(acknowledged)
        assert len(set(acknowledged)) == len(names) == len(set(names.values()))
        instances[0].restart()
        wait_until(instances[0].is_ready, "the registry")
        for instance in instances:
            stored = {it["id"]: it["subject"] for it in instance.get("/schemas")}
            assert names.items() <= stored.items()


def test_a_topic_that_karapace_wrote_opens_with_the_same_ids(tmp_path):
    with running_cluster(controllers=1) as cluster:
        create_topic(cluster.bootstrap, "_schemas", cleanup_policy="compact")
        records = [Record(value and value.encode(), key.encode()) for key, value in KARAPACE["records"]]
        Confluent().produce(cluster.bootstrap, "_schemas", records)
        with serving(cluster.bootstrap, tmp_path / "log") as api:
            assert {path: api.get_without_guids(path) for path in KARAPACE["responses"]} == KARAPACE["responses"]
            for subject, body, schema_id in KARAPACE["registrations"]:
                assert api.call("POST", f"/subjects/{subject}/versions", body)["id"] == schema_id
            assert api.register("new", record("New")) == KARAPACE["highest_id"] + 1

            # Consumers go on without the brokers.
            cluster.kill("broker")
            assert api.get("/schemas/ids/1")


@pytest.fixture
def dev(monkeypatch):
    monkeypatch.delenv("MILLRACE_DEV_NO_REGISTRY")
    started = []

    def start(*flags):
        started.append(millrace_command.result("dev", "--temporary", "--detach", *flags))
        return started[-1]

    yield start
    for cluster in started:
        millrace_command.output("dev", "stop", "--data", cluster["data"])


def test_dev_starts_a_registry_although_its_port_is_taken(dev):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        cluster = dev("--registry-port", port)
    assert not cluster["registry"].endswith(f":{port}")
    api, profile = Api(cluster["registry"]), ["--profile", cluster["profile"]]
    assert api.get("/subjects") == millrace_command.result("topic", "list", *profile) == []
    api.register("orders-value", record())
    millrace_command.output("dev", "kill", "registry", 1, "--data", cluster["data"])
    millrace_command.output("dev", "start", "registry", 1, "--data", cluster["data"])
    for flags in (profile, ["--bootstrap", cluster["bootstrap"]]):
        assert [it["id"] for it in millrace_command.result("schema", "list", *flags)] == [1]
    assert "protect" in millrace_command.error("topic", "delete", "_schemas", "--yes", *profile)


def test_dev_restarts_with_the_same_registry_after_its_servers_were_killed(monkeypatch):
    monkeypatch.delenv("MILLRACE_DEV_NO_REGISTRY")
    api = Api(f"http://127.0.0.1:{free_port(0, 1)}")
    with running_cluster("--registry-port", api.url.rpartition(":")[2], controllers=1) as cluster:
        api.register("orders-value", record())
        cluster.kill("broker")
        cluster.kill("controller")
        cluster.run()
        assert api.get("/subjects") == ["orders-value"]


def test_a_mirrored_registry_keeps_its_ids(dev):
    source, standby = dev(), dev()
    ids = [Api(source["registry"]).register(name, record(name)) for name in ("A", "B")]
    api, profile = Api(standby["registry"]), ["--profile", standby["profile"]]
    millrace_command.output("mirror", "create", "main", "--source", source["bootstrap"], *profile)
    wait_until(lambda: [it["id"] for it in api.get("/schemas")] == ids, "the mirrored schemas")
    assert api.refusal("POST", "/subjects/C/versions", definition(record("C"))).code == 50001
    millrace_command.output("mirror", "promote", "main", "--yes", *profile)
    assert api.register("C", record("C")) == ids[-1] + 1


def test_a_deleted_topic_is_not_replaced_and_can_be_undeleted(tmp_path):
    with running_cluster(controllers=1) as cluster, serving(cluster.bootstrap, tmp_path / "log") as api:
        first = api.register("A", record("A"))
        flags = ["_schemas", "--bootstrap", cluster.bootstrap]
        millrace_command.output("topic", "alter", "--set", "deletion.protection=false", *flags)
        millrace_command.output("topic", "delete", *flags)
        wait_until(lambda: b"millrace_registry_topic_readable 0" in api.exchange("GET", "/metrics")[1], "the registry to notice")
        assert api.get(f"/schemas/ids/{first}")
        api.restart()
        wait_until(api.is_ready, "the registry")
        assert "undelete or purge it" in api.refusal("POST", "/subjects/B/versions", definition(record("B"))).message
        millrace_command.output("topic", "undelete", *flags)
        assert api.register("B", record("B")) == first + 1


def test_the_ids_of_dropped_records_are_not_given_out(tmp_path):
    with running_cluster(controllers=1) as cluster, serving(cluster.bootstrap, tmp_path / "log") as api:
        flags = ["_schemas", "--bootstrap", cluster.bootstrap]
        api.register("A", record("A"))
        millrace_command.output("topic", "alter", "--set", "deletion.protection=false", *flags)
        millrace_command.output("topic", "delete", *flags)
        create_topic(cluster.bootstrap, "_schemas", cleanup_policy="compact")
        dropped = [api.register(name, record(name)) for name in "BCD"]
        millrace_command.output("topic", "undelete", "--replace", "--yes", *flags)
        for name in "EF":
            api.restart()
            wait_until(api.is_ready, "the registry")
            assert api.register(name, record(name)) > max(dropped)
        assert api.get("/subjects") == ["A", "E", "F"]


def test_no_id_is_given_out_again_after_a_purge(tmp_path):
    with running_cluster(controllers=1) as cluster, serving(cluster.bootstrap, tmp_path / "log") as api:
        flags = ["_schemas", "--bootstrap", cluster.bootstrap]
        highest = 0
        for has_import in (False, True):
            assert api.register("A", record("A")) > highest
            highest = api.register("B", record("B"))
            if has_import:
                api.call("PUT", "/mode/C", {"mode": "IMPORT"})
                highest = api.register("C", record("C"), id=100_001)
            millrace_command.output("topic", "alter", "--set", "deletion.protection=false", *flags)
            millrace_command.output("topic", "delete", "--purge", "--wait", "--yes", *flags)
            api.restart()
            wait_until(api.is_ready, "the registry")
        assert api.register("D", record("D")) > highest


def test_the_ids_of_another_writer_are_kept_through_config_changes_and_a_purge(tmp_path):
    with running_cluster(controllers=1) as cluster, serving(cluster.bootstrap, tmp_path / "log") as api:
        flags = ["--bootstrap", cluster.bootstrap]
        exported = millrace_command.output("cluster", "config", "--export", *flags)
        create_topic(cluster.bootstrap, "_schemas", cleanup_policy="compact")
        key = {"keytype": "SCHEMA", "subject": "A", "version": 1}
        value = key | definition('"int"', id=7)
        Confluent().produce(cluster.bootstrap, "_schemas", [Record(json.dumps(value).encode(), json.dumps(key).encode())])
        wait_until(lambda: "schema.registry.used.id" in cluster.log(), "the id to be recorded")
        millrace_command.output("cluster", "config", "--import", "-", "--yes", *flags, stdin=exported)
        millrace_command.output("cluster", "config", "--set", "schema.registry.used.id=1", *flags)
        millrace_command.output("topic", "delete", "_schemas", "--purge", "--wait", "--yes", *flags)
        api.restart()
        wait_until(api.is_ready, "the registry")
        assert api.register("B", record("B")) == 8


def test_commands_use_any_instance_and_the_status_names_those_that_are_down(tmp_path):
    with running_cluster(controllers=1) as cluster, serving(cluster.bootstrap, tmp_path / "log") as api, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        down = f"http://127.0.0.1:{closed.getsockname()[1]}"
        flags = ["--registry", f"{down},{api.url}"]

        def warnings():
            status = millrace_command.result("status", "--profile", cluster.data / "profile.toml", *flags)
            return [it for it in status["warnings"] if it.startswith("registry")]

        assert warnings() == []
        api.register("A", record("A"))
        assert [it["subject"] for it in millrace_command.result("schema", "list", *flags)] == ["A"]
        assert warnings() == [f"registry: {down} does not respond"]


def test_added_partitions_are_ignored_while_they_are_empty(tmp_path):
    with running_cluster(controllers=1) as cluster, serving(cluster.bootstrap, tmp_path / "log") as api:
        first = api.register("A", record("A"))
        flags = ["_schemas", "--bootstrap", cluster.bootstrap]
        millrace_command.output("topic", "alter", "--partitions", 3, *flags)
        assert api.register("B", record("B")) == first + 1
        millrace_command.output("topic", "produce", "--partition", 2, "-K", ":", *flags, stdin=b"key:value\n")
        api.restart()
        wait_until(lambda: "partition 2 of the topic _schemas has records" in (tmp_path / "log").read_text(), "the refusal")


def test_a_registry_needs_only_the_permissions_of_the_manual_and_exposes_no_password(dev, tmp_path):
    cluster = dev("--secure", "--no-registry")
    security, profile = cluster["security"], ["--profile", cluster["profile"]]
    millrace_command.output("user", "create", "registry", "--password-file", security["password_file"], *profile)
    allow = ["acl", "create", "--allow-principal", "User:registry", *profile]
    millrace_command.output(*allow, "--operation", "create,read,write,describe_configs", "--topic", "_schemas")
    millrace_command.output(*allow, "--operation", "write", "--transactional-id", "_schemas")
    (properties := tmp_path / "properties").write_text(Path(security["java_properties"]).read_text().replace('"admin"', '"registry"'))
    with serving(cluster["bootstrap"], tmp_path / "log", "--command-config", properties) as instance:
        admin = Api(instance.url, "admin:" + Path(security["password_file"]).read_text().strip())
        assert admin.register("orders-value", record()) == 1

        # It reads its file again when a broker refuses the old password.
        (password := tmp_path / "password").write_text("the second password")
        millrace_command.output("user", "create", "registry", "--password-file", password, *profile)
        properties.write_text(properties.read_text().replace(Path(security["password_file"]).read_text().strip(), password.read_text()))
        for action in ("kill", "start"):
            millrace_command.output("dev", action, "broker", 1, "--data", cluster["data"])
        wait_until(lambda: admin.exchange("GET", "/subjects")[0] == 200, "the registry to log in again")
    assert "add --cert" in millrace_command.error("registry", "serve", "--command-config", properties, "--listen", "0.0.0.0:0")


def test_a_subject_has_the_permissions_of_its_topic(dev, tmp_path):
    cluster = dev("--secure")
    url, ca, profile = cluster["registry"], cluster["security"]["ca_file"], ["--profile", cluster["profile"]]
    admin = Api(url, "admin:" + Path(cluster["security"]["password_file"]).read_text().strip(), ca)
    hidden = admin.register("salaries-value", record("Salary"))
    (password := tmp_path / "password").write_text("a password of alice")
    millrace_command.output("user", "create", "alice", "--password-file", password, *profile)
    millrace_command.output("acl", "create", "--allow-principal", "User:alice", "--operation", "write", "--topic", "orders", *profile)

    for login in (None, "alice:wrong", "nobody:wrong"):
        assert Api(url, login, ca).refusal("GET", "/subjects").status == 401
    assert Api(url, ca=ca).exchange("GET", "/metrics")[0] == 401
    assert Api(url).exchange("GET", "/subjects")[0] == 403
    assert Api(url).is_ready()

    alice = Api(url, "alice:a password of alice", ca)
    assert alice.get(f"/schemas/ids/{alice.register('orders-value', record())}")
    assert alice.get("/subjects") == [it["subject"] for it in alice.get("/schemas")] == ["orders-value"]
    references = [{"name": "Salary", "subject": "salaries-value", "version": 1}]
    for request in (
        ("GET", f"/schemas/ids/{hidden}"),
        ("GET", "/subjects/salaries-value/versions/1"),
        ("POST", "/subjects/salaries-value/versions", definition('"int"')),
        ("POST", "/subjects/orders-key/versions", definition('"Salary"', references=references)),
        ("DELETE", "/subjects/orders-value"),
        ("PUT", "/config/orders-value", {"compatibility": "NONE"}),
        ("PUT", "/mode", {"mode": "READONLY"}),
    ):
        assert alice.refusal(*request).code == 40301, request
    assert len(millrace_command.result("schema", "list", *profile)) == 2
