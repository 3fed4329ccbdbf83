"""One run of each kind of workload, for `scripts/bench --table`."""

import argparse
import contextlib
import functools
import math
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from driver import cgroups, disk, workloads
from driver.clients import franz, generator, libraries, process, stock, transactional
from driver.lab import Lab
from driver.rounds import Run
from driver.servers import Kafka, Millrace, Server
from driver.workloads import Workload

JOURNAL_METRICS = ("millrace_journal_size_bytes", "millrace_journal_used_bytes")
# With fewer partitions, write-back reaches its steady state during the lead-in.
FILL_PARTITIONS_MIN = 1000
# The journal is full when its size and its use have not grown by this factor for this long.
FILL_GROWTH_MIN, FILL_STEADY_SECONDS, FILL_SECONDS_MAX = 1.03, 1.5, 45
# The peak rate leaves a journal emptier than a fixed rate keeps it, so the next seconds would lack half of their write-back.
# A new journal pauses for seconds between the steps of its growth.
PACED_RECORDS_PER_SECOND, PACED_STEADY_SECONDS = 30_000, 4.0
# A journal at its largest size holds more than this under a steady load. One that cannot grow never does.
RESTART_JOURNAL_BYTES_MIN = 144 << 20
DRAINED_BYTES_MAX = 512 << 10
# `kafka-producer-perf-test` sends a number of records. A run of this many shows how many it needs.
PERF_TEST_PROBE_RECORDS = 20_000
# The tool's own JVM compiles for this many times the duration of a run first.
PERF_TEST_WARM_UP_RUNS = 4
BACKLOG_SECONDS_MAX = 120
# A background load begins this much before the measured one, and ends as much after it.
MARGIN_SECONDS = 2


@contextlib.contextmanager
def full_journal(server: Server, partitions: int, is_paced: bool) -> Iterator[None]:
    """Sends keyed records, at a fixed rate or the peak, and yields under that load once the journal has stopped growing and filling."""
    rate, steady_seconds = (PACED_RECORDS_PER_SECOND, PACED_STEADY_SECONDS) if is_paced else (None, FILL_STEADY_SECONDS)
    load = replace(workloads.keyed(partitions), rate=rate)
    with process.running(franz.command(server, franz.flags_of(load))):
        started_at = grew_at = time.monotonic()
        most = 0.0
        while time.monotonic() < min(grew_at + steady_seconds, started_at + FILL_SECONDS_MAX):
            time.sleep(0.25)
            if (level := sum(server.metrics(*JOURNAL_METRICS))) > most * FILL_GROWTH_MIN:
                most, grew_at = level, time.monotonic()
        yield


def journal_state(server: Server) -> Run:
    size, used = server.metrics(*JOURNAL_METRICS)
    return {"journal_size_bytes": size, "journal_used_bytes": used} if size or used else {}


def generate(server: Server, arguments: str, seconds: float) -> Run:
    run = generator.run(server.bootstrap, server.topic_name, [], *arguments.split(), "--seconds", math.ceil(seconds))
    if run["error"]:
        raise RuntimeError(run["error"])
    return run


def generated(server: Server, workload: Workload, seconds: float) -> Run:
    """The rates and latencies are those of the measured load. Its CPU cost is unknown beside a background load."""
    with ThreadPoolExecutor(1) as pool:
        background = None
        if workload.background:
            background = pool.submit(generate, server, workload.background, seconds + 2 * MARGIN_SECONDS)
            time.sleep(MARGIN_SECONDS)
        window = server.window()
        result = generate(server, workload.arguments, seconds)
        run = window.close() | {"p50_ms": result["latency_ms"]["p50"], "p99_ms": result["latency_ms"]["p99"]}
        if background:
            return run | {"background_per_second": background.result()["records_per_second"]}
    if workload.arguments.startswith("offsets"):
        return run | {"per_second": result["records_per_second"], "cpu_micros": 1e6 * run["server_cpu_seconds"] / result["records"]}
    cost = 1e9 * run["server_cpu_seconds"] / result["bytes"]
    return run | {"megabytes_per_second": result["megabytes_per_second"], "cpu_seconds_per_gigabyte": cost}


class Runner:
    def __init__(self, options: argparse.Namespace, lab: Lab) -> None:
        self.options, self.lab = options, lab
        # Names of workloads and topics.
        self.started: set[tuple[str, str]] = set()
        self.perf_test_seconds = 0.0
        # The last records per second, by workload, port and topic configs.
        self.perf_test_rates: dict[tuple[Workload, int, str], float] = {}

    @functools.cached_property
    def java(self) -> stock.Java:
        return stock.Java(self.lab.stack)

    def measure(self, server: Server, workload: Workload) -> Run:
        """Brings the server to its steady state, and measures one run on its current topic."""
        if workload.kind == "restart":
            return self.restart(server, workload)
        if workload.settles:
            self.settle(server, workload)
        elif isinstance(server, Millrace) and workload.partitions >= FILL_PARTITIONS_MIN:
            with full_journal(server, workload.partitions, is_paced=workload.rate is not None):
                pass
        elif isinstance(server, Kafka) and workload.keyed and self.is_first_run(server, workload):
            # The warm-up had fewer partitions, and Kafka is slow on a new topic.
            self.load(server, workload, self.options.seconds)
        while workload.kind == "perf-test" and self.perf_test_seconds < PERF_TEST_WARM_UP_RUNS * self.options.seconds:
            self.load(server, workloads.uncapped(workload), self.options.seconds)
        # What Kafka has left in the page cache would be written during this run.
        os.sync()
        with contextlib.ExitStack() as limits:
            if workload.limited:
                limits.enter_context(disk.limited(server.broker_pids))
            if workload.core_percent:
                limits.enter_context(cgroups.cpu_limited(server.pids, workload.core_percent))
            return self.load(server, workload, self.options.seconds, self.options.lead_in_seconds) | journal_state(server)

    def load(self, server: Server, workload: Workload, seconds: float, lead_in_seconds: float = 0.1) -> Run:
        match workload.kind:
            case "idle":
                window = server.window()
                time.sleep(seconds)
                return window.close()
            case "backlog":
                franz.measure(server, franz.flags_of(workload), seconds)
                os.sync()
                if workload.cold:
                    server.empty_cache()
                server.wait_until_calm()
                return franz.measure(server, {"mode": "fetch"}, BACKLOG_SECONDS_MAX)
            case "perf-test":
                return self.perf_test(server, workload, seconds)
            case "generated":
                generate(server, workload.background or workload.arguments, lead_in_seconds)
                return generated(server, workload, seconds)
            case "transactions":
                lead_in_seconds *= transactional.LEAD_IN_SECONDS[workload.client]
                return transactional.measure(server, workload, seconds, self.lab.scratch, min(lead_in_seconds, 10))
            case _:
                return libraries.measure(server, workload, seconds, lead_in_seconds, self.lab.scratch)

    def perf_test(self, server: Server, workload: Workload, seconds: float) -> Run:
        """The run is timed whole. The tool's own rate counts the records that are buffered at the end
        of its warm-up as time but not as records, which would flatter the faster server."""
        assert server.topic
        key = (workload, server.port, str(server.topic.configs))

        def send(records: int) -> Run:
            run = stock.measure(server, records, lambda: self.java.produce(server, records)._replace(records_per_second=None))
            self.perf_test_seconds += run["seconds"]
            self.perf_test_rates[key] = records / run["seconds"]
            return run

        if key not in self.perf_test_rates:
            send(PERF_TEST_PROBE_RECORDS)
            send(int(self.perf_test_rates[key]))
        return send(int(seconds * self.perf_test_rates[key]))

    def is_first_run(self, server: Server, workload: Workload) -> bool:
        """True only the first time that it is asked for this workload and topic."""
        is_first = (workload.name, server.topic_name) not in self.started
        self.started.add((workload.name, server.topic_name))
        return is_first

    def settle(self, server: Server, workload: Workload) -> None:
        """Waits for the write-back of the topic's first records, and then runs the load until its own records are written back."""
        if not self.is_first_run(server, workload):
            return
        deadline = time.monotonic() + 2 * self.options.settle_seconds
        while time.monotonic() < deadline and server.metrics("millrace_journal_used_bytes")[0] > DRAINED_BYTES_MAX:
            time.sleep(1)
        server.wait_until_calm()
        if workload.kind != "idle":
            self.load(server, workload, self.options.settle_seconds)

    def restart(self, server: Server, workload: Workload) -> Run:
        assert isinstance(server, Millrace)
        with full_journal(server, workload.partitions, is_paced=True), server.launching():
            deadline = time.monotonic() + FILL_SECONDS_MAX
            while (run := journal_state(server)).get("journal_used_bytes", 0) < RESTART_JOURNAL_BYTES_MIN and time.monotonic() < deadline:
                time.sleep(0.25)
            server.cluster.kill("broker")
        with server.launching():
            started_at = time.monotonic()
            server.cluster.start("broker")
            return run | {"restart_seconds": time.monotonic() - started_at}
