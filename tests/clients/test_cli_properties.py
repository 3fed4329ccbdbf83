"""`-X`, and the `profile` subcommands, with the clusters and profiles of test_cli_target."""

import json
import re

import pytest

import test_cli_target as target
from test_cli_target import LOCAL, LOCAL_CONTROLLERS, LOGIN, REMOTE, REMOTE_CONTROLLERS, SECURE, TRIM

pytestmark = target.pytestmark
home = target.home
shell = target.shell


@pytest.mark.parametrize(
    ("line", "status"),
    [
        (f"{TRIM} @{LOCAL}", 0),
        (f"MILLRACE_BOOTSTRAP={REMOTE} {REMOTE_CONTROLLERS} {TRIM} @{LOCAL}", 0),
        (f"MILLRACE_CLIENT_PROFILE=remote {TRIM} @{LOCAL}", 0),
        (f"{TRIM} --command-config remote.properties @{LOCAL}", 0),
        (f"{TRIM} --profile remote @{LOCAL}", 1),
        (f"{TRIM} @{LOCAL},{REMOTE}", 1),
        (f"MILLRACE_COMMAND_CONFIG={LOGIN} MILLRACE_BOOTSTRAP={SECURE} {TRIM} @{LOCAL}", 1),
        (f"{TRIM} --profile secure/profile.toml @{LOCAL}", 1),
    ],
)
def test_bootstrap_servers_chooses_the_cluster_as_the_flag_does(shell, line, status):
    # An error names two clusters in the order in which they respond.
    said = [sorted(shell(line.replace("@", flag), status).stderr.replace(";", " ").split()) for flag in ("-X bootstrap.servers=", "-b ")]
    assert said[0] == said[1]


def test_properties_override_the_file(shell, home):
    listing = f"millrace topic list -b {SECURE}"
    text = (home / LOGIN).read_text()
    user, password = (re.search(rf'{name}="?([^"\s]+)', text)[1] for name in ("username", "password"))
    jaas = f'sasl.jaas.config=a.B required username="{user}" password="wrong";'
    (home / "wrong.properties").write_text(f"{text}\n{jaas}\n")
    shell(f"{listing} --command-config wrong.properties", 1)
    assert "orders" in shell(f"{listing} --command-config wrong.properties -X 'sasl.password={password}'").stdout
    assert "not signed by a trusted CA" in shell(f"{listing} --command-config {LOGIN} -X ssl.ca.location=probe", 1).stderr
    (home / "probe.properties").write_text(f"{text}\nssl.ca.location=probe\n")
    authority = re.search(r"ssl\.(?:ca|truststore)\.location=(.+)", text)[1]
    shell(f"{listing} --command-config probe.properties -X ssl.truststore.location={authority}")
    assert "named-by-x" in shell("millrace clients -X client.id=named-by-x").stdout


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("list -X acks=hidden", "-X acks is not supported; the keys are"),
        ("list -X sasl_password=hidden", "did you mean sasl.password?"),
        ("list -X sasl.password=hidden", "has no effect: security.protocol is PLAINTEXT"),
        ("list -X ssl.ca.location=hidden", "has no effect: security.protocol is PLAINTEXT"),
        ("list --command-config login.properties -X sasl.oauthbearer.token.endpoint.url=hidden", "has no effect"),
        ("list -X security.protocol=SSL -X ssl.keystore.password=hidden", "has no effect"),
        ("list -X hidden", "takes KEY=VALUE"),
        ("list -X bootstrap.servers=", "expected HOST:PORT"),
        (f"list -X bootstrap.servers={LOCAL} -b {LOCAL}", "not both"),
        (f"list -X bootstrap.servers={LOCAL} -X brokers={REMOTE}", "twice"),
        ("-X security.protocol=SSL list -X client.id=a", "after the subcommand"),
    ],
)
def test_a_property_without_effect_is_an_error(shell, flags, cause):
    said = shell(f"millrace topic {flags}", 1).stderr
    assert cause in said and "hidden" not in said


def test_every_command_with_a_properties_file_takes_properties(shell):
    for command in ["group list", "cluster status", "quota list", "user list", "acl list", "txn list", "partition elect", "clients"]:
        assert "-X acks is not supported" in shell(f"millrace {command} -X acks=1", 1).stderr, command


def test_the_new_changes_refuse_a_mixed_target(shell):
    changes = ["group import a - --execute", "group delete-offsets a --topic a --execute", "topic config a --import - --execute"]
    for command in [*changes, "topic consume orders -e --share-group a"]:
        assert shell(f"millrace {command} --profile mixed", 1).stderr.startswith("millrace: the target mixes"), command


@pytest.mark.parametrize(
    ("line", "printed"),
    [
        ("millrace profile prompt", "remote\n"),
        ("millrace profile prompt -f '[%s] ' --profile mixed", "[mixed] \n"),
        (f"MILLRACE_CLIENT_PROFILE=bare {LOCAL_CONTROLLERS} millrace profile prompt", "bare\n"),
        ("MILLRACE_CLIENT_PROFILE=$'a\\e' millrace profile prompt", "a\\u001b\n"),
        (f"{LOCAL_CONTROLLERS} millrace profile prompt", ""),
        ("XDG_CONFIG_HOME=none millrace profile prompt -f '[%s]'", ""),
        ("env -u HOME millrace profile prompt", ""),
    ],
)
def test_the_prompt_names_the_profile_that_applies(shell, line, printed):
    done = shell(line)
    assert (done.stdout, done.stderr) == (printed, "")


def test_every_profile_command_prints_json(shell):
    def profile(command):
        return json.loads(shell(f"XDG_CONFIG_HOME=other millrace profile {command} --json").stdout)

    assert profile(f"create a -b {LOCAL}") == {"profile": "a", "status": "created", "path": "other/millrace/profiles/a.toml"}
    assert profile("use a") == profile("prompt") == {"profile": "a"}
    assert [row["current"] for row in profile("list")] == [True]
    assert profile("delete a") == {"profile": "a", "status": "deleted"}
    assert profile("prompt") == profile("use") == {"profile": None}


def test_an_empty_path_in_a_profile_is_named(shell, home):
    (home / "empty.toml").write_text('controllers = "127.0.0.1:12092"\nsecret_file = ""\n')
    assert "`secret_file` is empty" in shell("millrace status --profile ./empty.toml", 1).stderr
