"""Three brokers and three controllers of either system, each with its own network namespace and disk."""

import contextlib
import json
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import real
from chaos_nodes import BROKERS, CLIENT_PORT, CONTROL_PORT, CONTROLLERS, NODES, NUMBERS, HostedCluster, member
from confluent_kafka import ElectionType, KafkaException, admin
from faulty_disk import Disk, StallingDisk
from hosts import Network, do
from launcher import forget_memory, wait_until

from driver.clients import generator
from driver.incidents.conditions import Conditions
from driver.incidents.profiles import PLAIN, Profile
from driver.report import progress

WAIT_SECONDS_MAX = 180
INTER_BROKER_PORT = 19092
# Kafka's brokers and controllers share one range of ids.
KAFKA_ID_OFFSETS = {"broker": 0, "controller": 100}
# Six JVMs start for every incident, so they are tuned to start quickly.
JVM_OPTIONS = (*real.QUICK, "-XX:+UseSerialGC")


class IncidentCluster(HostedCluster):
    """Runs Millrace. A node has a name such as "broker-1"."""

    def __init__(self, network: Network, folder: Path, conditions: Conditions, wait_seconds_max: int) -> None:
        super().__init__(network, folder, Path(generator.program()).parent)
        self.conditions = conditions
        self.profile = conditions.profile
        self.wait_seconds_max = wait_seconds_max
        # Each shard has its own journal and reserve.
        sizes: dict[str, Any] = {"mebibytes": 2048 * self.profile.shards, "flush_seconds": self.profile.flush_ms / 1000}
        self.disks = {node: (StallingDisk if node in BROKERS else Disk)(folder / node, **sizes) for node in NODES}
        # Closing this ends the faults that last until the repair.
        self.faults = contextlib.ExitStack()
        self.topics: list[str] = []

    @property
    def bootstrap(self) -> str:
        return ",".join(self.listen_address(*member(node)) for node in BROKERS)

    def host(self, kind: str, number: int) -> str:
        address = super().host(kind, number)
        return f"[{address}]" if self.profile.ipv6 else address

    def peer_host(self, kind: str, number: int) -> str:
        """How other servers know this one."""
        return f"host.{self.host(kind, number)}.test" if self.profile.dns else self.host(kind, number)

    def controller_addresses(self) -> list[str]:
        return [f"{self.peer_host('controller', number)}:{CONTROL_PORT}" for number in NUMBERS]

    def flags(self, kind: str, number: int) -> dict[str, Any]:
        flags = super().flags(kind, number)
        if kind == "broker":
            flags["shards"] = self.profile.shards
        if kind == "broker" and self.profile.dns:
            # Clients get addresses, so that DNS affects only the servers.
            listeners = f"PLAINTEXT://{self.host(kind, number)}:{CLIENT_PORT},BROKERS://{{}}:{INTER_BROKER_PORT}"
            flags |= {
                "listen": None,
                "listeners": listeners.format(self.host(kind, number)),
                "advertised_listeners": listeners.format(self.peer_host(kind, number)),
                "listener_security_protocol_map": "PLAINTEXT:PLAINTEXT,BROKERS:PLAINTEXT",
                "inter_broker_listener_name": "BROKERS",
            }
        return flags

    def format_disks(self) -> None:
        """Millrace starts on empty directories."""

    def active_controller(self) -> str:
        return f"controller-{self.raft_leader()}"

    def start(self, *nodes: str) -> None:
        self.conditions.revive_dns()
        for node in nodes:
            self.spawn(*member(node), prefix=self.conditions.prefixes[node], new_session=True)

    def send(self, how: signal.Signals, *nodes: str) -> None:
        for node in nodes:
            self.processes[member(node)].send_signal(how)

    def end(self, how: signal.Signals, *nodes: str) -> None:
        """Each node has exited before the next one gets the signal."""
        for node in nodes:
            self.processes[member(node)].end(how)

    def repair(self) -> None:
        self.faults.close()
        self.network.heal()
        self.conditions.revive_dns()
        self.conditions.resume_logs()
        for node, disk in self.disks.items():
            if disk.has_failed:
                self.end(signal.SIGKILL, node)
                disk.remount()
            if not self.is_running(*member(node)):
                self.start(node)

    def connect(self) -> Any:
        return admin.AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 500})

    def create_topics(self, names: list[str], assignment: list[list[int]]) -> None:
        client = self.connect()
        # librdkafka then closes its bootstrap connections, which would fail a request on one of them.
        client.list_topics(timeout=self.wait_seconds_max)
        topics = [admin.NewTopic(it, len(assignment), replica_assignment=assignment, config={"min.insync.replicas": "2"}) for it in names]
        for created in client.create_topics(topics).values():
            created.result()
        self.topics += names

    def wait_healthy(self, preferred_leaders: bool = False) -> None:
        """Waits until all brokers are registered and in every ISR. Fails if a server has exited."""
        client = self.connect()

        def is_healthy() -> bool:
            for node in NODES:
                assert self.is_running(*member(node)), f"{node} has exited"
            with contextlib.suppress(KafkaException):
                metadata = client.list_topics(timeout=2)
                if len(metadata.brokers) < len(BROKERS) or not metadata.topics.keys() >= set(self.topics):
                    return False
                partitions = [it for name in self.topics for it in metadata.topics[name].partitions.values()]
                if any(it.leader < 0 or len(it.isrs) < len(BROKERS) for it in partitions):
                    return False
                if not preferred_leaders or all(it.leader == it.replicas[0] for it in partitions):
                    return True
                client.elect_leaders(ElectionType.PREFERRED).result()
            return False

        wait_until(is_healthy, "three brokers, leaders and full ISRs", self.wait_seconds_max, 0.2)


class KafkaIncidentCluster(IncidentCluster):
    def command(self, kind: str, number: int = 1, **overrides: Any) -> list[str]:
        node = f"{kind}-{number}"
        return real.java("kafka.Kafka", self.write_properties(node, self.data / node), options=JVM_OPTIONS)

    def write_properties(self, node: str, directory: Path) -> Path:
        kind, number = member(node)
        voters = (f"{KAFKA_ID_OFFSETS['controller'] + it}@{self.listen_address('controller', it)}" for it in NUMBERS)
        settings = {
            "process.roles": kind,
            "node.id": KAFKA_ID_OFFSETS[kind] + number,
            "controller.quorum.voters": ",".join(voters),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"{'PLAINTEXT' if kind == 'broker' else 'CONTROLLER'}://{self.listen_address(kind, number)}",
            "log.dirs": directory,
        }
        file = self.data / f"{node}.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return file

    def format_disks(self) -> None:
        """Formatting takes a JVM for each node, so the clusters of a run share the result."""
        for node, disk in self.disks.items():
            formatted = self.data.parent / f"formatted-{node}"
            if not formatted.exists():
                properties = self.write_properties(node, formatted)
                do(*real.java("kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", properties))
            shutil.copytree(formatted, disk.path, dirs_exist_ok=True)

    def active_controller(self) -> str:
        def leader() -> str | None:
            states = [json.loads((self.data / node / "__cluster_metadata-0/quorum-state").read_text()) for node in CONTROLLERS]
            latest = max(states, key=lambda state: state["leaderEpoch"])["leaderId"]
            return f"controller-{latest - KAFKA_ID_OFFSETS['controller']}" if latest >= 0 else None

        return wait_until(leader, "a Raft leader")


SYSTEMS = {"millrace": IncidentCluster, "kafka": KafkaIncidentCluster}


@contextlib.contextmanager
def running(
    system: str, scratch: Path, profile: Profile = PLAIN, wait_seconds_max: int = WAIT_SECONDS_MAX, logs: Path | None = None
) -> Iterator[IncidentCluster]:
    """A new cluster. Inside the block, this thread is in a namespace that reaches every node. Its logs end up in `logs`."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch)))
        network = stack.enter_context(Network(NODES, profile.ipv6))
        stack.enter_context(network.entered())
        cluster = SYSTEMS[system](network, folder, Conditions(stack, profile, network, folder), wait_seconds_max)
        if logs:
            cluster.logs.mkdir(exist_ok=True)
            stack.callback(shutil.copytree, cluster.logs, logs, dirs_exist_ok=True)
        for disk in cluster.disks.values():
            stack.enter_context(disk)
        stack.callback(discard_shared_memory, cluster)
        stack.callback(cluster.kill_all)
        stack.enter_context(cluster.faults)
        try:
            cluster.format_disks()
            cluster.start(*NODES)
            cluster.wait_healthy()
            yield cluster
        except Exception:
            progress(f"the logs are in {logs}" if logs else "\n".join(cluster.log_tails(10)))
            raise


def discard_shared_memory(cluster: IncidentCluster) -> None:
    """All servers must have exited. Failed disks are remounted, because they list the files."""
    for disk in cluster.disks.values():
        if disk.has_failed:
            disk.remount()
    forget_memory(cluster.data)
