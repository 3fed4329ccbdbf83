"""Connections between real brokers: authentication by certificate, the connection limit, names with several addresses, and logging."""

import contextlib
import hmac
import os
import socket
import struct
import subprocess
from pathlib import Path

import pytest

import hosts
from cluster import ROOT, free_port, wait_until
from launcher import Launcher
from secure_keys import write_private
from wire import CREATE_TOPICS, NONE, Connection, array, batch, frame, header, i8, i16, i32, string

PROGRAMS = Path(os.environ.get("MILLRACE_BIN", ROOT / "target" / "release"))
TOPIC = "t"
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


class Site(Launcher):
    """A controller and two brokers that are started one by one, each on its own host if there is a network."""

    def __init__(self, directory, network=None):
        super().__init__(directory, free_port(1, 2), controllers=1, brokers=2)
        self.programs, self.network = PROGRAMS.resolve(), network

    def address(self, name):
        return self.network.address(name) if self.network else "127.0.0.1"

    def host(self, kind, number):
        return self.address(f"b{number}" if kind == "broker" else "c")

    def on(self, name):
        return self.network.on(name) if self.network else []

    def openssl(self, words):
        subprocess.run(["openssl", *words.split()], cwd=self.data, check=True, capture_output=True)

    def certify(self, name, extension="extendedKeyUsage=clientAuth", ca="ca"):
        """The flags for a new certificate. By default it is the least that a broker needs: no name, and for TLS clients only."""
        if not (self.data / f"{ca}.pem").exists():
            self.openssl(f"req -x509 {NEW_KEY} -days 2 -subj /CN={ca} -keyout {ca}.key -out {ca}.pem")
        self.openssl(f"req -new {NEW_KEY} -subj /CN={name} -addext {extension} -keyout {name}.key -out {name}.csr")
        self.openssl(f"x509 -req -in {name}.csr -CA {ca}.pem -CAkey {ca}.key -copy_extensions copy -days 2 -out {name}.pem")
        self.trust(name, "ca", ca)
        return [f"--tls-{flag}={self.data / name}.{suffix}" for flag, suffix in (("cert", "pem"), ("key", "key"), ("ca", "trusted"))]

    def trust(self, name, *authorities):
        (self.data / f"{name}.trusted").write_text("".join((self.data / f"{ca}.pem").read_text() for ca in set(authorities)))

    def start_controller(self, *flags):
        self.spawn("controller", 1, *flags, prefix=self.on("c"))

    def start_broker(self, number, *flags, prefix=()):
        self.spawn("broker", number, *flags, prefix=[*prefix, *self.on(f"b{number}")], shards=2, tail_dir="none")
        self.wait_ready("broker", number)

    def connect(self, number):
        connection = Connection.__new__(Connection)
        connection.socket = socket.create_connection((self.address(f"b{number}"), self.port + number - 1), timeout=15)
        return connection

    def create_topic(self, name=TOPIC, assignments=((1, 2),)):
        """By default one partition that broker 1 leads. A write needs both brokers."""
        configs = array(string("min.insync.replicas") + string("2"))
        partitions = (i32(number) + array(*map(i32, brokers)) for number, brokers in enumerate(assignments))
        topic = string(name) + i32(-1) + i16(-1) + array(*partitions) + configs
        with self.connect(1) as connection:
            response = connection.exchange(header(CREATE_TOPICS, 2) + array(topic) + i32(10_000) + i8(0))
        assert (response.take("i"), response.take("i"), response.string(), response.take("h")) == (0, 1, name, NONE)

    def assert_replicates(self, name=TOPIC, leader=1):
        def acknowledged():
            with self.connect(leader) as connection:
                return connection.produce(name, batch([b"v"]))[0] == NONE

        wait_until(acknowledged, "an acks=all write")


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    yield site
    site.kill_all()
    print(*site.log_tails(), sep="\n")


def start_with_certificates(site):
    site.start_controller(*site.certify("c", f"subjectAltName=IP:{site.address('c')}"))
    for number in (1, 2):
        site.start_broker(number, *site.certify(f"b{number}"))


def test_brokers_on_different_hosts_replicate_with_certificates_alone(site):
    if reason := hosts.missing():
        pytest.skip(reason)
    with hosts.Network(["c", "b1", "b2"]) as site.network, site.network.entered():
        start_with_certificates(site)
        site.create_topic()
        site.assert_replicates()


def test_a_local_client_without_a_certificate_opens_no_stream(site):
    start_with_certificates(site)
    for version in (1, 2):
        with site.connect(2) as connection:
            hello = struct.pack(">hhiqiI", 32000, version, 99, 0, 2, 0) + bytes(32)
            connection.send(frame(hello) + frame(hmac.digest(b"", hello, "sha256")))
            with contextlib.suppress(ConnectionError):
                response = connection.receive(struct.unpack(">i", connection.receive(4))[0])
                assert response[0] == 21, "nothing but a TLS alert"
            assert connection.is_closed()
    counted = 'millrace_replication_connection_failures_total{cause="authentication",peer="unknown",role="follower"} 2'
    wait_until(lambda: counted in site.http("broker", 2, "/metrics"), "both attempts to be counted")


@pytest.mark.parametrize("foreign", [1, 2])
def test_a_broker_of_an_unknown_ca_is_refused_and_logged_until_the_ca_file_is_renewed(site, foreign):
    site.start_controller(*site.certify("c", "subjectAltName=IP:127.0.0.1"))
    flags = {number: site.certify(f"b{number}", ca="other" if number == foreign else "ca") for number in (1, 2)}
    site.trust("c", "ca", "other")
    for number in (1, 2):
        site.start_broker(number, *flags[number])
    site.create_topic()

    def warnings(number):
        return [line for line in site.log("broker", number).splitlines() if "WARN" in line and "authentication" in line]

    wait_until(lambda: warnings(1) and warnings(2), "both brokers to log the cause")
    assert "not signed by this cluster's CA" in warnings(3 - foreign)[0]
    assert "does not trust the CA" in warnings(foreign)[0]
    site.trust(f"b{3 - foreign}", "ca", "other")
    site.assert_replicates()
    wait_until(lambda: all("has recovered" in site.log("broker", number) for number in (1, 2)), "both brokers to log the recovery")


def test_clients_at_the_connection_limit_lock_out_other_clients_and_no_leader(site):
    site.start_controller()
    for number in (1, 2):
        site.start_broker(number)
    site.execute("controller", "configs", "set", "max.connections=5").check_returncode()
    with contextlib.ExitStack() as connections:

        def is_refused():
            try:
                connections.enter_context(site.connect(2)).exchange(header(18, 0))
            except ConnectionError:
                return True
            return False

        wait_until(is_refused, "the limit to be reached")
        idle = [connections.enter_context(site.connect(2)) for _ in range(100)]
        site.create_topic()
        site.assert_replicates()
        assert is_refused()
        assert idle[-1].is_closed()


def test_a_leader_tries_every_address_of_a_name(site):
    if reason := hosts.missing():
        pytest.skip(reason)
    names = site.data / "hosts"
    names.write_text("::1 follower\n127.0.0.1 follower\n")
    site.start_controller()
    site.start_broker(1, prefix=["unshare", "--mount", "sh", "-c", f'mount --bind {names} /etc/hosts && exec "$@"', "sh"])
    site.start_broker(2, "--advertise", f"follower:{site.port + 1}")
    site.create_topic()
    site.assert_replicates()


def test_streams_share_their_peers_addresses_and_one_probe(site):
    if reason := hosts.missing():
        pytest.skip(reason)
    names, sources = site.data / "hosts", site.data / "nsswitch.conf"
    sources.write_text("hosts: files\n")
    mounts = f"mount --bind {names} /etc/hosts && mount --bind {sources} /etc/nsswitch.conf"
    secret = f"--secret-file={write_private(site.data / 'secret', b'x' * 32)}"
    with hosts.Network(["c", "b1", "b2"]) as site.network, site.network.entered():
        names.write_text("".join(f"{site.address(name)} {name}\n" for name in ("b1", "b2")))
        site.start_controller(secret)
        for number, shards in ((1, 7), (2, 8)):
            prefix = ["unshare", "--mount", "sh", "-c", f'{mounts} && exec "$@"', "sh", *site.on(f"b{number}")]
            flags = {"advertise": f"b{number}:{site.port + number - 1}", "shards": shards, "memory": "4GiB", "tail_mib": 32 * shards}
            site.spawn("broker", number, secret, prefix=prefix, tail_dir="none", pin="off", **flags)
            site.wait_ready("broker", number)
        site.create_topic()
        site.assert_replicates()

        names.write_text("")
        # Broker 2 has never dialed broker 1, and most pairs of shards have no stream.
        site.create_topic("back", [(2, 1)])
        site.assert_replicates("back", leader=2)
        site.create_topic("many", [(1, 2)] * 56)
        site.assert_replicates("many")

        def failures():
            return site.metric("millrace_replication_connection_failures_total", cause="connect")

        def attempts():
            table = Path(f"/proc/{site.pid()}/net/snmp").read_text().splitlines()
            columns, values = (line.split() for line in table if line.startswith("Tcp:"))
            return int(values[columns.index("AttemptFails")])

        site.kill("broker", 2)
        wait_until(lambda: failures() >= 200, "the streams to fail", every=0.5)
        before = failures(), attempts()
        wait_until(lambda: failures() >= before[0] + 100, "the streams to fail again", every=0.5)
        assert 0 < attempts() - before[1] < (failures() - before[0]) / 2


def test_the_ipv6_wildcard_accepts_ipv4_also_on_a_kernel_without_ipv6(site):
    if reason := hosts.missing():
        pytest.skip(reason)
    library = site.data / "no_ipv6.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("no_ipv6.c")], check=True)
    secret = f"--secret-file={write_private(site.data / 'secret', b'x' * 32)}"
    with hosts.Network(["c", "b1", "b2"]) as site.network, site.network.entered():
        for kind, number, name, preload in (("controller", 1, "c", library), ("broker", 1, "b1", ""), ("broker", 2, "b2", library)):
            address = site.listen_address(kind, number)
            flags = {"listen": f"[::]:{address.split(':')[1]}", "metrics": f"[::]:{site.metrics_port(kind, number)}", "advertise": address}
            site.spawn(kind, number, secret, prefix=site.on(name), environment={"LD_PRELOAD": str(preload)}, **flags)
            site.wait_ready(kind, number)
        site.create_topic()
        site.assert_replicates()
        assert "create_topic" in site.log() and "::ffff:" not in site.log()
