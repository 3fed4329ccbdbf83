"""A real cluster with named listeners, TLS, SASL and ACLs, for the security tests.

    from secure import SecureCluster, acl

    @pytest.fixture(scope="module")
    def secured():
        with SecureCluster({"CLIENT": "SASL_SSL", "OPEN": "PLAINTEXT"}, authorizer=True, connections_max_reauth_ms=60_000) as cluster:
            yield cluster

    def test_a_user_needs_an_acl(secured, topic):
        secured.add_users("alice")                          # The password is password_of("alice").
        with secured.admin() as admin, secured.connect("CLIENT", user="alice", mechanism="PLAIN") as alice:
            admin.create_topic(topic)
            assert alice.produce(topic, b"value")["error_code"] == 29
            secured.create_acls(acl("alice", "Write", "Topic", topic))
            assert alice.produce(topic, b"value")["error_code"] == 0
            assert alice.call("Metadata", 12, topics=None)["brokers"][0]["port"] == secured.listener_port("CLIENT")
        assert "alice" in secured.log()

A setting is a broker's flag with underscores. None removes a default, and a list repeats the flag. By default
- the first listener is the one for replication, and each broker has one shard;
- TLS listeners use `cluster.certificate`, signed by `cluster.ca`; `cluster.ca.issue("bob")` makes one for `connect(certificate=...)`;
- SASL listeners have all four mechanisms, and accept the tokens of `cluster.signer`;
- the super users are `User:admin`, who exists if there is a SASL listener, and `User:CN=admin`.

Other uses:

    cluster.restart_broker(2, ssl_client_auth="required")   # Broker 2 keeps this setting.
    cluster.restart_broker(2, listeners={"NEW": "SSL"})
    cluster.kill("broker", 2); cluster.start("broker", 2)
    cluster.connect("CLIENT").login("OAUTHBEARER", "", cluster.signer.token("bob", aud="other"))  # Raises LoginFailed.
    cluster.metric("millrace_some_total", listener="CLIENT")
    subprocess.run(cluster.command("broker", 1, ssl_keystore_location="missing"))

To write files before the start, make the cluster first and enter it later. `cluster.data` exists from the beginning.
"""

import functools
import os
import random
import signal
import tempfile
from pathlib import Path
from typing import Any, Self

from cluster import free_port, is_free
from launcher import Launcher, wait_until
from release_cluster import current_programs
from secure_client import SCRAM, Client, Closed, LoginFailed, Message, acl, acl_filter, protocol, records, scram_upsertion, tls_context
from secure_keys import AUDIENCE, ISSUER, Authority, Certificate, TokenSigner, write_private

__all__ = [
    "ADMIN",
    "AUDIENCE",
    "ISSUER",
    "MECHANISMS",
    "PROTOCOLS",
    "Authority",
    "Certificate",
    "Client",
    "Closed",
    "LoginFailed",
    "SecureCluster",
    "TokenSigner",
    "acl",
    "acl_filter",
    "password_of",
    "protocol",
    "records",
    "scram_upsertion",
    "tls_context",
]

ADMIN = "admin"
PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
MECHANISMS = ("PLAIN", *SCRAM, "OAUTHBEARER")


def password_of(user: str) -> str:
    return f"{user}-s3cret-password"


class SecureCluster(Launcher):
    """Each broker has its own flags. Leaving the `with` block kills the processes and removes the data."""

    def __init__(
        self, listeners: dict[str, str], brokers: int = 1, controllers: int = 1, authorizer: bool = False, **settings: Any
    ) -> None:
        """`listeners` maps names to protocols. With none, the brokers get `--listen`, and their listener is named PLAINTEXT."""
        super().__init__(Path(tempfile.mkdtemp(prefix="millrace-")), free_port(controllers, brokers), controllers, brokers)
        if authorizer:
            settings = {"authorizer_class_name": "standard", "super_users": f"User:{ADMIN};User:CN={ADMIN}", **settings}
        self.listeners = {number: dict(listeners) for number in range(1, brokers + 1)}
        self.settings = {number: dict(settings) for number in range(1, brokers + 1)}
        self.programs = current_programs().absolute()
        # The first listener has the usual ports, so that `bootstrap` is its address.
        self.ports = {(next(iter(listeners), "PLAINTEXT"), number): self.port + number - 1 for number in self.listeners}
        self.secret_file = write_private(self.data / "secret", os.urandom(24).hex().encode())

    def __enter__(self) -> Self:
        try:
            self.run()
        except BaseException as failure:
            self.__exit__(failure)
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        exited = [member for member, process in self.processes.items() if process.poll() is not None]
        self.stop()
        # Pytest does not pass a test's failure to a fixture, but it shows this output only after one.
        print(*self.log_tails(), sep="\n")
        if not os.environ.get("MILLRACE_KEEP"):
            self.remove()
        assert failure or not exited, f"exited unexpectedly: {exited}"

    # --- Keys

    @functools.cached_property
    def ca(self) -> Authority:
        return Authority(self.data / "keys")

    @functools.cached_property
    def certificate(self) -> Certificate:
        return self.ca.issue("broker")

    @functools.cached_property
    def admin_certificate(self) -> Certificate:
        return self.ca.issue(ADMIN)

    @functools.cached_property
    def signer(self) -> TokenSigner:
        return TokenSigner(self.data / "keys")

    # --- Addresses and command lines

    def listener_port(self, listener: str, broker: int = 1) -> int:
        while (listener, broker) not in self.ports:
            # Below the ports of `free_port`, and in the same hundred, which belongs to this pytest worker.
            port = random.SystemRandom().randrange(12, 20) * 1000 + self.port % 1000 // 100 * 100 + random.SystemRandom().randrange(100)
            if port not in self.ports.values() and is_free(port):
                self.ports[listener, broker] = port
        return self.ports[listener, broker]

    def address(self, listener: str, broker: int = 1) -> str:
        return f"127.0.0.1:{self.listener_port(listener, broker)}"

    def default_settings(self, broker: int) -> dict[str, Any]:
        listeners = self.listeners[broker]
        if not listeners:
            return {"listen": self.address("PLAINTEXT", broker)}
        settings: dict[str, Any] = {"listen": None}
        settings["listeners"] = ",".join(f"{name}://{self.address(name, broker)}" for name in listeners)
        settings["listener_security_protocol_map"] = ",".join(f"{name}:{kind}" for name, kind in listeners.items())
        settings["inter_broker_listener_name"] = next(iter(listeners))
        if any(kind.endswith("SSL") for kind in listeners.values()):
            settings |= {"ssl_keystore_location": self.certificate.keystore, "ssl_truststore_location": self.ca.cert}
        if any(kind.startswith("SASL") for kind in listeners.values()):
            settings["sasl_enabled_mechanisms"] = ",".join(MECHANISMS)
            if "OAUTHBEARER" in (self.settings[broker].get("sasl_enabled_mechanisms", "OAUTHBEARER") or ""):
                settings["sasl_oauthbearer_jwks_endpoint_url"] = self.signer.jwks.as_uri()
                settings |= {"sasl_oauthbearer_expected_issuer": ISSUER, "sasl_oauthbearer_expected_audience": AUDIENCE}
        return settings

    def flags(self, kind: str, number: int) -> dict[str, Any]:
        flags = super().flags(kind, number)
        return flags | self.default_settings(number) | self.settings[number] if kind == "broker" else flags

    # --- Processes

    def run(self) -> None:
        for number in range(1, self.controllers + 1):
            self.start("controller", number, wait=False)
        for number in range(1, self.controllers + 1):
            self.wait_ready("controller", number)
        for number in self.listeners:
            self.start("broker", number, wait=False)
        for number in self.listeners:
            self.wait_ready("broker", number)
        if self.brokers > 1:
            factor = min(self.brokers, 3)
            self.operate("configs", "set", f"default.replication.factor={factor}", f"min.insync.replicas={(factor + 1) // 2}")
        if any(kind.startswith("SASL") for kind in self.listeners[1].values()):
            self.add_user_through_controller(ADMIN)

    def stop(self) -> None:
        self.kill_all()

    def start(self, kind: str, number: int = 1, wait: bool = True) -> None:
        self.spawn(kind, number)
        if wait:
            self.wait_ready(kind, number)

    def restart(self, kind: str, number: int = 1) -> None:
        self.kill(kind, number)
        self.start(kind, number)

    def restart_broker(self, number: int = 1, listeners: dict[str, str] | None = None, **settings: Any) -> None:
        """A controlled shutdown, and a start with these changes."""
        self.kill("broker", number, signal.SIGTERM)
        if listeners is not None:
            self.listeners[number] = dict(listeners)
        self.settings[number] |= settings
        self.start("broker", number)

    def operate(self, *arguments: object, stdin: str = "") -> str:
        """The output of an `operator_command` that must succeed."""
        done = self.execute("controller", *arguments, stdin=stdin)
        assert done.returncode == 0, done
        return done.stdout

    # --- Clients, users and ACLs

    def connect(
        self,
        listener: str | None = None,
        broker: int = 1,
        user: str | None = None,
        mechanism: str = "SCRAM-SHA-256",
        secret: str | None = None,
        certificate: Certificate | None = None,
        tls_version: str | None = None,
        **options: Any,
    ) -> Client:
        """A connection, by default to the first listener. It logs in if `user` is given. `options` are those of `Client`."""
        listeners = self.listeners[broker] or {"PLAINTEXT": "PLAINTEXT"}
        listener = listener or next(iter(listeners))
        tls = tls_context(self.ca.cert, certificate, tls_version) if listeners[listener].endswith("SSL") else None
        client = Client(self.listener_port(listener, broker), tls, **options)
        try:
            if user is not None:
                client.login(mechanism, user, self.secret_of(user, mechanism) if secret is None else secret)
        except BaseException:
            client.close()
            raise
        return client

    def secret_of(self, user: str, mechanism: str) -> str:
        return self.signer.token(user) if mechanism == "OAUTHBEARER" else password_of(user)

    def admin(self, broker: int = 1) -> Client:
        """A super user's connection: to a SASL listener, or else with a certificate, or else anonymous."""
        listeners = self.listeners[broker] or {"PLAINTEXT": "PLAINTEXT"}
        listener = max(listeners, key=lambda name: (listeners[name].startswith("SASL"), listeners[name] == "SSL"))
        certificate = self.admin_certificate if listeners[listener].endswith("SSL") else None
        if not listeners[listener].startswith("SASL"):
            return self.connect(listener, broker, certificate=certificate)
        mechanism = (self.settings[broker].get("sasl_enabled_mechanisms") or "SCRAM-SHA-256").split(",")[0]

        def log_in() -> Client | None:
            try:
                return self.connect(listener, broker, ADMIN, mechanism, certificate=certificate)
            except LoginFailed:
                # The broker may not have learned of the user yet.
                return None

        return wait_until(log_in, "the administrator's login")

    def running_brokers(self) -> list[int]:
        return [number for number in self.listeners if self.is_running("broker", number)]

    def add_user_through_controller(self, user: str) -> None:
        file = write_private(self.data / f"{user}.password", password_of(user).encode())
        self.operate("user", "create", user, "--password-file", file)

    def add_users(self, *users: str) -> None:
        """Like the next two methods, it returns when every running broker knows the change."""
        first, *others = self.running_brokers()
        with self.admin(first) as admin:
            admin.create_users({user: password_of(user) for user in users})
        for number in others:
            with self.admin(number) as admin:
                admin.wait_for_users(*users)

    def create_acls(self, *entries: Message) -> None:
        self.change_acls(entries, present=True)

    def delete_acls(self, *entries: Message) -> None:
        self.change_acls(entries, present=False)

    def change_acls(self, entries: tuple[Message, ...], present: bool) -> None:
        first, *others = self.running_brokers()
        with self.admin(first) as admin:
            (admin.create_acls if present else admin.delete_acls)(*entries)
        for number in others:
            with self.admin(number) as admin:
                admin.wait_for_acls(entries, present)
