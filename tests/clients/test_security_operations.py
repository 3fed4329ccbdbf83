"""Mistakes that an operator can make with a secured cluster: each must be named, and none may do harm silently."""

import subprocess

import pytest

from millrace_command import error, output, result, run
from secure import SecureCluster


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
