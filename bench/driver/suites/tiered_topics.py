"""Brokers with a directory as their object store, and how a topic's records get into it, for `scripts/bench --tiering`."""

import contextlib
import os
import tempfile
from pathlib import Path
from typing import Any

import real
from cluster import wait_until
from secure_client import Client

from driver.clients import generator
from driver.lab import Lab
from driver.servers import Kafka, Server
from driver.store_delay import StoreDelay

# Timestamps of ListOffsets.
LATEST, EARLIEST_LOCAL = -1, -4
SEGMENT_BYTES = 128 << 20
# Local retention also closes the active segment once its records are due, so all records end up only in the store.
REMOTE_ONLY = {"remote.storage.enable": "true", "segment.bytes": str(SEGMENT_BYTES), "retention.ms": "-1", "local.retention.ms": "1000"}
# Uploads catch up after each step, which limits what is on the disk twice.
FILL_STEP_MEGABYTES = 1000
UPLOAD_SECONDS_MAX = 600
SMALL_MEMORY_MEBIBYTES = 512
# The tests' shorter intervals would add to Kafka's CPU time.
KAFKA_SETTINGS = "remote.log.manager.task.interval.ms=2000\nlog.retention.check.interval.ms=2000\n"


class TieredLab(Lab):
    """Gives each cluster an empty store, and removes it with the cluster."""

    delay: StoreDelay

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        # Whether the next Millrace cluster gets a `delay`.
        self.delays_store = False
        # Whether its broker gets `SMALL_MEMORY_MEBIBYTES`.
        self.limits_memory = False
        # By the cluster's port.
        self.stores: dict[int, Path] = {}

    def new_store(self, stack: contextlib.ExitStack, port: int) -> Path:
        store = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="millrace-store-", dir=self.options.store))).resolve()
        self.stores[port] = store
        return store

    def millrace_environment(self, stack: contextlib.ExitStack, port: int) -> dict[str, str]:
        store = self.new_store(stack, port)
        environment = {"MILLRACE_TIERED_STORE": str(store)}
        if self.limits_memory:
            environment["MILLRACE_MEMORY"] = str(SMALL_MEMORY_MEBIBYTES)
        if self.delays_store:
            self.delay = StoreDelay(stack, store)
            environment |= self.delay.environment
        return environment

    def start_kafka(self, stack: contextlib.ExitStack, port: int, brokers: int) -> Kafka:
        self.new_store(stack, port)
        return super().start_kafka(stack, port, brokers)

    def kafka_settings(self, port: int) -> str:
        return f"{real.tiered_settings()}{KAFKA_SETTINGS}rsm.config.dir={self.stores[port]}\n"

    def cache_store(self, server: Server) -> None:
        """Reads all of the server's store into the page cache."""
        buffer = bytearray(1 << 20)
        for path in self.stores[server.port].rglob("*"):
            # A broker may delete a replaced manifest meanwhile.
            with contextlib.suppress(IsADirectoryError, FileNotFoundError), path.open("rb", buffering=0) as file:
                while file.readinto(buffer):
                    pass


def list_offsets(server: Server, timestamp: int) -> list[int]:
    """Asks the first broker about all partitions. The result is empty if it does not lead them all yet."""
    assert server.topic
    partitions = [{"partition_index": it, "current_leader_epoch": -1, "timestamp": timestamp} for it in range(server.topic.partitions)]
    with Client(server.port) as client:
        (topic,) = client.call("ListOffsets", 9, replica_id=-1, topics=[{"name": server.topic_name, "partitions": partitions}])["topics"]
    return [] if any(it["error_code"] for it in topic["partitions"]) else [it["offset"] for it in topic["partitions"]]


def records_before(server: Server, timestamp: int) -> int:
    """The sum of the partitions' offsets."""
    return sum(wait_until(lambda: list_offsets(server, timestamp), "the partitions' offsets"))


def produce(server: Server, megabytes: int) -> None:
    if error := generator.run(server.bootstrap, server.topic_name, [], *generator.PRODUCE, "--bytes", megabytes * 1_000_000)["error"]:
        raise RuntimeError(f"cannot fill the topic: {error}")


def fill_store(server: Server, megabytes: int) -> None:
    """Produces to the current topic, which has the configs `REMOTE_ONLY`, and returns when no record is local any more."""

    def has_caught_up() -> bool:
        return server.metrics("millrace_tiered_pending_bytes")[0] <= SEGMENT_BYTES

    for produced in range(0, megabytes, FILL_STEP_MEGABYTES):
        wait_until(has_caught_up, "the uploads", UPLOAD_SECONDS_MAX, 0.25)
        produce(server, min(FILL_STEP_MEGABYTES, megabytes - produced))
    end = records_before(server, LATEST)
    wait_until(lambda: records_before(server, EARLIEST_LOCAL) == end, "all records to be only in the store", UPLOAD_SECONDS_MAX, 0.25)
    os.sync()
    server.wait_until_calm()
