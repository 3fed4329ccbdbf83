"""The image, the Compose file and the Testcontainers recipe in podman, as the manual uses them. Run this with scripts/test-image."""

import functools
import json
import os
import re
import textwrap
from pathlib import Path

import hosts
import podman
import pytest
from launcher import wait_until
from podman import attempt, output
from testcontainers.core.config import ConnectionMode, testcontainers_config
from testcontainers.core.container import DockerContainer

PUBLISHED = "--publish=127.0.0.1:9092:9092"
VOLUME = "--volume=data:/var/lib/millrace"
DEV = ["millrace", "millrace", "dev", "--listen", "0.0.0.0", "--port", 9092]
BROKERS = [f"broker-{number}" for number in (1, 2, 3)]
CONTROLLERS = [f"controller-{number}" for number in (1, 2, 3)]


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    podman.configure()
    podman.build(Path(os.environ["MILLRACE_BIN"]), tmp_path_factory.mktemp("stage"))


@pytest.fixture(autouse=True)
def network(image):
    """Bridges, firewall rules and published ports stay in a network namespace."""
    with hosts.Network([]) as made, made.entered():
        yield
        for name in output("podman", "ps", "--all", "--format={{.Names}}").split():
            print(f"--- {name}\n{podman.log(name)[-3000:]}")
        podman.remove_containers()


@pytest.fixture
def docker(network, tmp_path_factory, monkeypatch):
    with podman.docker_api(tmp_path_factory.mktemp("api")) as url:
        monkeypatch.setenv("DOCKER_HOST", url)
        yield


def wait_for_dev(starts=1):
    wait_until(lambda: podman.log("dev").count("bootstrap: ") >= starts, f"start {starts} of the cluster", every=0.3)


def produce(text, bootstrap="127.0.0.1:9092"):
    output("kcat", "-P", "-b", bootstrap, "-t", "greetings", "-X", "message.timeout.ms=60000", stdin=text)


def consume(bootstrap="127.0.0.1:9092"):
    return output("kcat", "-C", "-b", bootstrap, "-t", "greetings", "-e", "-q")


def stop_dev():
    output("podman", "stop", "dev")
    assert podman.inspect("dev")["State"]["ExitCode"] == 0


@pytest.mark.parametrize("backend", ["epoll", "uring"])
def test_a_throw_away_broker_has_io_uring_only_with_the_seccomp_profile(backend):
    profile = [f"--security-opt=seccomp={podman.FILES}/seccomp.json"] if backend == "uring" else []
    podman.run("dev", PUBLISHED, *profile, *DEV, "--temporary")
    wait_for_dev()
    produce("hello\n")
    assert consume() == "hello\n"
    output("podman", "exec", "dev", "millrace", "status")
    metrics = output("podman", "exec", "dev", "curl", "-fsS", "http://127.0.0.1:10092/metrics")
    assert re.findall(r'millrace_io_backend_shards\{backend="(\w+)"', metrics) == [backend]
    stop_dev()


@pytest.mark.parametrize("user", ["0:0", "12345:0", "12345:12345"])
def test_any_user_keeps_records_in_a_volume(user):
    podman.run("dev", f"--user={user}", "--cap-drop=all", PUBLISHED, VOLUME, *DEV)
    wait_for_dev()
    produce("hello\n")
    stop_dev()
    output("podman", "start", "dev")
    wait_for_dev(starts=2)
    assert consume() == "hello\n"


def test_any_user_runs_the_default_command():
    podman.run("dev", "--user=12345:12345", "millrace")
    wait_for_dev()
    output("podman", "exec", "dev", "millrace", "status")


def test_the_log_has_the_warnings_of_the_broker():
    podman.run("dev", "millrace")
    wait_for_dev()
    warnings = re.findall(r"WARN .*", output("podman", "exec", "dev", "cat", ".millrace/logs/broker-1.log"))
    assert any("io_uring" in warning for warning in warnings)
    wait_until(lambda: all(warning in podman.log("dev") for warning in warnings), "the warnings", every=0.3)


def test_the_engine_restarts_a_container_whose_broker_died():
    podman.run("dev", "--restart=on-failure", PUBLISHED, VOLUME, *DEV)
    wait_for_dev()
    produce("hello\n")
    attempt("podman", "exec", "dev", "sh", "-c", "kill -9 $(cat .millrace/pids/broker-1)")
    wait_for_dev(starts=2)
    assert consume() == "hello\n"


def test_the_testcontainers_recipe(docker, monkeypatch):
    # Ryuk is an image from a registry.
    monkeypatch.setattr(testcontainers_config, "ryuk_disabled", True)
    monkeypatch.setattr(testcontainers_config, "connection_mode_override", ConnectionMode.docker_host)
    monkeypatch.setattr(testcontainers_config, "tc_host_override", "127.0.0.1")
    monkeypatch.setattr(DockerContainer, "__init__", functools.partialmethod(DockerContainer.__init__, cgroup_parent=podman.CGROUP_PARENT))
    (recipe,) = re.findall(r"(?ms)^```python\n(from testcontainers.*?)^```", (podman.ROOT / "docs/start.md").read_text())
    names = {"produce": produce, "consume": consume}
    exec(recipe + textwrap.indent("produce('hello', bootstrap)\nfound = consume(bootstrap)", "    "), names)
    assert names["found"] == "hello\n"


def test_compose_keeps_its_records_and_forms_only_one_cluster(docker, tmp_path):
    services = {name: {"cgroup_parent": podman.CGROUP_PARENT} for name in [*BROKERS, *CONTROLLERS, "secret", "init", "defaults"]}
    (tmp_path / "override.json").write_text(json.dumps({"services": services}))
    compose = ["docker-compose", "--file", podman.FILES / "compose.yml", "--file", tmp_path / "override.json"]
    # Prometheus is left out, because its image comes from a registry.
    up = [*compose, "up", "--detach", *BROKERS]

    def is_healthy():
        # Without systemd, podman runs no health check by itself.
        return all(attempt("podman", "healthcheck", "run", f"millrace-{it}-1").returncode == 0 for it in [*BROKERS, *CONTROLLERS])

    output(*up)
    wait_until(is_healthy, "healthy containers", every=0.5)
    produce("hello\n")
    output(*compose, "exec", "-T", "broker-1", "millrace", "cluster", "status")
    output(*compose, "down", "--timeout=60")
    output(*up)
    wait_until(is_healthy, "healthy containers", every=0.5)
    assert consume() == "hello\n"

    output(*compose, "down", "--timeout=60")
    output("podman", "volume", "rm", *(f"millrace_{name}" for name in CONTROLLERS))
    assert attempt(*up).returncode != 0
    assert "not formed" in attempt(*compose, "exec", "-T", "controller-1", "millrace-controller", "status").stdout
    output(*compose, "exec", "-T", "controller-1", "millrace", "quorum", "init")
