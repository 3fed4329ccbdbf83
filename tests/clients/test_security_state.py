"""The security state in the control plane: `millrace-controller user`, `status`, `dump`, `restore`, and the modes of the files."""

import base64
import hashlib
import hmac
import json
import signal
import subprocess

import pytest
from cluster import wait_until
from secure import LoginFailed, SecureCluster, acl, scram_upsertion

LISTENERS = {"CLIENT": "SASL_PLAINTEXT", "OPEN": "PLAINTEXT"}


@pytest.fixture(scope="module")
def secured():
    with SecureCluster(LISTENERS, authorizer=True) as cluster:
        yield cluster


def run(cluster, *arguments, stdin=""):
    command = cluster.operator_command(*arguments)
    return subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, timeout=60)


def logs_in(cluster, user, password, mechanism="SCRAM-SHA-256"):
    try:
        cluster.connect("CLIENT", user=user, mechanism=mechanism, secret=password).close()
    except LoginFailed:
        return False
    return True


def credentials(cluster, user):
    rows = json.loads(cluster.operate("user", "list", "--json"))
    return [(row["mechanism"], row["iterations"]) for row in rows if row["user"] == user]


def test_a_user_is_created_changed_and_deleted_through_the_controllers(secured):
    secured.operate("user", "create", "carol", stdin="first\n")
    assert credentials(secured, "carol") == [("SCRAM-SHA-256", 4096), ("SCRAM-SHA-512", 4096)]
    wait_until(lambda: logs_in(secured, "carol", "first"), "the new user's login")

    secured.operate("user", "create", "carol", "--mechanism", "SCRAM-SHA-512", "--iterations", 8192, stdin="second")
    assert credentials(secured, "carol") == [("SCRAM-SHA-512", 8192)]
    wait_until(lambda: logs_in(secured, "carol", "second", "SCRAM-SHA-512"), "the login with the new password")
    assert not logs_in(secured, "carol", "first")

    secured.operate("user", "delete", "carol")
    assert credentials(secured, "carol") == []
    wait_until(lambda: not logs_in(secured, "carol", "second", "SCRAM-SHA-512"), "the deleted user to be refused")


def test_the_user_commands_reject_bad_input(secured):
    for arguments, password, message in [
        (["create", "dave"], "", "the password is empty"),
        (["create", ""], "p", "must not be empty"),
        (["delete", "dave"], "", "no such user"),
    ]:
        access = ["--controllers", *secured.controller_addresses(), "--secret-file", secured.secret_file]
        done = run(secured, "user", *arguments, *access, stdin=password)
        assert done.returncode == 1 and message in done.stderr, done
    assert credentials(secured, "dave") == []


def test_status_shows_the_listeners_of_each_broker(secured):
    expected = [f"{name}://{secured.address(name)}" for name in LISTENERS]
    assert json.loads(secured.operate("status", "--json"))["listeners"] == {"1": expected}
    assert f"broker 1 listeners: {','.join(expected)}\n" in secured.operate("status")
    assert json.loads(secured.operate("brokers", "--json"))[0]["listeners"] == expected


@pytest.mark.parametrize("broker", ["", "1"])
def test_a_listener_s_connection_limit_is_described(secured, broker):
    name, resource = "listener.name.open.max.connections", {"resource_type": 4, "resource_name": broker}
    with secured.admin() as admin:
        configs = [{"name": name, "config_operation": 0, "value": f"10{broker}"}]
        altered = admin.call("IncrementalAlterConfigs", 1, resources=[resource | {"configs": configs}])
        assert altered["responses"][0]["error_code"] == 0
        described = admin.call("DescribeConfigs", 4, resources=[resource | {"configuration_keys": [name]}])
    assert [(it["name"], it["value"]) for it in described["results"][0]["configs"]] == [(name, f"10{broker}")]


def test_keys_stay_out_of_dumps_logs_and_other_users_reach_and_survive_a_restore():
    upsertion = scram_upsertion("erin", "erin's password", "SCRAM-SHA-256")
    salted = upsertion["salted_password"]
    keys = [hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest(), hmac.digest(salted, b"Server Key", "sha256")]
    with SecureCluster(LISTENERS, authorizer=True) as cluster:
        data, image = cluster.data / "controller-1", cluster.data / "broker-1" / "metadata.image"
        with cluster.admin() as admin:
            assert admin.call("AlterUserScramCredentials", 0, upsertions=[upsertion])["results"][0]["error_code"] == 0
        cluster.create_acls(acl("erin", "Read", "Topic", "orders"))
        wait_until(lambda: image.exists() and b"User:erin" in image.read_bytes(), "the broker to store the ACL")
        cluster.kill("broker", how=signal.SIGTERM)
        cluster.kill("controller", how=signal.SIGTERM)
        assert all(key in image.read_bytes() for key in keys)
        assert not [path for path in [image, data / "meta", *(data / "meta").rglob("*")] if path.stat().st_mode & 0o077]

        commands = run(cluster, "dump", data).stdout
        assert "AlterUsers" in commands and "erin" in commands
        assert run(cluster, "restore", "--data", data, "--metadata", image).returncode == 0
        snapshot = run(cluster, "dump", data).stdout
        assert "meta user erin" in snapshot and "meta acl ALLOW User:erin from * READ on TOPIC:LITERAL:orders" in snapshot
        shown = commands + snapshot + cluster.log("controller")
        for secret in [*keys, upsertion["salt"], salted]:
            assert not [form for form in (str(list(secret))[1:-1], secret.hex(), base64.b64encode(secret).decode()) if form in shown]

        # As an earlier release left it.
        (data / "meta").chmod(0o755)
        cluster.start("controller")
        assert (data / "meta").stat().st_mode & 0o077 == 0
        cluster.start("broker")
        assert logs_in(cluster, "erin", "erin's password")
        status = json.loads(cluster.operate("status", "--json"))
        assert (status["users"], status["acls"], len(status["listeners"]["1"])) == (2, 1, 2)
