"""Sends each Kafka API to one broker from thousands of connections at once, beside a producer.

`scripts/soak --burst` runs it with the broker in a cgroup, which needs root. test_crowds.py runs a small form.
"""

import argparse
import contextlib
import itertools
import os
import resource
import selectors
import struct
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from container import IS_V1, cgroup
from secure import Client, SecureCluster, protocol, records
from secure_client import ANY_ACL

TOPICS = 20
TOPIC, GROUP, NEIGHBOUR = "burst-0", "burst", "neighbour"
# A burst fails if no connection receives a byte for this long.
SILENCE_SECONDS_MAX = 120

Requests = dict[str, tuple[int, dict[str, Any]]]


def raise_open_files_limit() -> None:
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))


def commit_fields(group: str, topic: str, partitions: int) -> dict[str, Any]:
    offsets = [{"partition_index": number, "committed_offset": 0} for number in range(partitions)]
    return {"group_id": group, "generation_id_or_member_epoch": -1, "topics": [{"name": topic, "partitions": offsets}]}


def prepare(cluster: SecureCluster, partitions: int) -> None:
    with cluster.connect() as client:
        client.create_topic(NEIGHBOUR)
        for number in range(TOPICS):
            client.create_topic(f"burst-{number}", partitions // TOPICS)
            committed = client.call("OffsetCommit", 8, **commit_fields(GROUP, f"burst-{number}", partitions // TOPICS))
            assert not any(it["error_code"] for it in committed["topics"][0]["partitions"])


def large_requests(partitions: int) -> Requests:
    """By API, a version and its fields. Each asks for the whole cluster if it can, and otherwise names all partitions of a topic."""
    numbers = list(range(partitions // TOPICS))

    def each(key: str, **fields: Any) -> list[dict[str, Any]]:
        return [{key: number, **fields} for number in numbers]

    produced = [{"name": TOPIC, "partition_data": each("index", records=records.batch(b"value"))}]
    fetched = [{"topic": "burst-1", "partitions": each("partition", partition_max_bytes=1 << 20)}]
    return {
        "Produce": (9, {"acks": -1, "timeout_ms": 30_000, "topic_data": produced}),
        "Fetch": (12, {"replica_id": -1, "max_wait_ms": 20, "min_bytes": 1, "session_epoch": 0, "topics": fetched}),
        "ListOffsets": (6, {"replica_id": -1, "topics": [{"name": TOPIC, "partitions": each("partition_index", timestamp=-1)}]}),
        "Metadata": (12, {"topics": None}),
        "OffsetCommit": (8, commit_fields(GROUP, TOPIC, len(numbers))),
        "OffsetFetch": (8, {"groups": [{"group_id": GROUP, "topics": None}]}),
        "DescribeGroups": (5, {"groups": [GROUP]}),
        "DeleteRecords": (2, {"topics": [{"name": "burst-1", "partitions": each("partition_index", offset=0)}]}),
        "OffsetForLeaderEpoch": (4, {"topics": [{"topic": TOPIC, "partitions": each("partition")}]}),
        "DescribeAcls": (3, ANY_ACL),
        "DescribeConfigs": (4, {"resources": [{"resource_type": 2, "resource_name": f"burst-{it}"} for it in range(TOPICS)]}),
        "DescribeLogDirs": (4, {"topics": None}),
        "ElectLeaders": (2, {"topic_partitions": None}),
        "DescribeProducers": (0, {"topics": [{"name": TOPIC, "partition_indexes": numbers}]}),
        "DescribeTopicPartitions": (0, {}),
    }


def send_from_all(clients: list[Client], request: bytes) -> int:
    """Sends the request on each connection, discards the responses, and returns the size of the largest."""
    frame = struct.pack(">i", len(request)) + request
    sent, received = dict.fromkeys(clients, 0), dict.fromkeys(clients, 0)
    prefixes = dict.fromkeys(clients, b"")
    scratch = bytearray(1 << 20)
    with selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client.socket, selectors.EVENT_WRITE, client)
        while selector.get_map():
            ready = selector.select(SILENCE_SECONDS_MAX)
            assert ready, f"{len(selector.get_map())} connections get no response"
            for key, events in ready:
                client = key.data
                if events & selectors.EVENT_WRITE:
                    sent[client] += client.socket.send(frame[sent[client] :])
                    if sent[client] == len(frame):
                        selector.modify(client.socket, selectors.EVENT_READ, client)
                    continue
                count = client.socket.recv_into(scratch)
                assert count, "the broker closed a connection"
                prefixes[client] += scratch[: min(count, 4 - len(prefixes[client]))]
                received[client] += count
                if received[client] == 4 + int.from_bytes(prefixes[client]) and len(prefixes[client]) == 4:
                    selector.unregister(client.socket)
    return max(received.values())


@contextlib.contextmanager
def neighbour(cluster: SecureCluster) -> Iterator[list[float]]:
    """A producer whose every record must be acknowledged. The list grows by the seconds that each took."""
    waits: list[float] = []
    stop = threading.Event()

    def produce() -> None:
        with cluster.connect() as client:
            while not stop.wait(0.02):
                began = time.monotonic()
                assert client.produce(NEIGHBOUR, b"value")["error_code"] == 0
                waits.append(time.monotonic() - began)

    with ThreadPoolExecutor(1) as pool:
        producing = pool.submit(produce)
        try:
            yield waits
        finally:
            stop.set()
        producing.result()
    assert waits, "the producer has sent nothing"


def burst(cluster: SecureCluster, connections: int, requests: Requests, only: list[str] | None = None) -> None:
    """An API that is not in `requests` is sent in its newest version, with default fields."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(cluster.connect()) for _ in range(connections)]
        advertised = clients[0].call("ApiVersions", 0)["api_keys"]
        served: Requests = {protocol.api_name(it["api_key"]): (it["max_version"], {}) for it in advertised}
        for client in clients:
            client.socket.setblocking(False)
        waits = stack.enter_context(neighbour(cluster))
        for api in only or served:
            version, fields = (served | requests)[api]
            began, earlier = time.monotonic(), len(waits)
            size = send_from_all(clients, protocol.encode_request(api, version, 1, fields))
            peak_mib = cluster.resident_bytes(peak=True) >> 20
            longest = max(itertools.islice(waits, earlier, len(waits)), default=0)
            print(f"{api:30} {size:9} bytes {time.monotonic() - began:6.1f} s  peak {peak_mib:5} MiB  produce {longest:.2f} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--connections", type=int, default=3000)
    parser.add_argument("--partitions", type=int, default=20_000)
    parser.add_argument("--memory-mib", type=int, default=1024)
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("apis", nargs="*", help="default: all")
    options = parser.parse_args()
    raise_open_files_limit()
    limit = {"memory.limit_in_bytes" if IS_V1 else "memory.max": options.memory_mib << 20}
    with (
        cgroup("memory" if IS_V1 else "", f"millrace-burst-{os.getpid()}", limit) as group,
        SecureCluster({}, shards=options.shards) as cluster,
    ):
        cluster.kill("broker")
        cluster.spawn("broker", 1, prefix=["sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh"])
        cluster.wait_ready()
        prepare(cluster, options.partitions)
        burst(cluster, options.connections, large_requests(options.partitions), options.apis)
        print(f"the controller's peak is {cluster.resident_bytes('controller', peak=True) >> 20} MiB")


if __name__ == "__main__":
    main()
