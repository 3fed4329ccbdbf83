"""The two brokers of the security benchmark, with the same listeners, user and ACLs, and the client that loads them.

The load goes to a SASL_SSL listener. The benchmark administers each broker through a plaintext listener, as a super user."""

import functools
from typing import Any

from cluster import wait_until
from secure import Authority, Client, SecureCluster, acl, password_of
from secure_client import ANY_ACL

from driver.clients import franz
from driver.lab import Lab
from driver.rounds import Run
from driver.servers import Server

USER, TOPIC = "bench", "secured"
PARTITIONS = 8
ACLS_PER_REQUEST = 2000
LITERAL, PREFIXED = 3, 4
# Of the SASL_SSL listener, from the plaintext one. Kafka's controller lies between them.
SECURED_PORT_OFFSET = 2
# Kafka would choose AES-256, which costs more than the cipher that Millrace prefers.
KAFKA_SETTINGS = """listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller},SASL_SSL://127.0.0.1:{secured}
advertised.listeners=PLAINTEXT://127.0.0.1:{port},SASL_SSL://127.0.0.1:{secured}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL
ssl.cipher.suites=TLS_AES_128_GCM_SHA256
ssl.keystore.type=PEM
ssl.keystore.location={keystore}
sasl.enabled.mechanisms=SCRAM-SHA-256
listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
"""


class SecuredLab(Lab):
    # Of the next Millrace broker that starts.
    shards = 1

    @functools.cached_property
    def ca(self) -> Any:
        return Authority(self.scratch / "keys")

    @functools.cached_property
    def certificate(self) -> Any:
        return self.ca.issue("broker")

    def new_cluster(self, port: int, brokers: int) -> Any:
        listeners = {"PLAINTEXT": "PLAINTEXT", "SASL_SSL": "SASL_SSL"}
        settings: dict[str, Any] = {"super_users": "User:ANONYMOUS", "shards": self.shards, "sasl_enabled_mechanisms": "SCRAM-SHA-256"}
        cluster = SecureCluster(listeners, authorizer=True, **settings)
        cluster.ca, cluster.certificate = self.ca, self.certificate
        cluster.port, cluster.ports = port, {("PLAINTEXT", 1): port, ("SASL_SSL", 1): port + SECURED_PORT_OFFSET}
        return cluster

    def kafka_settings(self, port: int) -> str:
        return KAFKA_SETTINGS.format(port=port, controller=port + 1, secured=port + SECURED_PORT_OFFSET, keystore=self.certificate.keystore)


def other_acl(number: int) -> dict[str, Any]:
    """A tenth are for other users on the measured topic. The others are on other names, half of them prefixed, some for our user."""
    if number % 10 == 0:
        return acl(f"user-{number}", "Write", "Topic", TOPIC)
    user = USER if number % 10 < 3 else f"user-{number % 500}"
    return acl(user, "Write", "Topic", f"{TOPIC}-{number}", deny=number % 7 == 0, prefixed=number % 2 == 1)


class Broker:
    def __init__(self, server: Server, ca: Any) -> None:
        self.server, self.ca, self.admin_port = server, ca, server.port
        with Client(self.admin_port) as admin:
            admin.create_users({USER: password_of(USER)})
        self.set_acls(0)

    def set_acls(self, others: int) -> None:
        """Replaces all ACLs with the client's own two and this many others."""
        entries = [acl(USER, "Write", "Topic", TOPIC), acl(USER, "Read", "Topic", TOPIC), *map(other_acl, range(others))]
        with Client(self.admin_port) as admin:
            # Kafka's controller refuses an operation of more than 10,000 records.
            for pattern in (LITERAL, PREFIXED):
                succeeded(admin.call("DeleteAcls", 3, filters=[ANY_ACL | {"pattern_type_filter": pattern}])["filter_results"])
            wait_until(lambda: not admin.acls(), "the ACLs to be deleted")
            for start in range(0, len(entries), ACLS_PER_REQUEST):
                succeeded(admin.call("CreateAcls", 3, creations=entries[start : start + ACLS_PER_REQUEST])["results"])
            admin.wait_for_acls(tuple(entries), present=True)

    def set_byte_rates(self, bytes_per_second: int) -> None:
        changes = [{"key": key, "value": bytes_per_second} for key in ("producer_byte_rate", "consumer_byte_rate")]
        entry = {"entity": [{"entity_type": "user", "entity_name": USER}], "ops": changes}
        with Client(self.admin_port) as admin:
            succeeded(admin.call("AlterClientQuotas", 1, entries=[entry])["entries"])
            wait_until(lambda: admin.call("DescribeClientQuotas", 1)["entries"], "the broker to learn of the quota")

    def load(self, mode: str, seconds: float, lead_in_seconds: float = 0, **flags: object) -> Run:
        """Runs the client once, without linger. The client that logs in runs at idle priority."""
        flags |= {"mode": mode, "address": f"127.0.0.1:{self.server.port + SECURED_PORT_OFFSET}", "ca": self.ca.cert, "user": USER}
        flags |= {"pinned": True, "linger_ms": 0, "open_loop": False}
        start = ["chrt", "--idle", "0", str(franz.program())] if mode == "log-in" else []
        return franz.measure(self.server, flags, seconds, lead_in_seconds, start, {"PASSWORD": password_of(USER), "GOGC": "400"})


def succeeded(results: list[dict[str, Any]]) -> None:
    if failed := [result for result in results if result["error_code"]]:
        raise RuntimeError(f"the broker refused a change: {failed[0]}")
