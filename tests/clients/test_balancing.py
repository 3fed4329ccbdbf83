"""A real cluster grows, shrinks and heals under `acks=all` load, without a reassignment command."""

import json
import subprocess

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import wait_until
from secure import SecureCluster
from test_crash import PARTITIONS, Load, check_acknowledged_are_there, check_each_once_and_in_order, read_all

# Under load, a few partitions to each topic, and 60 in all.
TOPICS = [f"topic-{number}" for number in range(60 // PARTITIONS)]
LOADED = TOPICS[::5]
# The host's own disk use must not matter.
SETTINGS = ["balancer.delay.ms=500", "balancer.replace.after.ms=8000", "balancer.disk.max.percent=100"]
SECONDS_MAX = 300


def status(cluster):
    """None while the controllers have no leader."""
    return json.loads(cluster.execute("controller", "balancer", "--json").stdout or "null")


def placement(cluster):
    return [(it["topic"], it["partition"], it["replicas"], it["leader"]) for it in json.loads(cluster.operate("replicas", "--json"))]


def wait_until_even(cluster, brokers):
    def is_even():
        seen = status(cluster)
        if not seen or seen["moving"] or seen["notes"]:
            return False
        loads = [it for it in seen["brokers"] if it["replicas"]]
        shares = {"replicas": 180 / len(brokers), "leaders": 60 / len(brokers)}
        is_near = all(abs(it[key] - share) <= share / 10 for it in loads for key, share in shares.items())
        return is_near and [it["broker"] for it in loads] == brokers

    try:
        wait_until(is_even, f"an even load on {brokers}", SECONDS_MAX, every=0.5)
    finally:
        print(cluster.execute("controller", "balancer").stdout)


def wait_until_still(cluster, loads):
    """No move starts while the load makes progress, for longer than a report takes."""
    seen = []

    def is_still():
        for load in loads:
            load.wait_for_more()
        seen.append(placement(cluster))
        return len(seen) > 12 and all(it == seen[-1] for it in seen[-12:])

    wait_until(is_still, "the moves to stop", SECONDS_MAX, every=0.5)


@pytest.mark.timeout(900)
def test_a_cluster_grows_shrinks_and_heals_by_itself():
    cluster = SecureCluster({}, brokers=5, controllers=3)
    later = {number: cluster.listeners.pop(number) for number in (4, 5)}
    with cluster:
        cluster.operate("configs", "set", *SETTINGS)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        for created in admin.create_topics([NewTopic(name, PARTITIONS, 3) for name in TOPICS]).values():
            created.result(60)
        loads = [Load(cluster, name, idempotent=True, pause=0.02, padding_bytes=2000) for name in LOADED]
        try:
            change_brokers(cluster, later, loads)
        finally:
            for load in loads:
                load.stop()
        for load in loads:
            found = read_all(cluster, load.topic)
            check_acknowledged_are_there(load, found)
            check_each_once_and_in_order(load, found)
        assert json.loads(cluster.operate("losses", "--json")) == []


def change_brokers(cluster, later, loads):
    def settle(*brokers):
        wait_until_even(cluster, list(brokers))
        wait_until_still(cluster, loads)
        wait_until_even(cluster, list(brokers))

    cluster.listeners |= later
    for number in later:
        cluster.start("broker", number)
    settle(1, 2, 3, 4, 5)

    # At this rate the drain cannot end before the command and the controller are killed.
    cluster.operate("configs", "set", "balancer.bytes.per.second=1")
    connect = ["--controllers", ",".join(cluster.controller_addresses()), "--secret-file", cluster.secret_file]
    with subprocess.Popen([cluster.binary("millrace"), "brokers", "drain", "2", *connect]) as drain:
        wait_until(lambda: any(it["reason"] == "decommission" for it in (status(cluster) or {}).get("moving", [])), "the drain to begin")
        drain.kill()
    leader = cluster.raft_leader()
    cluster.kill("controller", leader)
    assert wait_until(lambda: status(cluster), "another controller")["brokers"][1]["replicas"] > 0
    cluster.operate("configs", "set", "balancer.bytes.per.second=")
    settle(1, 3, 4, 5)
    cluster.start("controller", leader)
    cluster.kill("broker", 2)

    cluster.kill("broker", 3)
    settle(1, 4, 5)
