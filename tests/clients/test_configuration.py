"""Both servers accept settings as Kafka users write them, and name a mistake on one line."""

import contextlib
import json
import os
import shutil
import subprocess
import urllib.request

import pytest

from cluster import free_port, wait_until
from release_cluster import SECONDS_MAX, current_programs

BOM = "\ufeff"
SECRET = "0123456789abcdef" * 2
BROKER, CONTROLLER = ["millrace-broker"], ["millrace-controller", "serve"]


def options(command, directory, variables):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("MILLRACE_")}
    return {
        "args": [str(current_programs().absolute() / command[0]), *command[1:]],
        "env": {**inherited, "HOME": str(directory), **variables},
        "cwd": directory,
    }


def run(command, directory, **variables):
    return subprocess.run(**options(command, directory, variables), capture_output=True, text=True, timeout=SECONDS_MAX)


def error_of(command, directory, **variables):
    done = run(command, directory, **variables)
    assert done.returncode == 1 and len(done.stderr.splitlines()) == 1, done
    return done.stderr


@contextlib.contextmanager
def serving(command, directory, **variables):
    log = directory / f"{command[0]}.log"
    with log.open("w") as stderr, subprocess.Popen(**options(command, directory, variables), stderr=stderr) as process:
        try:
            yield process, log
        finally:
            process.terminate()


def wait_ready(process, log, port):
    def is_ready():
        assert process.poll() is None, log.read_text()
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=5):
            return True

    wait_until(is_ready, "the server to be ready")


def write_private(path, text):
    path.write_text(text)
    path.chmod(0o600)


def test_a_cluster_runs_on_settings_in_kafkas_forms(tmp_path):
    port = free_port(1, 1)
    openssl = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout key -out cert"
    extensions = " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false"
    subprocess.run((openssl + extensions).split(), cwd=tmp_path, check=True, capture_output=True)
    for name in ("cert", "key"):
        write_private(tmp_path / name, BOM + (tmp_path / name).read_text().replace("\n", "\r\n"))
    write_private(tmp_path / "secret", SECRET + "\n")
    write_private(tmp_path / "windows-secret", BOM + SECRET + "\r\n")
    tls = {"MILLRACE_TLS_CERT": "~/cert", "MILLRACE_TLS_KEY": "~/key", "MILLRACE_TLS_CA": "~/cert"}
    controller_settings = f"""
        id = 1
        listen = "CONTROLLER://127.0.0.1:{port + 3000}"
        metrics = "127.0.0.1:{port + 2000}"
        peers = ["1@127.0.0.1:{port + 3000}"]
        data = "~/controller"
        secret_file = "~/secret"
        session-ms = "10s"
        auto_init = true
        snapshot_log_bytes = "1 MiB"
        partition_metrics = false
    """
    broker_settings = f"""
        id = 7
        listen = "PLAINTEXT://127.0.0.1:{port}"
        metrics = "127.0.0.1:{port + 1000}"
        controllers = "1@127.0.0.1:{port + 3000}, localhost:{port + 3000}"
        data = "~/broker"
        secret_file = "~/windows-secret"
        shards = "the flag overrides this"
        tail_mib = "32MiB"
        tail_dir = "none"
        log_format = "json"
    """
    (tmp_path / "controller.toml").write_text(controller_settings, encoding="utf-16")
    (tmp_path / "broker.toml").write_text(broker_settings, encoding="utf-8-sig", newline="\r\n")
    broker_command = [*BROKER, "--config", "~/broker.toml", "--shards", "1", "--write-caching", "yes"]
    with (
        serving([*CONTROLLER, "--log-format", "json"], tmp_path, MILLRACE_CONTROLLER_CONFIG="controller.toml", **tls) as controller,
        serving(broker_command, tmp_path, MILLRACE_ID="2", **tls) as broker,
    ):
        wait_ready(*controller, port + 2000)
        wait_ready(*broker, port + 1000)
        assert run([*BROKER, "smoke", "--bootstrap", f"PLAINTEXT://127.0.0.1:{port}"], tmp_path).returncode == 0
        ask = ["millrace", "brokers", "--secret-file", "~/windows-secret"]
        listed = run(ask, tmp_path, MILLRACE_CONTROLLERS=f"127.0.0.1:{port + 3001}, 127.0.0.1:{port + 3000}", **tls)
        assert listed.stdout.splitlines()[1].split()[0] == "2", listed
        checked = run([*broker_command, "check"], tmp_path, MILLRACE_ID="2", **tls)
        assert checked.returncode == 0 and "is in use" in checked.stdout and "has locked it" in checked.stdout, checked
    assert (tmp_path / "broker/broker.id").exists() and (tmp_path / "controller/identity").exists()
    for (_, log), message in [(controller, "controller started"), (broker, "broker started")]:
        assert message in [json.loads(line)["fields"].get("message") for line in log.read_text().splitlines()]
    # The directory now belongs to broker 2, so neither a start nor `check` accepts the id in the file.
    assert "broker 2" in error_of([*broker_command, "check"], tmp_path)
    assert "broker 2" in json.loads(error_of(broker_command, tmp_path))["fields"]["message"]


@pytest.mark.parametrize(
    "command, words",
    [
        (BROKER, ["--id", "--controllers", "--data"]),
        (CONTROLLER, ["--id", "--listen", "--metrics", "--data", "--peers"]),
        (["millrace-controller", "user", "delete", "--controllers", "127.0.0.1:1"], ["<NAME>"]),
        ([*BROKER, "smoke"], ["--bootstrap"]),
        ([*BROKER, "--id", "-1"], ["--id", "between 1 and"]),
        ([*BROKER, "--advertize", "a:1"], ["--advertise"]),
        ([*BROKER, "--advertise", "SSL://a:1"], ["--advertise", "not supported"]),
        ([*CONTROLLER, "--peers", "a:1"], ["--peers", "ID@HOST:PORT"]),
    ],
)
def test_a_missing_or_invalid_argument_is_named(tmp_path, command, words):
    error = error_of(command, tmp_path)
    assert [word for word in words if word not in error] == [], error


@pytest.mark.parametrize(
    "command, text, expected",
    [
        (BROKER, "# Kafka\nlog.dirs=/var/lib/kafka", "line 2: `log.dirs` is a Kafka setting: use `data`"),
        (BROKER, "node.id = 1", "use `id`"),
        (BROKER, "log_retention_hours = 1", "cluster config --set log.retention.ms="),
        (BROKER, "offsets.retention.minutes = 1", "`offsets_retention_minutes` in the controllers' files"),
        (BROKER, "ssl.key.password=hidden", "strings in quotes"),
        (BROKER, "ssl.keystore.key=hidden", "PEM or PKCS12 files"),
        (CONTROLLER, "controller.quorum.voters=1@a:9093", "use `peers`"),
        (CONTROLLER, "offsets_retention_minutes = 7d", "strings in quotes"),
        (CONTROLLER, 'session_ms = "1h"', "`session_ms`: invalid value '1h'"),
        (BROKER, "id =\u00a01", "U+00A0"),
        (BROKER, 'log_level = "debug"', "MILLRACE_LOG"),
        (BROKER, "shard = 1", "did you mean `shards`?"),
        (BROKER, "[server]\nshards = 1", "no sections"),
        (BROKER, 'data = ["a", "b"]', "`data` takes one value"),
    ],
)
def test_a_mistake_in_the_file_is_explained(tmp_path, command, text, expected):
    (tmp_path / "server.toml").write_text(text)
    error = error_of([*command, "--config", "server.toml"], tmp_path)
    assert "server.toml" in error and expected in error and "hidden" not in error


def test_an_invalid_variable_is_named(tmp_path):
    assert "MILLRACE_SHARDS" in error_of(BROKER, tmp_path, MILLRACE_SHARDS="many")
    assert "MILLRACE_CONTROLLER_SESSION_MS" in error_of(CONTROLLER, tmp_path, MILLRACE_CONTROLLER_SESSION_MS="soon")


@pytest.mark.parametrize("flags", ["--listen 0.0.0.0:1", "--shards 2 --tail-mib 32", "--secret-file missing", "--tls-ca missing"])
def test_check_rejects_the_settings_that_a_start_rejects(tmp_path, flags):
    command = [*BROKER, "--id", "1", "--controllers", "127.0.0.1:1", "--data", "data", *flags.split()]
    assert error_of([*command, "check"], tmp_path) == error_of(command, tmp_path)


@pytest.mark.parametrize("name", ["metadata.image", "disk.id", "lock/file"])
def test_check_rejects_a_data_directory_that_a_start_rejects(tmp_path, name):
    file = tmp_path / "data" / name
    file.parent.mkdir(parents=True)
    file.write_text("corrupt")
    command = [*BROKER, "--id", "1", "--controllers", "127.0.0.1:1", "--data", "data", "--tail-dir", "none"]
    command += ["--listen", f"127.0.0.1:{free_port(1, 1)}"]
    assert f"data/{name.split('/')[0]}" in error_of([*command, "check"], tmp_path)
    assert run(command, tmp_path).returncode == 1


@pytest.mark.parametrize("journal", ["file/journal", "/dev/shm"])
def test_check_rejects_a_journal_directory_that_a_start_rejects(tmp_path, journal):
    (tmp_path / "file").touch()
    command = [*BROKER, "--id", "1", "--controllers", "127.0.0.1:1", "--data", "data", "--tail-dir", "none", "--journal-dir", journal]
    command += ["--listen", f"127.0.0.1:{free_port(1, 1)}"]
    assert "cannot use the journal directory" in error_of([*command, "check"], tmp_path)
    assert "cannot use the journal directory" in error_of(command, tmp_path)


def test_check_rejects_one_port_for_clients_and_metrics(tmp_path):
    address = f"127.0.0.1:{free_port(1, 1)}"
    command = [*BROKER, "--id", "1", "--controllers", "127.0.0.1:1", "--data", "data", "--tail-dir", "none"]
    command += ["--listen", address, "--metrics", address]
    assert "--listen also uses port" in error_of([*command, "check"], tmp_path)
    assert run(command, tmp_path).stderr.count(f"cannot listen on {address}") == 1


def test_check_uses_the_brokers_tail_size_and_leaves_no_directory(tmp_path):
    checked = run([*BROKER, "check", "--data", "new/data", "--shards", "5"], tmp_path)
    assert checked.returncode == 0 and "161 MiB" in checked.stdout, checked
    assert list(tmp_path.iterdir()) == []


def test_an_existing_directory_named_tilde_keeps_its_meaning(tmp_path):
    (tmp_path / "~/data").mkdir(parents=True)
    command = [*BROKER, "check", "--tail-dir", "none", "--data", "~/data"]
    assert " ~/data: " in run(command, tmp_path).stdout
    shutil.rmtree(tmp_path / "~")
    assert f" {tmp_path}/data: " in run(command, tmp_path).stdout


def test_a_log_level_is_understood_or_reported(tmp_path):
    # The missing tail directory causes a warning. The broker then exits, because its metrics endpoint has taken the port.
    port = free_port(1, 1)
    address = f"127.0.0.1:{port}"
    command = [*BROKER, "--id", "1", "--controllers", "127.0.0.1:1", "--data", "data", "--shards", "1", "--tail-dir", "missing"]
    warned = run([*command, "--listen", address, "--metrics", address], tmp_path, MILLRACE_LOG="warning").stderr
    assert "WARN" in warned and "MILLRACE_LOG" not in warned
    assert "`loud` is not a log level" in run(BROKER, tmp_path, MILLRACE_LOG="loud").stderr
