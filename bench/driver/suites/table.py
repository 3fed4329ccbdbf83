"""`scripts/bench --table`."""

import argparse
import json
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

import faulty_disk
import real

from driver import cgroups, chart, disk, host, ratios, report, workloads
from driver.lab import SERVERS, is_kafka, is_millrace, supports
from driver.options import Parser, unique
from driver.rounds import Run
from driver.servers import Kafka
from driver.suites import table_page
from driver.suites.base import Suite
from driver.suites.table_page import Results
from driver.suites.table_runs import Runner
from driver.warm_up import Loads
from driver.workloads import WORKLOADS, Workload

# Kafka runs these too, although no ratio needs it.
KAFKA_ALSO = ["bulk-8"]
KAFKA_ALSO_EXTENDED = ["keyed-1000", "keyed-1000-consumed", "transactions-java-1", "transactions-librdkafka-1", "latency-1", "latency-100"]
WARM_UP_PARTITIONS, WARM_UP_RUN_SECONDS = 100, 3
PROGRESS_COLUMNS = table_page.COLUMNS | {"Broker % of a core": "broker_core_percent", "Restart s": "restart_seconds"}

# The servers of each workload, in the order in which the workloads run.
Plan = dict[Workload, list[str]]


def page_servers(workload: Workload, needed: list[str]) -> list[str]:
    """Durability makes no difference to reading."""
    names = ["millrace", "kafka"] if workload.kind == "backlog" else list(chart.SERIES)
    return names + ["baseline"] * ("baseline" in needed)


def obstacle_to(plan: Plan) -> str | None:
    obstacles = [
        disk.obstacle(any(workload.limited for workload in plan)),
        cgroups.cpu_obstacle() if any(workload.core_percent for workload in plan) else None,
        faulty_disk.missing() if any(workload.device_ms for workload in plan) else None,
    ]
    return next(filter(None, obstacles), None)


def plan_of(options: argparse.Namespace) -> Plan:
    chosen = {workload.name: workload for workload in options.only or []}
    defaults = [ratio.workload for ratio in (ratios.RATIOS if options.extended else ratios.DEFAULT_RATIOS)]
    kafka_also = KAFKA_ALSO + (KAFKA_ALSO_EXTENDED if options.extended else [])
    needed = ratios.needed_servers(list(chosen) or (workloads.PAGE if options.page else unique(defaults + kafka_also)))
    plan: Plan = {}
    for workload in (workload for name, workload in (WORKLOADS | chosen).items() if name in needed):
        names = options.server or needed[workload.name] + ["kafka"] * (workload.name in kafka_also)
        if options.page:
            names = page_servers(workload, needed[workload.name])
        elif options.baseline and (options.server or workload.name in chosen):
            names = [*names, "baseline"]
        if names := [name for name in unique(names) if supports(name, workload) and (name != "baseline" or options.baseline)]:
            plan[workload] = names
    return dict(sorted(plan.items(), key=lambda item: item[0].brokers))


def warm_up_workloads(measured: Sequence[Workload]) -> list[Workload]:
    """Loads with the code paths of the measured ones. They have few partitions and many requests, which the JVM compiles soonest."""
    peak = workloads.keyed(WARM_UP_PARTITIONS, peak=True)
    small_requests = replace(workloads.consumed(workloads.keyed(WARM_UP_PARTITIONS)), linger_ms=0)
    loads = []
    for workload in map(workloads.uncapped, measured):
        if workload.kind == "transactions":
            loads.append(workloads.transactions(workload.client, 32))
        elif workload.kind == "generated":
            loads.append(replace(workload, arguments=workload.background or workload.arguments, background=""))
        else:
            loads += [workload] if workload.client != "franz-go" or workload.codec != "none" else [small_requests, peak]
    return unique(loads)


def results_file(text: str) -> Results:
    try:
        results: Results = json.loads(Path(text).read_text())
        table_page.markdown(results)
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise argparse.ArgumentTypeError(f"cannot read {text} as a table.json: {error!r}") from None
    return results


class Table(Suite):
    """Compares Millrace with Apache Kafka and with another build, using stock clients in interleaved runs.

    Each workload runs on the servers that its ratios need, unless --server names others. Those share one core, and the client has
    another. The results are table.json, table.md and table.svg."""

    name = "table"
    server_cores = host.CORES[:1]

    def __init__(self, arguments: list[str]) -> None:
        super().__init__(arguments)
        self.runner = Runner(self.options, self.lab)
        self.is_complete = False

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        add = parser.add_argument
        meaning = f"one of {', '.join(WORKLOADS)}, or {workloads.GRAMMAR}; may be repeated"
        add("--only", action="append", type=workloads.parse, metavar="ROW", help=meaning)
        add("--extended", action="store_true", help="add the limited disk, restarts, and Kafka at fixed rates and with one producer")
        add("--page", action="store_true", help="the rows of the performance page, each with both equal comparisons; needs root")
        parser.servers([name for name in SERVERS if name != "baseline"])
        parser.baseline()
        parser.rounds(3, warm_up_seconds=180)
        parser.number("--seconds", 4, "duration of a run")
        parser.number("--lead-in-seconds", 1, "unmeasured load before each run")
        parser.number("--settle-seconds", 30, "time for write-back to start under a low load")
        add("--from", dest="results", type=results_file, metavar="JSON", help="measure nothing; make the table and chart from this file")
        options = parser.parse_args(arguments)
        if options.page and (options.server or options.extended):
            parser.error("--page chooses the rows and servers, so it cannot be combined with --server or --extended")
        options.plan = {} if options.results else plan_of(options)
        if not options.results:
            if not options.plan:
                parser.error("none of these servers can run these workloads")
            if obstacle := obstacle_to(options.plan):
                parser.error(obstacle)
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        def load(workload: Workload, configs: dict[str, str]) -> float:
            kafka.use_topic(workload.partitions, kafka.brokers, configs)
            run = self.runner.load(kafka, workload, min(WARM_UP_RUN_SECONDS, self.options.seconds))
            return float(run.get("cpu_micros") or run["cpu_seconds_per_gigabyte"])

        plan: Plan = {it: names for it, names in self.options.plan.items() if it.device_ms == self.lab.device_ms}
        loads = {}
        for name in filter(is_kafka, SERVERS):
            for workload in warm_up_workloads([it for it, names in plan.items() if name in names and it.brokers == kafka.brokers]):
                loads[workload.name + name.removeprefix("kafka")] = partial(load, workload, SERVERS[name].configs)
        return loads

    def run(self) -> None:
        plan: list[tuple[Workload, list[str]]] = list(self.options.plan.items())
        for index, (workload, names) in enumerate(plan):
            report.progress(f"workload {index + 1} of {len(plan)}: {workload.title}")
            # An idle JVM uses CPU too.
            self.lab.stop_all_but(name for later, names in plan[index:] if later.brokers == workload.brokers for name in names)
            self.lab.provide_for(workload)
            for server in self.lab.servers():
                if not (workload.settles and server.topic and server.topic.partitions == workload.partitions):
                    server.drop_topic()
            self.compare(workload.name, names, PROGRESS_COLUMNS, partial(self.measure, workload, names), workload.brokers)
            self.save()
        self.is_complete = True

    def measure(self, workload: Workload, names: list[str], name: str) -> Run:
        """A failed run is recorded, and its server starts anew for the next one."""
        try:
            server = self.lab.with_topic(name, workload)
            run = self.runner.measure(server, workload)
            # Millrace writes back later, which must not happen during another server's run.
            disturbs_others = is_millrace(name) and len(names) > 1 and not workload.settles
            if disturbs_others or workload.kind == "backlog":
                server.drop_topic()
            return run
        except Exception as error:
            self.lab.stop(name, error)
            return {"error": str(error) or repr(error)}

    def results(self) -> Results:
        settings = {key: getattr(self.options, key) for key in ("rounds", "seconds", "lead_in_seconds", "settle_seconds")}
        return self.options.results or {
            "complete": self.is_complete,
            "host": host.description(),
            "settings": settings | {"kafka_version": real.VERSION},
            "warm_ups": self.lab.warm_ups,
            "workloads": {workload.name: asdict(workload) for workload in self.options.plan},
            "runs": self.runs,
        }

    def save(self) -> None:
        results = self.results()
        if not self.options.results:
            (self.options.out / "table.json").write_text(json.dumps(results, indent=1))
        (self.options.out / "table.md").write_text(table_page.markdown(results) + "\n")
        (self.options.out / "table.svg").write_text(table_page.svg(results))

    def tables(self) -> str:
        return table_page.markdown(self.results())
