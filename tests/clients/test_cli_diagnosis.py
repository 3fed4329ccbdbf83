"""`millrace log-level` and `millrace support-bundle`."""

import json
import os
import re
import signal
import socket
import stat
import subprocess
import tarfile

import pytest

from cluster import running_cluster, wait_until
from millrace_command import error, output, program, result, run
from secure import ADMIN, SecureCluster, password_of
from secure_client import Client

BROKER_LOGGER = 8


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(controllers=1, brokers=2) as started:
        started.profile = ["--profile", started.data / "profile.toml"]
        yield started


def levels(cluster, *options):
    return {(it["id"], it["logger"]): it["level"] for it in result("log-level", *options, *cluster.profile)}


def log_of(cluster, name):
    return (cluster.data / "logs" / f"{name}.log").read_text()


def test_a_brokers_log_level_changes_and_returns(cluster):
    def provoke():
        with Client(cluster.port + 1) as client:
            client.socket.sendall(b"\0\0\0\x08garbage!")

    assert levels(cluster) == {(1, "root"): "info", (2, "root"): "info"}
    assert levels(cluster, "DEBUG", "--broker", 2, "--for", 0) == {(2, "root"): "debug"}
    wait_until(lambda: provoke() or " DEBUG " in log_of(cluster, "broker-2"), "a debug line", every=0.2)
    assert " DEBUG " not in log_of(cluster, "broker-1")
    assert levels(cluster, "error", "--broker", 2, "--logger", "dataplane::replica")[2, "dataplane::replica"] == "error"
    with Client(cluster.port) as client:
        configs = [{"name": "dataplane.share", "config_operation": 0, "value": "WARN"}]
        client.call("IncrementalAlterConfigs", 1, resources=[{"resource_type": BROKER_LOGGER, "resource_name": "1", "configs": configs}])
    assert levels(cluster)[1, "dataplane::share"] == "warn"
    assert levels(cluster, "reset") == {(1, "root"): "info", (2, "root"): "info"}

    # The audit log outlasts the lowest level.
    output("log-level", "error", "--broker", 1, "--for", "2s", *cluster.profile)
    assert re.search(r'action="set_log_level".*root=error', log_of(cluster, "broker-1"))
    wait_until(lambda: levels(cluster)[1, "root"] == "info", "the level to expire", every=0.3)


def test_a_controllers_log_level_changes(cluster):
    assert levels(cluster, "debug", "--controller", 1) == {(1, "root"): "debug"}
    assert "root=debug" in log_of(cluster, "controller-1")
    assert levels(cluster, "reset", "--controller", 1) == {(1, "root"): "info"}
    assert "controller 7: it is not a voter" in error("log-level", "debug", "--controller", 7, *cluster.profile)


@pytest.mark.parametrize(
    ("logger", "level"), [("root", "loud"), ("root", ""), ("hyper", "trace"), ("dataplane,hyper", "trace"), ("control_api::audit", "off")]
)
def test_a_bad_level_or_logger_changes_nothing(cluster, logger, level):
    configs = [{"name": name, "config_operation": 0, "value": value} for name, value in [("dataplane", "DEBUG"), (logger, level)]]
    with Client(cluster.port) as client:
        resources = [{"resource_type": BROKER_LOGGER, "resource_name": "1", "configs": configs}]
        assert client.call("IncrementalAlterConfigs", 1, resources=resources)["responses"][0]["error_code"] == 40
    assert levels(cluster, "--broker", 1) == {(1, "root"): "info"}


def files_of(path):
    with tarfile.open(path) as archive:
        return {it.name.removeprefix("millrace-bundle/"): archive.extractfile(it).read() for it in archive}


def test_a_bundle_has_the_state_and_the_logs(cluster, tmp_path):
    output("topic", "create", "orders", *cluster.profile)
    output("topic", "produce", "orders", *cluster.profile, stdin=b"a-private-record\n")
    for group in ("--../odd", "--.. odd"):
        output("topic", "consume", "orders", "-e", f"--group={group}", *cluster.profile)
    path = tmp_path / "bundle.tar.gz"
    segments = next(cluster.data.glob("broker-1/topics/orders-*/0"))
    extras = ["--logs", cluster.data / "logs", "--logs", segments, "--metrics", f"127.0.0.1:{cluster.port + 1000}"]
    extras += ["--logs", next(cluster.data.glob("controller-1/meta/log/*.wal"))]
    written = result("support-bundle", "-o", path, *extras, *cluster.profile)
    files = files_of(path)
    (refused,) = [it for it in written["missing"] if "segment" not in it]
    assert ".wal: it is binary" in refused and sorted(files) == sorted(written["files"])
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert json.loads(files["status.json"])["verdict"] == "well"
    assert json.loads(files["topic-describe/orders.json"])["topic"] == "orders"
    assert json.loads(files["group-describe/--.._odd.json"])["total_lag"] == 0
    assert any(name.endswith("broker-2.log") for name in files) and any(b"millrace_build_info" in it for it in files.values())
    assert not any(b"a-private-record" in it for it in files.values())
    assert "cannot create" in error("support-bundle", "-o", path, *cluster.profile)


def test_an_interrupted_bundle_leaves_no_file(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        command = [program(), "support-bundle", "-o", tmp_path / "bundle", "-b", address]
        with subprocess.Popen(command, start_new_session=True) as collecting, silent.accept()[0]:
            os.killpg(collecting.pid, signal.SIGTERM)
    assert list(tmp_path.iterdir()) == []


def test_a_bundle_has_no_secret_and_outlasts_the_brokers(tmp_path):
    with SecureCluster({"CLIENT": "SASL_SSL"}, brokers=1, controllers=1, authorizer=True) as secured:
        secured.admin(1).close()
        settings = tmp_path / "admin.properties"
        login = f"sasl.mechanisms=SCRAM-SHA-256\nsasl.username={ADMIN}\nsasl.password={password_of(ADMIN)}\n"
        settings.write_text(f"security.protocol=SASL_SSL\nssl.ca.location={secured.ca.cert}\n{login}")
        flags = ["-b", secured.bootstrap, "--command-config", settings, "--secret-file", secured.secret_file]
        flags += ["--controllers", secured.listen_address("controller", 1), "--logs", secured.data / "logs"]
        output("log-level", "trace", "-b", secured.bootstrap, "--command-config", settings)
        output("support-bundle", "-o", tmp_path / "whole", *flags)
        files = files_of(tmp_path / "whole")
        assert "cluster-config-1.json" in files and "status.json" in files
        for secret in (password_of(ADMIN).encode(), secured.secret_file.read_bytes().strip(), b"PRIVATE KEY"):
            assert [name for name, content in files.items() if secret in content] == []

        secured.kill("broker", 1)
        assert run("support-bundle", "-o", tmp_path / "part", *flags).returncode == 0
        files = files_of(tmp_path / "part")
        assert "status.json" in files and b"no cluster-status.json" in files["missing.txt"]
