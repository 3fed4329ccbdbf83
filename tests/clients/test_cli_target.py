"""How `millrace` chooses between clusters, in a network namespace where one has the default address."""

import os
import select
import socket
import subprocess

import pytest

import hosts
from cluster import forget_memory
from millrace_command import SECONDS_MAX, output, program, result

pytestmark = pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))

PORTS = {"local": 9092, "remote": 9192, "secure": 9292}
LOCAL = "127.0.0.1:9092"
REMOTE = "127.0.0.1:9192"
SECURE = "127.0.0.1:9292"
LOCAL_CONTROLLERS = "MILLRACE_CONTROLLERS=127.0.0.1:12092 MILLRACE_SECRET_FILE=local/secret"
REMOTE_CONTROLLERS = "MILLRACE_CONTROLLERS=127.0.0.1:12192 MILLRACE_SECRET_FILE=remote/secret"
LOGIN = "secure/security/client.properties"
TRIM = "millrace topic trim orders --all --yes"
UNCORDON = "millrace brokers uncordon 1"


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    return tmp_path_factory.mktemp("target")


@pytest.fixture(scope="module")
def shell(home):
    """Runs a command line in a shell whose current profile is `remote`."""
    environment = {"PATH": f"{program().parent}:{os.environ['PATH']}", "HOME": str(home)}

    def run(line, status=0):
        command = ["bash", "-c", line]
        done = subprocess.run(command, cwd=home, env=environment, input="", capture_output=True, text=True, timeout=SECONDS_MAX)
        assert done.returncode == status, done
        return done

    (home / "remote.properties").write_text(f"bootstrap.servers={REMOTE}\n")
    (home / "bare.properties").write_text("")
    (home / "login.properties").write_text("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=a\nsasl.password=b\n")
    with hosts.Network([]) as network, network.entered():
        try:
            for name, port in PORTS.items():
                run(f"millrace dev --detach --data {name} --port {port} --controllers 1 --shards 1" + " --secure" * (name == "secure"))
                run(f"millrace topic create orders --profile {name}/profile.toml")
            controllers = "--controllers 127.0.0.1:12192 --secret-file remote/secret"
            run(f"millrace profile create remote -b {REMOTE} {controllers} && millrace profile use remote")
            run(f"millrace profile create mixed -b {LOCAL} {controllers}")
            run(f"millrace profile create partial {controllers}")
            run("millrace profile create bare --command-config bare.properties")
            yield run
        finally:
            for file in home.glob("*/cluster.env"):
                output("dev", "stop", "--data", file.parent)
                forget_memory(file.parent)


@pytest.fixture(scope="module")
def ids(shell, home):
    return {name: result("cluster", "status", "--profile", home / name / "profile.toml")["cluster_id"] for name in PORTS}


@pytest.mark.parametrize(
    ("line", "name"),
    [
        (TRIM, "remote"),
        (UNCORDON, "remote"),
        (f"{LOCAL_CONTROLLERS} {TRIM}", "local"),
        (f"{LOCAL_CONTROLLERS} {UNCORDON}", "local"),
        (f"MILLRACE_CONTROLLERS=localhost:12092 {TRIM}", "local"),
        (f"{REMOTE_CONTROLLERS} {TRIM} -b {LOCAL}", "local"),
        (f"MILLRACE_CLIENT_PROFILE=remote {TRIM} -b {LOCAL}", "local"),
        (f"{LOCAL_CONTROLLERS} MILLRACE_BOOTSTRAP= {TRIM} --profile remote", "remote"),
        (f"MILLRACE_CONTROLLERS=bad {UNCORDON} --profile partial", "remote"),
        (f"{TRIM} --command-config <(cat remote.properties)", "remote"),
        (f"{TRIM} --profile secure/profile.toml -b localhost:9292", "secure"),
    ],
)
def test_a_change_names_its_one_cluster(shell, ids, line, name):
    done = shell(line)
    assert done.stderr.startswith(f"millrace: using cluster {ids[name]} at ")
    assert ids[name] not in done.stdout


def test_without_a_profile_one_of_several_local_clusters_is_read_but_not_changed(shell, ids):
    assert ids["local"] in shell("XDG_CONFIG_HOME=none millrace cluster status --json").stdout
    assert "more than one cluster could be meant" in shell(f"XDG_CONFIG_HOME=none {TRIM}", 1).stderr


@pytest.mark.parametrize(
    "line",
    [
        f"{REMOTE_CONTROLLERS} {TRIM}",
        f"{REMOTE_CONTROLLERS} MILLRACE_BOOTSTRAP={LOCAL} {TRIM}",
        f"{REMOTE_CONTROLLERS} MILLRACE_BOOTSTRAP={LOCAL} {UNCORDON}",
        f"{LOCAL_CONTROLLERS} MILLRACE_COMMAND_CONFIG=remote.properties {UNCORDON}",
        f"{LOCAL_CONTROLLERS} MILLRACE_CLIENT_PROFILE=remote {TRIM}",
        f"MILLRACE_BOOTSTRAP={LOCAL} {TRIM} --command-config remote.properties",
        f"MILLRACE_BOOTSTRAP={LOCAL} MILLRACE_COMMAND_CONFIG=remote.properties {TRIM}",
        f"{TRIM} -b {LOCAL},{REMOTE}",
        f"{TRIM} --profile remote -b {LOCAL}",
        f"{UNCORDON} --profile partial --controllers 127.0.0.1:12092 --secret-file local/secret",
        "millrace topic list --profile partial",
    ],
)
def test_a_mixed_target_is_refused(shell, ids, line):
    said = shell(line, 1).stderr
    assert "mixes two clusters" in said and ids["local"] in said and ids["remote"] in said


def test_a_mixed_profile_permits_only_reads(shell):
    changes = """topic delete orders; topic produce orders; topic consume orders -e -g a; group delete a; user delete a; txn abort a
        group reset-offsets a --to-latest --execute; cluster config --unset a; partition elect; quota set --user a producer_byte_rate=1
        acl delete --matching --topic a; balancer mode off; reassign a --brokers 1; quorum remove 9; features --raise 1
        topic restore a --cancel; topic undelete a
        losses --acknowledge; mirror delete a; mirror promote a; mirror promote a --force; mirror pause a; mirror resume a"""
    for command in changes.replace("\n", ";").split(";"):
        assert shell(f"millrace {command} --profile mixed", 1).stderr.startswith("millrace: the target mixes"), command
    assert "orders" in shell("millrace topic list --profile mixed").stdout
    shell("millrace brokers --profile mixed")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (f"MILLRACE_BOOTSTRAP={LOCAL} {UNCORDON}", "profile remote is ignored because MILLRACE_BOOTSTRAP is set"),
        (f"MILLRACE_CONTROLLERS=127.0.0.1:1 {TRIM}", "may belong to another cluster"),
        (f"{TRIM} --command-config bare.properties", "names no broker"),
        (f"MILLRACE_CLIENT_PROFILE=remote MILLRACE_CONTROLLERS=127.0.0.1:12092 {TRIM}", "have another cluster secret"),
        (f"{TRIM} --profile bare", "names no broker"),
        (f"{TRIM} --profile partial --command-config login.properties", "the login is not sent"),
    ],
)
def test_a_partial_target_is_not_completed_from_another_cluster(shell, line, reason):
    assert reason in shell(line, 1).stderr


@pytest.mark.parametrize(
    "line",
    [
        "millrace topic list --profile secure/profile.toml -b 127.0.0.1:9000",
        f"MILLRACE_COMMAND_CONFIG={LOGIN} millrace topic list -b 127.0.0.1:9000",
        f"MILLRACE_COMMAND_CONFIG={LOGIN} MILLRACE_BOOTSTRAP=127.0.0.1:9000 millrace topic list",
        f"MILLRACE_BOOTSTRAP=127.0.0.1:9000 millrace topic list --command-config {LOGIN}",
    ],
)
def test_a_login_stays_with_its_cluster(shell, line):
    with socket.create_server(("127.0.0.1", 9000)) as other:
        assert f"is for the cluster at {SECURE}" in shell(line, 1).stderr
        assert not select.select([other], [], [], 0)[0]


def test_unreachable_servers_of_the_other_kind_do_not_stop_a_repair(shell):
    assert "cannot check" in shell(f"{LOCAL_CONTROLLERS} MILLRACE_BOOTSTRAP=127.0.0.1:1 {UNCORDON}").stderr
    assert "cannot check" in shell(f"MILLRACE_CONTROLLERS=127.0.0.1:1 MILLRACE_BOOTSTRAP={LOCAL} {TRIM}").stderr


@pytest.mark.parametrize("command", ["topic trim orders --all", "brokers remove 1", "mirror delete a --delete-topics"])
def test_a_question_names_the_cluster(shell, ids, command):
    question = shell(f"millrace {command}", 1).stderr.splitlines()[-1]
    assert ids["remote"] in question and "profile remote" in question and "--yes" in question
