"""The registry's checks are the brokers' checks, and do not depend on one broker."""

import base64
import contextlib
import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka.admin import AdminClient

import millrace_command
from cluster import wait_until
from registries import Api, definition, record, serving
from secure import ADMIN, SecureCluster, password_of

CLIENT_ADDRESS = "127.0.0.9"


def login(user):
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
    return settings | {"sasl.username": user, "sasl.password": password_of(user)}


@pytest.fixture
def properties(tmp_path):
    path = tmp_path / "admin.properties"
    path.write_text("".join(f"{key}={value}\n" for key, value in login(ADMIN).items()))
    return path


@contextlib.contextmanager
def started(properties, **settings):
    with SecureCluster({"CLIENT": "SASL_PLAINTEXT"}, authorizer=True, **settings) as cluster:
        cluster.add_users("alice", "bob")
        with serving(cluster.bootstrap, properties.with_name("log"), "--command-config", properties) as instance:
            yield cluster, instance


def as_user(instance, user, source=None):
    return Api(instance.url, f"{user}:{password_of(user)}", source=source)


def wait_for_line(cluster, *parts):
    wait_until(lambda: any(all(part in line for part in parts) for line in cluster.log().splitlines()), f"a line with {parts}")


def test_an_acl_applies_to_the_address_of_the_client_and_a_denial_is_logged(properties):
    with started(properties) as (cluster, instance):
        allow = ["acl", "create", "--allow-principal", "alice", "--operation", "write", "-b", cluster.bootstrap]
        millrace_command.output(*allow, "--allow-host", CLIENT_ADDRESS, "--topic", "orders", "--command-config", properties)
        millrace_command.output(*allow, "--allow-host", "127.0.0.1", "--topic", "local", "--command-config", properties)
        near, far = as_user(instance, "alice"), as_user(instance, "alice", CLIENT_ADDRESS)
        schema_id = far.register("orders-value", record())
        assert near.refusal("GET", f"/schemas/ids/{schema_id}").code == 40301
        assert far.refusal("POST", "/subjects/local-value/versions", definition(record())).code == 40301
        assert [it.get("/subjects") for it in (near, far)] == [[], ["orders-value"]]
        wait_for_line(cluster, "authorization denied", f'host="{CLIENT_ADDRESS}" via="127.0.0.1"', 'resource="local"')
        wait_for_line(cluster, "authorization denied", 'host="127.0.0.1" operation', 'resource="orders"')


def test_the_audit_mode_and_the_suggestions_see_registrations_and_listings(properties):
    with started(properties, authorizer_audit_only="true") as (cluster, instance):
        flags = ["-b", cluster.bootstrap, "--command-config", properties]
        alice = as_user(instance, "alice")
        schema_id = alice.register("orders-value", record())
        for user in ("alice", "bob"):
            assert AdminClient({"bootstrap.servers": cluster.bootstrap} | login(user)).list_topics(timeout=60).topics
        for user, needed in [("alice", ("orders", "WRITE")), ("bob", ("*", "DESCRIBE"))]:
            wait_for_line(cluster, "would be denied", f"User:{user}", f'resource="{needed[0]}"')
            suggested = millrace_command.result("acl", "suggest", "--principal", user, *flags)
            assert [(it["resource_name"], it["operation"]) for it in suggested] == [needed]

        # One allowed subject is enough for an id.
        assert as_user(instance, ADMIN).register("billing-value", record()) == schema_id
        millrace_command.output("acl", "create", "--allow-principal", "alice", "--operation", "write", "--topic", "orders", *flags)
        alice.get(f"/schemas/ids/{schema_id}")
        assert [it["resource_name"] for it in millrace_command.result("acl", "suggest", "--principal", "alice", *flags)] == ["orders"]


def test_a_known_id_is_served_while_every_broker_hangs(properties):
    with started(properties) as (cluster, instance), ThreadPoolExecutor() as pool:
        admin = as_user(instance, ADMIN)
        path = f"/schemas/ids/{admin.register('orders-value', record())}"
        stored = admin.get(path)
        cluster.processes["broker", 1].send_signal(signal.SIGSTOP)
        try:
            # The registry asks for permissions again after five seconds.
            time.sleep(5)
            assert list(pool.map(admin.get, [path] * 4)) == [stored] * 4
        finally:
            cluster.processes["broker", 1].send_signal(signal.SIGCONT)


def test_logins_whose_clients_hang_up_stay_limited(properties):
    with started(properties) as (cluster, instance):
        cluster.processes["broker", 1].send_signal(signal.SIGSTOP)
        try:
            for number in range(100):
                credentials = base64.b64encode(b"user%d:wrong" % number)
                with socket.create_connection(instance.address.split(":")) as client:
                    client.sendall(b"GET /subjects HTTP/1.1\r\nHost: a\r\nAuthorization: Basic %s\r\n\r\n" % credentials)
                    assert instance.is_ready()
            assert len(os.listdir(f"/proc/{instance.process.pid}/task")) < 50
        finally:
            cluster.processes["broker", 1].send_signal(signal.SIGCONT)
