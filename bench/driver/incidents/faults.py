"""The table of incidents. What an incident leaves broken lasts until the cluster's `repair`."""

import time
import uuid
from collections.abc import Callable
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM
from typing import NamedTuple

from chaos_nodes import BROKERS, CONTROLLERS, NODES
from faulty_disk import StallingDisk

from driver.incidents.clusters import IncidentCluster, discard_shared_memory

VICTIM = "broker-3"
RETURNING_NODES = [node for node in NODES if node not in (VICTIM, "controller-3")]
EVEN_LEADERS = [[1, 2, 3], [1, 3, 2], [2, 3, 1], [2, 1, 3], [3, 1, 2], [3, 2, 1]]
VICTIM_FOLLOWS = [[1, 2, 3], [2, 1, 3]] * 3
SHORT_CUT_SECONDS = 3
STALL_SECONDS = 0.3


class Incident(NamedTuple):
    inject: Callable[[IncidentCluster], None]
    assignment: list[list[int]] = EVEN_LEADERS


def pause_broker(cluster: IncidentCluster) -> None:
    cluster.send(SIGSTOP, VICTIM)
    cluster.faults.callback(cluster.send, SIGCONT, VICTIM)


def restart_brokers(cluster: IncidentCluster) -> None:
    for broker in BROKERS:
        cluster.end(SIGTERM, broker)
        cluster.start(broker)
        cluster.wait_healthy()


def cut_briefly(cluster: IncidentCluster) -> None:
    cluster.network.separate([VICTIM], CONTROLLERS)
    time.sleep(SHORT_CUT_SECONDS)
    cluster.network.heal()


def slow_disk(cluster: IncidentCluster) -> None:
    disk = cluster.disks[VICTIM]
    assert isinstance(disk, StallingDisk)
    cluster.faults.enter_context(disk.slowed(STALL_SECONDS))


def reboot_two_hosts(cluster: IncidentCluster) -> None:
    discard_shared_memory(cluster)
    # Millrace detects a reboot by comparing this file with the kernel's boot id.
    for file in cluster.data.glob("broker-?/boot.id"):
        file.write_text(f"{uuid.uuid4()}\n")
    cluster.start(*RETURNING_NODES)


def stop_cleanly(cluster: IncidentCluster) -> None:
    cluster.end(SIGTERM, *BROKERS, *CONTROLLERS)
    reboot_two_hosts(cluster)


def lose_power(cluster: IncidentCluster) -> None:
    # Pause all nodes first, so that none reacts to the failure of another.
    cluster.send(SIGSTOP, *NODES)
    for disk in cluster.disks.values():
        disk.fail()
    cluster.end(SIGKILL, *NODES)
    reboot_two_hosts(cluster)


INCIDENTS = {
    "broker-killed": Incident(lambda cluster: cluster.end(SIGKILL, VICTIM)),
    "broker-paused": Incident(pause_broker),
    "controller-killed": Incident(lambda cluster: cluster.end(SIGKILL, cluster.active_controller())),
    "rolling-restart": Incident(restart_brokers),
    "controller-cut": Incident(lambda cluster: cluster.network.separate(BROKERS, [cluster.active_controller()])),
    "short-cut": Incident(cut_briefly),
    "broker-pair-cut": Incident(lambda cluster: cluster.network.separate([VICTIM], ["broker-2"])),
    "slow-follower-disk": Incident(slow_disk, VICTIM_FOLLOWS),
    "slow-leader-disk": Incident(slow_disk),
    "failed-disk": Incident(lambda cluster: cluster.disks[VICTIM].fail()),
    "clean-stop": Incident(stop_cleanly),
    "power-loss": Incident(lose_power),
}
