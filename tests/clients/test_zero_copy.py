"""Zero-copy sends between network namespaces.

veth copies a packet when it delivers it, so no byte counts as zero-copy here. Until then the socket refers to the broker's buffers, as it
does with a real NIC: a consumer that does not read would receive whatever the broker wrote into them meanwhile."""

import os
import re
import resource
import socket

import pytest

import hosts
from cluster import wait_until
from test_replication_connections import TOPIC, Site
from wire import NONE, Connection, batch, fetch_request, frame

RECORD_BYTES = 900_000
TAIL_MIB = 64
BROKER_FLAGS = ["--tail-mib", TAIL_MIB]
# CAP_IPC_LOCK exempts a process from the memlock limit.
WITHOUT_IPC_LOCK = ["setpriv", "--bounding-set", "-ipc_lock"]
PINNED = "millrace_zero_copy_pinned_bytes"


@pytest.fixture
def site(tmp_path):
    """A controller, and brokers 1 and 2 with a topic that broker 1 leads, each on its own host."""
    if reason := hosts.missing():
        pytest.skip(reason)
    site = Site(tmp_path)
    with hosts.Network(["c", "b1", "b2"]) as site.network, site.network.entered():
        try:
            # A socket of broker 1 takes a whole response at once.
            hosts.do(*site.network.on("b1"), "tee", "/proc/sys/net/ipv4/tcp_wmem", input="4096 4194304 4194304")
            site.start_controller(*site.certify("c", f"subjectAltName=IP:{site.address('c')}"))
            site.leader_flags = [*site.certify("b1"), *BROKER_FLAGS]
            site.start_broker(1, *site.leader_flags, prefix=WITHOUT_IPC_LOCK)
            site.start_broker(2, *site.certify("b2"), *BROKER_FLAGS)
            site.create_topic()
            site.assert_replicates()
            yield site
        finally:
            site.kill_all()
            print(*site.log_tails(), sep="\n")


def fallbacks(site, reason):
    return site.metric("millrace_zero_copy_fallbacks_total", reason=reason)


def produce(site, value):
    with site.connect(1) as connection:
        error, offset = connection.produce(TOPIC, batch([value]))
    assert error == NONE
    return offset


def stalled_fetch(site, offset):
    """A connection with a tiny receive window that has not read its response, most of which is pinned."""
    connection = Connection.__new__(Connection)
    connection.socket = socket.socket()
    connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
    connection.socket.settimeout(30)
    connection.socket.connect((site.address("b1"), site.port))
    connection.send(frame(fetch_request(TOPIC, offset=offset)))
    connection.socket.recv(1, socket.MSG_PEEK)
    wait_until(lambda: site.metric(PINNED) >= RECORD_BYTES * 0.8, "the response to be pinned")
    return connection


def test_a_pinned_response_survives_the_recycling_of_the_tail(site):
    value = os.urandom(RECORD_BYTES)
    offset = produce(site, value)
    wait_until(lambda: fallbacks(site, "kernel_copied") == 1, "the replication stream to fall back")
    with stalled_fetch(site, offset) as consumer:
        # More than the shard's half of the tail.
        for _ in range((TAIL_MIB << 20) * 3 // 4 // RECORD_BYTES):
            produce(site, bytes(RECORD_BYTES))
        assert site.metric(PINNED) >= RECORD_BYTES * 0.8
        assert value in consumer.answer().content
        wait_until(lambda: site.metric(PINNED) == 0, "the notification")
        wait_until(lambda: fallbacks(site, "kernel_copied") >= 2, "the consumer's connection to fall back")
        copied = site.metric("millrace_sent_bytes_total", method="copied")
        assert value in consumer.fetch(TOPIC, offset=offset)[2]
        wait_until(lambda: site.metric("millrace_sent_bytes_total", method="copied") >= copied + RECORD_BYTES, "the copy to be counted")
    assert site.metric("millrace_sent_bytes_total", method="zero_copy") == 0


def test_a_killed_broker_restarts_although_a_consumer_had_pinned_a_response(site):
    with stalled_fetch(site, produce(site, os.urandom(RECORD_BYTES))) as consumer:
        site.kill("broker", 1)
        site.start_broker(1, *site.leader_flags)
        with pytest.raises(ConnectionResetError):
            consumer.answer()


def test_sends_are_copied_when_memlock_runs_out(site):
    resource.prlimit(site.pid("broker", 1), resource.RLIMIT_MEMLOCK, (0, 0))
    value = os.urandom(RECORD_BYTES)
    offset = produce(site, value)
    with site.connect(1) as consumer:
        assert value in consumer.fetch(TOPIC, offset=offset)[2]
    wait_until(lambda: fallbacks(site, "memlock") + fallbacks(site, "kernel_copied") == 2, "both connections to fall back")
    # Older kernels do not count SENDMSG_ZC against the limit.
    if tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 15):
        assert fallbacks(site, "memlock") == 2
        wait_until(lambda: "cannot lock memory for zero-copy sends" in site.log("broker", 1), "the warning")
