"""`scripts/bench --incidents`."""

import argparse
import contextlib
import os
import subprocess
import time
from pathlib import Path

import faulty_disk
import hosts
from confluent_kafka import KafkaException
from launcher import wait_until

from driver import host, report
from driver.incidents import accounting, clusters, page
from driver.incidents.faults import INCIDENTS, Incident
from driver.incidents.load import Load
from driver.options import Parser, unique
from driver.rounds import Run, interleaved
from driver.servers import Kafka
from driver.suites.base import Suite
from driver.warm_up import Loads

# The second p99 leaves out this much time after the start of a fault.
REACTION_SECONDS = 5
# These end one run, and not the suite.
RUN_ERRORS = (AssertionError, KafkaException, OSError, subprocess.TimeoutExpired)


class Incidents(Suite):
    """Injects faults into three brokers and three controllers, and measures outages and lost records. Needs root."""

    name = "incidents"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(list(INCIDENTS), "incident")
        parser.servers(list(clusters.SYSTEMS))
        parser.number("--rounds", 1, "runs for each server; the table lists all of them")
        self.add_timing(parser)
        parser.number("--warm-up-seconds", 10, "unmeasured load on each Kafka cluster", 0)
        add = parser.add_argument
        add("--from", dest="files", action="append", default=[], type=Path, metavar="JSON", help="only merge this file; may be repeated")
        add("--update", type=Path, metavar="PAGE", help="merge the results into this page's table, and into the JSON file beside it")
        options = self.parse_without_port(parser, arguments)
        if options.files and (options.only or options.server):
            parser.error("--from measures nothing, so it takes neither --only nor --server")
        options.results = {}
        try:
            for file in options.files:
                options.results = page.merged(options.results, page.read(file))
            if options.update:
                page.results_of(options.update)
        except (OSError, ValueError) as error:
            parser.error(str(error))
        if not options.files and (obstacle := hosts.missing() or faulty_disk.missing()):
            parser.error(obstacle)
        return options

    def add_timing(self, parser: Parser) -> None:
        parser.number("--seconds", 20, "shortest duration of an incident", REACTION_SECONDS + 1)
        parser.number("--seconds-max", 50, "an incident is extended up to this duration while a partition takes no writes")
        parser.number("--lead-in-seconds", 4, "measured load before each incident")

    def parse_without_port(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        options = parser.parse_args(arguments)
        if options.port:
            parser.error("--port does not apply, because the servers have their own network namespaces")
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        """Each incident has a new cluster, which warms up under the measured load."""
        return {}

    def run(self) -> None:
        if self.options.files:
            self.runs = self.options.results
            return
        for name in unique(self.options.only or INCIDENTS):
            for _, system in interleaved(unique(self.options.server or clusters.SYSTEMS), self.options.rounds):
                try:
                    with host.on_cores(host.CORES), clusters.running(system, self.lab.scratch) as cluster:
                        run = self.measure(cluster, INCIDENTS[name], self.options.warm_up_seconds if system == "kafka" else 0)
                except RUN_ERRORS as error:
                    run = {"error": f"{name}, {system}: {error}"}
                self.runs.setdefault(name, {}).setdefault(system, []).append(run)
                figures = "; ".join(f"{column} {page.cell([run], column)}" for column in page.COLUMNS)
                report.progress(run.get("error") or f"{name}, {system}: {figures}")

    def measure(self, cluster: clusters.IncidentCluster, incident: Incident, warm_up_seconds: int = 0) -> Run:
        partitions = len(incident.assignment)
        with contextlib.ExitStack() as stack:
            cluster.create_topics(list(page.ACKS), incident.assignment)
            cluster.wait_healthy()
            loads = [stack.enter_context(contextlib.closing(Load(cluster, topic, partitions, acks))) for topic, acks in page.ACKS.items()]
            wait_until(lambda: all(load.is_served() for load in loads), "the first writes", cluster.wait_seconds_max, 0.2)
            time.sleep(warm_up_seconds)
            # A power loss must not take the files that an older cluster would have on disk.
            hosts.do("sync", "--file-system", *(disk.path for disk in cluster.disks.values()))
            time.sleep(self.options.lead_in_seconds)
            cluster.wait_healthy(preferred_leaders=True)
            cluster.conditions.wait_for_firewall()
            cluster.conditions.degrade()

            start = time.monotonic()
            incident.inject(cluster)
            recovered = self.observe(loads, start)
            end = time.monotonic()
            run: Run = {"seconds": round(end - start, 1), "load_average": round(os.getloadavg()[0], 1)}

            cluster.repair()
            cluster.wait_healthy()
            return run | {load.topic: {"recovered": load in recovered, **self.audit(load, start, end)} for load in loads}

    def observe(self, loads: list[Load], start: float) -> list[Load]:
        """Waits for the end of the incident, and returns the loads that are served by then."""
        time.sleep(max(0, start + self.options.seconds - time.monotonic()))
        while True:
            served = [load for load in loads if load.is_served()]
            if served == loads or time.monotonic() > start + self.options.seconds_max:
                return served
            time.sleep(1)

    def audit(self, load: Load, start: float, end: float) -> Run:
        unacknowledged = load.finish()
        if unacknowledged:
            report.progress(f"{unacknowledged} records of {load.topic} were never acknowledged, and the p99 leaves them out")
        acks = load.acks()
        # The last records before the fault may have to wait for it to end.
        before = [ack for ack in acks if ack.acked_at < start]
        return {
            "seconds_without_writes": round(accounting.seconds_without_writes(acks, load.partitions, start, end), 2),
            "acknowledged": len(acks),
            "unacknowledged": unacknowledged,
            "lost": accounting.lost(acks, load.stored()),
            "p99_before_ms": accounting.p99_ms(before, start - self.options.lead_in_seconds, start),
            "p99_during_ms": accounting.p99_ms(acks, start + REACTION_SECONDS, end),
        }

    def save(self) -> None:
        super().save()
        if self.options.update:
            page.update(self.options.update, self.runs)

    def tables(self) -> str:
        return f"{page.table(self.runs)}\n\n{self.legend()}"

    def legend(self) -> str:
        pairs = f"Pairs are acks=all / acks=1. The p99 is of acks=all, before → from {REACTION_SECONDS} s after the fault began."
        return f"{pairs}\n'>' means that writes had not resumed when the fault was repaired."
