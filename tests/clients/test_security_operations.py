"""Mistakes that an operator can make with a secured cluster: each must be named, and none may do harm silently."""

import subprocess

import pytest

from cluster import wait_until
from millrace_command import error, output, result, run
from release_cluster import ReleaseCluster, current_programs, unpack
from secure import SecureCluster
from secure_keys import write_private
from test_release_data import wait_healthy


@pytest.fixture(scope="module")
def secured():
    with SecureCluster({"OPEN": "PLAINTEXT"}, authorizer=True, super_users="User:ANONYMOUS") as cluster:
        yield cluster


def refusal(cluster, *arguments, stdin=""):
    """The stderr of a `millrace-controller` command that must fail."""
    access = ["--controllers", *cluster.controller_addresses(), "--secret-file", cluster.secret_file]
    command = [cluster.binary("millrace-controller"), *arguments, *access]
    done = subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1, done
    return done.stderr


def test_a_star_that_is_no_wildcard_is_pointed_out(secured):
    broker = ["-b", secured.bootstrap]
    deny = ["acl", "create", *broker, "--operation", "read", "--deny-principal"]
    assert "is no wildcard" in error(*deny, "a", "--topic", "pii-*")
    assert "is no wildcard" in error(*deny, "a", "--topic", "*", "--resource-pattern-type", "prefixed")
    assert result("acl", "list", *broker) == []
    for principal, group, is_warned in [("a", "app-*", True), ("svc-*", "app", True), ("*", "*", False)]:
        done = run(*deny, principal, "--group", group)
        assert (done.returncode, b"is no wildcard" in done.stderr) == (0, is_warned), done
    output("acl", "delete", *broker, "--operation", "read", "--deny-principal", "svc-*", "--group", "app")


def test_a_principal_is_not_taken_for_a_user_name(secured):
    assert "without `User:`" in error("user", "create", "User:bob", "-b", secured.bootstrap, stdin=b"password")
    assert "without `User:`" in refusal(secured, "user", "create", "User:bob", stdin="password")
    assert result("user", "list", "-b", secured.bootstrap) == []


@pytest.mark.parametrize(
    ("protocol", "reason"),
    [
        ("PLAINTEXT", "permission denied: GROUP_AUTHORIZATION_FAILED"),
        ("SASL_PLAINTEXT", "set security.protocol=SASL_PLAINTEXT and sasl.mechanism in --command-config"),
        ("SSL", "if the listener uses TLS, set security.protocol in --command-config"),
    ],
)
def test_group_commands_say_why_they_are_refused_without_a_login(protocol, reason):
    with SecureCluster({"ONLY": protocol}, authorizer=True) as cluster:
        for command in ("describe", "delete"):
            assert reason in error("group", command, "workers", "-b", cluster.bootstrap)


def test_a_broker_whose_listeners_need_a_higher_level_stays_fenced_until_it_is_raised(tmp_path, monkeypatch):
    unpack("95020d4", tmp_path)
    secret = write_private(tmp_path / "secret", b"s" * 32)
    for variable in ("MILLRACE_SECRET_FILE", "MILLRACE_CONTROLLER_SECRET_FILE"):
        monkeypatch.setenv(variable, str(secret))
    with ReleaseCluster(current_programs(), tmp_path) as cluster:
        listener = f"INTERNAL://127.0.0.1:{cluster.port + 1}"
        cluster.start_all()
        wait_healthy(cluster)
        cluster.stop("broker", 2)
        cluster.start("broker", 2, f"--listeners={listener}", "--listener-security-protocol-map=INTERNAL:PLAINTEXT")
        wait_until(lambda: "stays fenced" in (tmp_path / "broker-2.log").read_text(), "the error in the log")
        # The first broker restarts later, so the second has had the time to be unfenced when that one is.
        cluster.stop("broker", 1)
        cluster.start("broker", 1)
        wait_until(lambda: cluster.is_ready("broker", 1), "the first broker")
        assert not cluster.is_ready("broker", 2)
        assert [it["state"] for it in cluster.ask("brokers")] == ["live", "fenced"]

        cluster.ask("features", "--raise", 9)
        wait_until(lambda: cluster.is_ready("broker", 2), "the second broker")
        assert cluster.ask("brokers")[1]["listeners"] == [listener]
