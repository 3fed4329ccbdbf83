"""Brokers on hosts of their own that cannot tell anybody that they end."""

import os
import signal
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

import hosts
from chaos_nodes import BROKERS, NODES, Nodes
from cluster import ROOT, forget_memory, wait_until

PROGRAMS = Path(os.environ.get("MILLRACE_BIN", ROOT / "target" / "release"))
CUT_OFF = "broker-3"
BACK_SECONDS_MAX = 30


@pytest.fixture(name="nodes")
def started(tmp_path):
    with hosts.Network(NODES) as network, network.entered():
        nodes = Nodes(network, tmp_path, PROGRAMS)
        try:
            for node in NODES:
                nodes.start(node)
            wait_until(lambda: nodes.unwell() is None, "the cluster to start")
            yield nodes
        finally:
            nodes.end(NODES, signal.SIGKILL)
            forget_memory(tmp_path)
            nodes.unmount()


@pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))
def test_a_broker_that_lost_its_power_is_fed_again_though_nobody_produces(nodes):
    admin = AdminClient({"bootstrap.servers": nodes.bootstrap, "log_level": 0})
    new = NewTopic("quiet", num_partitions=4, replica_assignment=[[1, 2, 3]] * 4)
    admin.create_topics([new])["quiet"].result(30)
    wait_until(lambda: nodes.unwell() is None, "all replicas to be in sync")
    network = nodes.network
    network.cut = {pair for other in NODES if other != CUT_OFF for pair in ((other, CUT_OFF), (CUT_OFF, other))}
    network.apply()
    # Its kernel forgets the connections, as it would without power; what it says of that does not arrive.
    hosts.do(*network.on(CUT_OFF), "ss", "--kill", "--tcp", "state", "established")
    nodes.end([CUT_OFF], signal.SIGKILL)
    wait_until(lambda: all(CUT_OFF[-1] not in map(str, row["in_sync"]) for row in nodes.partitions()), "the others to go on alone")
    network.heal()
    nodes.start(CUT_OFF)
    wait_until(lambda: nodes.unwell() is None, f"all {len(BROKERS)} to be in sync again", BACK_SECONDS_MAX)
