"""`scripts/bench --profiles`."""

import argparse
import contextlib
import os
import re
import time
from signal import SIGCONT, SIGKILL, SIGSTOP

import faulty_disk
import hosts
from chaos_nodes import NUMBERS
from launcher import wait_until

from driver import host, report
from driver.incidents import accounting, clusters, page, probe
from driver.incidents.clusters import IncidentCluster
from driver.incidents.faults import EVEN_LEADERS, INCIDENTS
from driver.incidents.load import Load
from driver.incidents.profiles import PROFILES, Profile
from driver.options import Parser, unique
from driver.rounds import Run
from driver.suites.incidents import RUN_ERRORS, Incidents

CHECK = "check"
STATUS_INTERVAL_SECONDS = 5
# The incidents' client would add up to half of the target for resuming writes.
QUICK_CLIENT = ["topic.metadata.refresh.interval.ms=200", "retry.backoff.max.ms=200", "reconnect.backoff.max.ms=200"]
# Each returns the nodes to kill, given the number of the active controller.
KILLS = {
    "broker": lambda active: [f"broker-{active % len(NUMBERS) + 1}"],
    "controller": lambda active: [f"controller-{active}"],
    "site": lambda active: [f"controller-{active}", f"broker-{active}"],
}
COLUMNS = {
    "Produce ms": "produce_ms",
    "Commit ms": "commit_ms",
    "Transaction ms": "transaction_ms",
    "Elections": "elections",
    "Fenced": "fenced",
    **{f"Kill {kill}: s": f"{kill}_resume_seconds" for kill in KILLS},
    "Target s": "resume_seconds_max",
    "Lost": "lost",
}


class Profiles(Incidents):
    """Runs a produce, consume and transaction check, or incidents, under the conditions of real hosts. Needs root."""

    name = "profiles"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(list(PROFILES), "profile")
        add = parser.add_argument
        add("--incident", action="append", choices=[*INCIDENTS, "all"], help="run this incident instead of the check; may be repeated")
        add("--kill", action="append", choices=KILLS, help="in the check, kill only this; may be repeated")
        parser.number("--quiet-seconds", 10, "in the check, how long the healthy cluster is watched for elections and fenced brokers", 0)
        parser.number("--samples", 9, "in the check, requests for each median latency")
        parser.number("--wait-seconds", 90, "longest wait for a healthy cluster or a response")
        parser.number("--rounds", 1, "runs for each profile; the table lists all of them")
        self.add_timing(parser)
        options = self.parse_without_port(parser, arguments)
        options.update = None
        if obstacle := hosts.missing() or faulty_disk.missing():
            parser.error(obstacle)
        return options

    def run(self) -> None:
        chosen = self.options.incident or [CHECK]
        for profile in unique(self.options.only or PROFILES):
            for name in INCIDENTS if "all" in chosen else unique(chosen):
                for _ in range(self.options.rounds):
                    self.run_once(profile, name)

    def run_once(self, profile: str, name: str) -> None:
        run: Run = {"error": "interrupted"}
        runs = self.runs.setdefault(profile, {}).setdefault(name, [])
        runs.append(run)
        logs = self.options.out / "profiles" / f"{profile}-{name}-{len(runs)}"
        try:
            running = clusters.running("millrace", self.lab.scratch, PROFILES[profile], self.options.wait_seconds, logs)
            with host.on_cores(host.CORES), running as cluster:
                if name == CHECK:
                    self.check(cluster, PROFILES[profile], run)
                else:
                    run |= self.measure(cluster, INCIDENTS[name])
            del run["error"]
        except RUN_ERRORS as error:
            run["error"] = str(error)
        figures = report.summary(run, COLUMNS) if name == CHECK else run.get("error") or page.outage(run) + " s without writes"
        report.progress(f"{profile}, {name}: {figures}")

    def check(self, cluster: IncidentCluster, profile: Profile, run: Run) -> None:
        """Adds each figure to `run` as soon as it is known, so that a failure leaves the earlier ones."""
        cluster.create_topics(["load", probe.TOPIC], EVEN_LEADERS)
        cluster.wait_healthy()
        requests = probe.Probe(cluster.bootstrap, self.options.wait_seconds)
        before = disruptions(cluster)
        cluster.conditions.degrade()
        run |= requests.measure(self.options.samples)
        with contextlib.closing(Load(cluster, "load", len(EVEN_LEADERS), "all", QUICK_CLIENT)) as load:
            wait_until(load.is_served, "the first writes", self.options.wait_seconds, 0.2)
            run["false_alarms"] = self.watch(cluster)
            if profile.idle_seconds:
                load.client.process.send_signal(SIGSTOP)
                cluster.conditions.wait_for_firewall()
                load.client.process.send_signal(SIGCONT)
            run |= {name: count - before[name] for name, count in disruptions(cluster).items()}
            run |= {"resume_seconds_max": profile.resume_seconds_max, "load_average": round(os.getloadavg()[0], 1)}
            for kill in unique(self.options.kill or KILLS):
                run[f"{kill}_resume_seconds"] = self.kill(cluster, load, kill)
                cluster.repair()
                cluster.wait_healthy()
            run["unacknowledged"] = load.finish()
            run["acknowledged"] = len(load.acks())
            run["lost"] = accounting.lost(load.acks(), load.stored())
        requests.verify()

    def watch(self, cluster: IncidentCluster) -> list[str]:
        """Waits for the quiet time. Returns what `status` at one site and the brokers' probes have wrongly reported meanwhile."""
        alarms = []
        end = time.monotonic() + self.options.quiet_seconds
        while time.monotonic() < end:
            addresses = ",".join(cluster.listen_address("controller", number) for number in NUMBERS)
            status = cluster.execute("controller", "status", f"--controllers={addresses}", prefix=cluster.network.on("broker-1"))
            if status.returncode:
                alarms.append(status.stdout + status.stderr)
            alarms += [f"broker {it} is not in sync" for it in NUMBERS if cluster.http("broker", it, "/readyz/in-sync") is None]
            time.sleep(max(0, min(STATUS_INTERVAL_SECONDS, end - time.monotonic())))
        return alarms

    def kill(self, cluster: IncidentCluster, load: Load, kill: str) -> float:
        """Returns the seconds until every partition has acknowledged a record that was sent after the kill."""
        cluster.wait_healthy(preferred_leaders=True)
        self.seconds_until_writes(load, "before a kill")
        cluster.conditions.degrade()
        cluster.end(SIGKILL, *KILLS[kill](cluster.raft_leader()))
        return self.seconds_until_writes(load, f"after killing a {kill}")

    def seconds_until_writes(self, load: Load, when: str) -> float:
        start = time.monotonic()

        def resumed_at() -> float | None:
            return accounting.resumed_at(load.acks(), load.partitions, start)

        return round(wait_until(resumed_at, f"writes {when}", self.options.seconds_max, 0.5) - start, 1)

    def failures(self) -> list[str]:
        return [
            f"{profile}, {name}: {'; '.join(faults)}"
            for profile, by_name in self.runs.items()
            for name, runs in by_name.items()
            for faults in map(faults_of, runs)
            if faults
        ]

    def tables(self) -> str:
        def result(run: Run) -> str:
            return "; ".join(faults_of(run)) or "ok"

        rows = [(profile, name, run) for profile, by_name in self.runs.items() for name, runs in by_name.items() for run in runs]
        if not self.options.incident:
            cells = ([profile, *report.medians([run], COLUMNS), result(run)] for profile, _, run in rows)
            return report.table(["Profile", *COLUMNS, "Result"], cells)
        cells = ([profile, name, *(page.cell([run], column) for column in page.COLUMNS), result(run)] for profile, name, run in rows)
        return f"{report.table(['Profile', 'Incident', *page.COLUMNS, 'Result'], cells)}\n\n{self.legend()}"


def disruptions(cluster: IncidentCluster) -> dict[str, int]:
    """The sum of the Raft groups' highest terms, and how often a controller has fenced a broker."""
    terms: dict[str, int] = {}
    fenced = 0
    for number in NUMBERS:
        metrics = cluster.http("controller", number, "/metrics", cluster.wait_seconds_max)
        assert metrics, f"controller {number} serves no metrics"
        for group, term in re.findall(r"(?m)^millrace_raft_term(\{.*\}) (\d+)", metrics):
            terms[group] = max(terms.get(group, 0), int(term))
        fenced += sum(map(int, re.findall(r"(?m)^millrace_controller_fences_total\{.*\} (\d+)", metrics)))
    assert terms, "the controllers export no Raft term"
    return {"elections": sum(terms.values()), "fenced": fenced}


def faults_of(run: Run) -> list[str]:
    """Why a run of the check or of an incident did not pass."""
    figures = run.get("acks_all", run)
    late = [kill for kill in KILLS if run.get(f"{kill}_resume_seconds", 0) > run.get("resume_seconds_max", 0)]
    faults = [
        run.get("error"),
        figures.get("lost") and "acknowledged records were lost",
        run.get("unacknowledged") and "records were refused",
        run.get("elections") and "a healthy cluster had an election",
        run.get("fenced") and "a healthy cluster fenced a broker",
        run.get("false_alarms") and "a healthy cluster was reported as unhealthy",
        late and f"writes resumed late after killing a {' or '.join(late)}",
        figures.get("recovered") is False and "writes did not resume",
    ]
    return [fault for fault in faults if fault]
