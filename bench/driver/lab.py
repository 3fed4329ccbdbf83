"""The table of servers, and which of them are running. All of them share the servers' cores; the driver and the clients have the last."""

import argparse
import contextlib
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple, Self
from unittest import mock

from cluster import Cluster, free_port

from driver import disk, host
from driver.servers import Kafka, Millrace, Server
from driver.warm_up import Loads, warm_up
from driver.workloads import Workload


class Variant(NamedTuple):
    """Variants with the same `process` differ only in their topic configs."""

    process: str
    configs: dict[str, str]


SERVERS = {
    "millrace": Variant("millrace", {}),
    "millrace-cached": Variant("millrace", {"write.caching": "true"}),
    "millrace-epoll": Variant("millrace-epoll", {}),
    "baseline": Variant("baseline", {}),
    "kafka": Variant("kafka", {}),
    "kafka-flushed": Variant("kafka", {"flush.messages": "1"}),
}
# Added to --port, by process. `millrace-second` is for a suite that starts two clusters of the same build.
PORT_OFFSETS = {"millrace": 0, "kafka": 10, "baseline": 30, "millrace-epoll": 40, "millrace-second": 44}


def is_kafka(name: str) -> bool:
    return SERVERS[name].process == "kafka"


def is_millrace(name: str) -> bool:
    return not is_kafka(name)


def supports(name: str, workload: Workload) -> bool:
    if workload.kind == "restart":
        return is_millrace(name)
    # Kafka at its defaults would not feel a limit that leaves the page cache alone.
    return not (name == "kafka" and workload.limited and not disk.limits_page_cache())


class Lab:
    """Starts each server when it is first needed. Leaving the `with` block stops all of them and removes their data."""

    def __init__(self, options: argparse.Namespace, warm_up_loads: Callable[[Kafka], Loads], cores: list[int]) -> None:
        self.options, self.warm_up_loads, self.cores = options, warm_up_loads, cores
        self.running: dict[str, tuple[Server, contextlib.ExitStack]] = {}
        # One for each start of Kafka.
        self.warm_ups: list[dict[str, Any]] = []
        self.stack = contextlib.ExitStack()
        # What `provide_for` last set up. `device` unmounts the modelled device.
        self.broker_shards: int | None = None
        self.device_ms = 0
        self.device = contextlib.ExitStack()

    def __enter__(self) -> Self:
        self.stack.enter_context(host.on_cores(host.CLIENT_CORES))
        self.scratch = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="millrace-bench-")))
        self.stack.push(self.device)
        return self

    def __exit__(self, *failure: Any) -> None:
        self.stack.__exit__(*failure)

    def provide_for(self, workload: Workload) -> None:
        """Servers that start from now on get its shards and its device. Others are stopped."""
        if workload.shards != self.broker_shards:
            self.stop_all_but(name for name in SERVERS if not is_millrace(name))
            self.broker_shards = workload.shards
        if workload.device_ms != self.device_ms:
            self.stop_all_but([])
            self.device.close()
            self.device_ms = workload.device_ms
            if workload.device_ms:
                with host.on_cores(self.cores):
                    self.device.enter_context(disk.modelled(self.scratch / "device", workload.device_ms))

    def server(self, name: str, brokers: int = 1) -> Server:
        """The running server of this name, which is started first if necessary."""
        process = SERVERS[name].process
        if process in self.running and self.running[process][0].brokers != brokers:
            self.stop(name)
        if process not in self.running:
            stack = self.stack.enter_context(contextlib.ExitStack())
            try:
                self.running[process] = self.start(stack, process, brokers), stack
            except Exception as error:
                stack.__exit__(type(error), error, None)
                raise
        return self.running[process][0]

    def with_topic(self, name: str, workload: Workload, topic: str | None = None) -> Server:
        server = self.server(name, workload.brokers)
        server.use_topic(workload.partitions, workload.replicas, SERVERS[name].configs | dict(workload.configs), topic)
        return server

    @contextlib.contextmanager
    def single_run(self, name: str) -> Iterator[None]:
        """Stops Millrace afterwards, so that its counters cover one run. Kafka keeps running, because it needs a warm-up."""
        yield
        if not is_kafka(name):
            self.stop(name)

    def stop(self, name: str, failure: Exception | None = None) -> None:
        """After a failure, Millrace shows the end of its logs."""
        if entry := self.running.pop(SERVERS[name].process, None):
            entry[1].__exit__(type(failure) if failure else None, failure, None)

    def stop_all_but(self, names: Iterable[str]) -> None:
        for process in self.running.keys() - {SERVERS[name].process for name in names}:
            self.stop(process)

    def servers(self) -> list[Server]:
        return [server for server, _ in self.running.values()]

    def start(self, stack: contextlib.ExitStack, process: str, brokers: int) -> Server:
        port = self.options.port + PORT_OFFSETS[process] if self.options.port else free_port(1, 2 * brokers + 2)
        if process == "kafka":
            return self.start_kafka(stack, port, brokers)
        with host.on_cores(self.cores):
            environment = self.millrace_environment(stack, port)
            if self.broker_shards:
                environment["MILLRACE_SHARDS"] = str(self.broker_shards)
            if process == "baseline":
                environment["MILLRACE_BIN"] = str(self.options.baseline)
            if "millrace-epoll" in (self.options.server or []):
                environment["MILLRACE_IO"] = "epoll" if process == "millrace-epoll" else "uring"
            with mock.patch.dict(os.environ, environment):
                cluster = self.new_cluster(port, brokers)
            return Millrace(stack, cluster, environment)

    def start_kafka(self, stack: contextlib.ExitStack, port: int, brokers: int) -> Kafka:
        """It warms up on all cores, because its compiler threads would otherwise compete with the load for one."""
        with host.on_cores(host.CORES):
            kafka = Kafka(stack, port, brokers, self.kafka_settings)
        self.warm_ups.append(warm_up(self.warm_up_loads(kafka), self.options.warm_up_seconds))
        kafka.drop_topic()
        for pid in kafka.pids:
            host.pin(pid, self.cores)
        os.sync()
        return kafka

    def new_cluster(self, port: int, brokers: int) -> Any:
        cluster = Cluster(controllers=1, brokers=brokers)
        cluster.port = port
        return cluster

    def millrace_environment(self, stack: contextlib.ExitStack, port: int) -> dict[str, str]:
        """`stack` is closed when the cluster has stopped."""
        return {}

    def kafka_settings(self, port: int) -> str:
        """For the node with this port."""
        return ""
