"""The two brokers of the security benchmark, with the same listeners, user and ACLs, and the client that loads them.

The load goes to a SASL_SSL listener. The benchmark administers each broker through a plaintext listener, as a super user."""

import contextlib
import io
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import real
import servers
from cluster import free_port, wait_until
from secure import Authority, Certificate, Client, SecureCluster, acl, password_of
from secure_client import ANY_ACL

USER, TOPIC = "bench", "secured"
PARTITIONS = 8
ACLS_PER_REQUEST = 2000
LITERAL, PREFIXED = 3, 4
CLIENT_SECONDS_MAX = 180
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

Report = dict[str, Any]


@dataclass(frozen=True)
class Setup:
    client_program: Path
    ca: Authority
    certificate: Certificate
    port: int | None


def other_acl(number: int) -> dict[str, Any]:
    """A tenth are for other users on the measured topic. The others are on other names, half of them prefixed, some for our user."""
    if number % 10 == 0:
        return acl(f"user-{number}", "Write", "Topic", TOPIC)
    user = USER if number % 10 < 3 else f"user-{number % 500}"
    return acl(user, "Write", "Topic", f"{TOPIC}-{number}", deny=number % 7 == 0, prefixed=number % 2 == 1)


class Broker:
    def __init__(self, setup: Setup, admin_port: int, secured_port: int, pids: list[int], topic_configs: dict[str, str]) -> None:
        self.setup, self.admin_port, self.secured_port = setup, admin_port, secured_port
        self.pids, self.topic_configs = pids, topic_configs
        with Client(admin_port) as admin:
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

    @contextlib.contextmanager
    def topic(self) -> Iterator[None]:
        with Client(self.admin_port) as admin:
            admin.create_topic(TOPIC, PARTITIONS, 1, self.topic_configs)
            # The first one takes a request to the controller.
            wait_until(lambda: not admin.call("InitProducerId", 4, transactional_id=None)["error_code"], "a producer id")
        yield

    def load(self, mode: str, **flags: object) -> Report:
        """Runs the client once. `flags` are those of client/main.go. The client that logs in runs at idle priority."""
        flags = {"partitions": PARTITIONS, **flags, "mode": mode, "address": f"127.0.0.1:{self.secured_port}", "ca": self.setup.ca.cert}
        flags |= {"user": USER, "topic": TOPIC, "pids": ",".join(map(str, self.pids))}
        command = ["chrt", "--idle", "0"] if mode == "log-in" else []
        command += [str(self.setup.client_program), *(f"-{name.replace('_', '-')}={value}" for name, value in flags.items())]
        environment = os.environ | {"PASSWORD": password_of(USER)}
        seconds_max = CLIENT_SECONDS_MAX + float(str(flags["seconds"]))
        done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=seconds_max, check=False)
        if done.returncode:
            raise RuntimeError(f"the client failed to {mode}:\n{done.stderr[-2000:]}")
        report: Report = json.loads(done.stdout)
        return report


def succeeded(results: list[dict[str, Any]]) -> None:
    if failed := [result for result in results if result["error_code"]]:
        raise RuntimeError(f"the broker refused a change: {failed[0]}")


class Millrace(Broker):
    def __init__(self, setup: Setup, cluster: SecureCluster, is_cached: bool) -> None:
        # Kafka's broker is also its controller, so Millrace's controller counts too.
        pids = [cluster.pid("broker"), cluster.pid("controller")]
        super().__init__(setup, cluster.port, cluster.listener_port("SASL_SSL"), pids, {"write.caching": "true"} if is_cached else {})
        self.cluster = cluster

    def connections(self, shard: int) -> int:
        return int(self.cluster.metric("millrace_connections_open", shard=str(shard)))


@contextlib.contextmanager
def millrace(setup: Setup, is_cached: bool, shards: int) -> Iterator[Millrace]:
    """A new cluster for each run, so that its deferred writes never count against another server."""
    listeners = {"PLAINTEXT": "PLAINTEXT", "SASL_SSL": "SASL_SSL"}
    cluster = SecureCluster(
        listeners, authorizer=True, super_users="User:ANONYMOUS", shards=shards, sasl_enabled_mechanisms="SCRAM-SHA-256"
    )
    cluster.ca, cluster.certificate = setup.ca, setup.certificate
    if setup.port:
        cluster.port, cluster.ports = setup.port, {("PLAINTEXT", 1): setup.port, ("SASL_SSL", 1): setup.port + 1}
    # The cluster prints its logs when it stops.
    logs = io.StringIO()
    try:
        with contextlib.redirect_stdout(logs), contextlib.ExitStack() as stack:
            with servers.on_server_cores():
                stack.enter_context(cluster)
            yield Millrace(setup, cluster, is_cached)
    except Exception:
        print(logs.getvalue(), file=sys.stderr)
        raise


class Kafka(Broker):
    """One broker for all runs, because its JVM needs a warm-up."""

    def __init__(self, stack: contextlib.ExitStack, setup: Setup) -> None:
        port = setup.port + servers.KAFKA_PORT_OFFSET if setup.port else free_port(1, 3)
        settings = KAFKA_SETTINGS.format(port=port, controller=port + 1, secured=port + 2, keystore=setup.certificate.keystore)
        with servers.on_server_cores():
            self.node = stack.enter_context(real.Kafka(port, real.AS_INSTALLED, servers.KAFKA_SETTINGS + settings))
        super().__init__(setup, port, port + 2, [self.node.process.pid], {})

    @contextlib.contextmanager
    def topic(self) -> Iterator[None]:
        with super().topic():
            yield
        with Client(self.admin_port) as admin:
            succeeded(admin.call("DeleteTopics", 5, topic_names=[TOPIC], timeout_ms=60_000)["responses"])
        wait_until(lambda: not any(self.node.data.glob(f"log/{TOPIC}-*")), "Kafka to delete the topic", 600, 0.2)
