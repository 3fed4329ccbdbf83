"""`millrace dev --listen` and `--advertise`: a client in another network namespace, and ports that are published as a container's are."""

import contextlib
import json
import re
import subprocess
from pathlib import Path

import hosts
import pytest
from cluster import ROOT, forget_memory, wait_until
from container import container
from millrace_command import error, program
from skips import needs

pytestmark = [pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing())), needs("kcat")]

PUBLISHED_PORT = 40001
RECORDS = [str(number) for number in range(100)]
# The Testcontainers recipe of the manual.
RECIPE = 'until [ -s {file} ]; do sleep 0.05; done; exec millrace dev --temporary --listen 0.0.0.0 --port 9092 --advertise "$(cat {file})"'


@pytest.fixture(autouse=True)
def with_the_default_registry(monkeypatch):
    monkeypatch.delenv("MILLRACE_DEV_NO_REGISTRY")


@pytest.fixture
def network(tmp_path):
    with hosts.Network(["server", "client"]) as made:
        try:
            yield made
        finally:
            if (tmp_path / "cluster.env").exists():
                on(made, "server", program(), "dev", "stop", "--data", tmp_path)
                forget_memory(tmp_path)


def on(network, host, *command, stdin=""):
    done = subprocess.run([*network.on(host), *map(str, command)], input=stdin, capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done
    return done


def publish(network, brokers=1):
    """Forwards ports as `docker run -p` does. The rules do not apply to the server's own connections."""
    address = network.address("server")
    rules = "".join(f"tcp dport {PUBLISHED_PORT + index} dnat to {address}:{9092 + index}; " for index in range(brokers))
    chains = f"chain published {{ type nat hook prerouting priority -100; {rules}}}; "
    chains += "chain others { type filter hook input priority 0; iifname eth0 meta l4proto tcp ct status ! dnat reject; };"
    hosts.do(*network.on("server"), "nft", f"table ip engine {{ {chains} }}")
    return f"{address}:{PUBLISHED_PORT}"


def exchange(network, *flags):
    """Produces to the topic `orders`, and consumes it in a group."""
    on(network, "client", "kcat", "-P", "-t", "orders", "-K:", *flags, stdin="".join(f"{it}:{it}\n" for it in RECORDS))
    group = ["-X", "auto.offset.reset=earliest", "-c", len(RECORDS), "-G", "readers", "orders"]
    assert sorted(on(network, "client", "kcat", *flags, *group).stdout.split(), key=int) == RECORDS


def public_sockets(network):
    addresses = [line.split()[3] for line in on(network, "server", "ss", "-Hltn").stdout.splitlines()]
    return sorted(it for it in addresses if not it.startswith("127.0.0.1:"))


def start(network, data, *flags):
    return on(network, "server", program(), "dev", "--detach", "--json", "--data", data, "--controllers", 1, "--shards", 1, *flags)


def test_replicating_brokers_behind_forwarded_ports(network, tmp_path):
    address = publish(network, brokers=3)
    started = start(network, tmp_path, "--brokers", 3, "--listen", "0.0.0.0", "--advertise", address)
    assert json.loads(started.stdout)["bootstrap"] == address
    assert "listening on 0.0.0.0:9092 without authentication" in started.stderr
    assert public_sockets(network) == ["0.0.0.0:8081", "0.0.0.0:9092", "0.0.0.0:9093", "0.0.0.0:9094"]
    millrace = ["env", f"XDG_CONFIG_HOME={tmp_path}", program()]
    on(network, "server", *millrace, "topic", "create", "orders", "--partitions", 6)
    on(network, "server", *millrace, "dev", "kill", "broker", 2, "--data", tmp_path)
    on(network, "server", *millrace, "dev", "start", "broker", 2, "--data", tmp_path)
    exchange(network, "-b", address)
    assert len(on(network, "server", *millrace, "topic", "consume", "orders", "-e").stdout.split()) == len(RECORDS)
    brokers = json.loads(on(network, "client", "kcat", "-LJ", "-b", address).stdout)["brokers"]
    assert sorted(it["name"] for it in brokers) == [f"{network.address('server')}:{PUBLISHED_PORT + index}" for index in range(3)]

    on(network, "server", *millrace, "dev", "stop", "--data", tmp_path)
    restarted = start(network, tmp_path)
    assert (json.loads(restarted.stdout)["bootstrap"], restarted.stderr) == ("127.0.0.1:9092", "")
    assert public_sockets(network) == [], "a restart without --listen is on loopback"


def test_the_certificate_names_the_advertised_host(network, tmp_path, monkeypatch):
    start(network, tmp_path, "--secure", "--brokers", 2)
    on(network, "server", program(), "dev", "stop", "--data", tmp_path)
    monkeypatch.setenv("MILLRACE_DEV_LISTEN", "0.0.0.0")
    monkeypatch.setenv("MILLRACE_DEV_ADVERTISE", publish(network, brokers=2))
    started = start(network, tmp_path)
    assert "it has a new CA" in started.stderr and "without authentication" not in started.stderr
    assert "is unknown" not in (tmp_path / "logs/broker-1.log").read_text()
    cluster = json.loads(started.stdout)
    on(network, "server", program(), "topic", "create", "orders", "--partitions", 4, "--profile", cluster["profile"])
    exchange(network, "-F", cluster["security"]["librdkafka_properties"], "-X", "ssl.endpoint.identification.algorithm=https")
    on(network, "client", program(), "topic", "list", "--command-config", cluster["security"]["java_properties"])

    ca = Path(cluster["security"]["ca_file"]).read_text()
    on(network, "server", program(), "dev", "stop", "--data", tmp_path)
    assert start(network, tmp_path).stderr == ""
    assert Path(cluster["security"]["ca_file"]).read_text() == ca


def test_one_interface_is_also_the_advertised_address(network, tmp_path, monkeypatch):
    monkeypatch.setenv("MILLRACE_DEV_ADVERTISE", "")
    address = f"{network.address('server')}:9092"
    assert json.loads(start(network, tmp_path, "--listen", network.address("server")).stdout)["bootstrap"] == address
    assert public_sockets(network) == [address.replace("9092", "8081"), address]
    on(network, "client", program(), "topic", "create", "orders", "-b", address)


@contextlib.contextmanager
def running(network, box, *command):
    with subprocess.Popen([*network.on("server"), *box.prefix, f"TMPDIR={box.home}", *command], stdout=subprocess.PIPE, text=True) as dev:
        try:
            yield dev
        finally:
            dev.terminate()
    assert dev.returncode == 0
    assert box.output("ls", "/dev/shm") == "" and not list(box.home.glob("millrace-*"))


def test_the_image_with_a_published_port(network):
    command = re.search(r"docker run .*\\\n(.*)", (ROOT / "docs/deploy/kubernetes.md").read_text())[1].split()
    address = publish(network)
    with container(memory_mib=256) as box, running(network, box, f"MILLRACE_DEV_ADVERTISE={address}", *command) as dev:
        assert dev.stdout.readline() == f"bootstrap: {address}\n"
        on(network, "server", *box.prefix, "millrace", "topic", "create", "orders")
        exchange(network, "-b", address)
        on(network, "server", *box.prefix, "millrace", "status")


def test_the_published_port_is_known_only_after_the_start(network):
    with container(memory_mib=256) as box, running(network, box, "sh", "-c", RECIPE.format(file="advertise")) as dev:
        wait_until(lambda: Path(f"/proc/{dev.pid}/cmdline").read_text().startswith("sh\0-c\0until"), "the waiting shell")
        address = publish(network)
        box.output("sh", "-c", f"echo {address} >advertise")
        assert dev.stdout.readline() == f"bootstrap: {address}\n"
        exchange(network, "-b", address)


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (["--listen", "0.0.0.0:9092"], "--port sets the port"),
        (["--listen", "10.77.0.1"], "must be an address of this host"),
        (["--advertise", "0.0.0.0"], "wildcard"),
        (["--advertise", "[::]:9092"], "wildcard"),
        (["--advertise", "host:0"], "from 1 to 65535"),
        (["--advertise", "a,b'$(c)"], "not a host name"),
        (["--advertise", "host:65535", "--brokers", 2], "no room for 2 brokers"),
    ],
)
def test_a_bad_address_is_refused_and_not_remembered(network, tmp_path, flags, reason):
    with network.entered():
        assert reason in error("dev", "--detach", "--data", tmp_path, *flags)
    assert not (tmp_path / "cluster.env").exists()


def test_an_ipv6_address_keeps_its_brackets(network, tmp_path):
    assert json.loads(start(network, tmp_path, "--advertise", "[::1]:9192").stdout)["bootstrap"] == "[::1]:9192"
    on(network, "server", program(), "dev", "status", "--data", tmp_path)
