"""`scripts/bench --tiering`."""

import argparse
import contextlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from driver import report
from driver.options import Parser, unique
from driver.ratios import RATE, Ratio
from driver.rounds import Run, Runs, interleaved
from driver.servers import Kafka, Millrace
from driver.suites import restore_runs, tiered_runs, tiered_topics
from driver.suites.base import Suite
from driver.suites.tiered_topics import REMOTE_ONLY, TieredLab, fill_store
from driver.warm_up import Loads

SERVERS = ["millrace", "kafka"]
DELAY_MS, GROWTH_FACTOR = 50, 10
# Kafka warms up on this share of the data.
WARM_UP_DIVISOR = 4
# A restore at the default rate outlasts the producers if it has this much for each of their seconds.
RESTORED_MEGABYTES_PER_SECOND = 12
READ_COLUMNS = {
    "MB/s": RATE,
    "CPU s/GB": "cpu_seconds_per_gigabyte",
    "Server cores": "server_cores",
    "Client core": "client_core_load",
    "Downloaded per byte read": "downloaded_share",
    "MB read from disk": "disk_read_megabytes",
}
COLUMNS = {
    "reads": READ_COLUMNS,
    "latency": READ_COLUMNS | {"Requests": "store_requests", "Files opened": "store_opens", "Delayed at once": "delayed_in_flight"},
    "uploads": {
        "p50 ms": "p50_ms",
        "p99 ms": "p99_ms",
        "p99.9 ms": "p999_ms",
        "MB/s produced": RATE,
        "MB/s uploaded": "uploaded_megabytes_per_second",
        "MB pending": "pending_megabytes",
        "CPU s/GB": "cpu_seconds_per_gigabyte",
    },
    "backup": {
        "p50 ms": "p50_ms",
        "p99 ms": "p99_ms",
        "p99.9 ms": "p999_ms",
        "MB/s produced": RATE,
        "MB in the store": "stored_megabytes",
        "Peak memory MB": "peak_memory_megabytes",
        "CPU s/GB": "cpu_seconds_per_gigabyte",
    },
    "restore": {"MB/s": RATE, "Seconds": "seconds"},
    "restoring": {"p50 ms": "p50_ms", "p99 ms": "p99_ms", "p99.9 ms": "p999_ms", "MB/s produced": RATE},
    "undelete": {"MB": "local_megabytes", "Seconds": "seconds"},
    "growth": {
        "Remote MB": "remote_megabytes",
        "Local MB": "local_megabytes",
        "Memory MB at start": "memory_megabytes",
        "Peak memory MB": "peak_memory_megabytes",
        "Seconds to start": "restart_seconds",
        "Seconds to move": "move_seconds",
    },
}
# A case is named after its benchmark.
RATIOS = [
    Ratio("reads", RATE, 1, "kafka"),
    Ratio("latency-delayed", RATE, 0.7, other_workload="latency-direct"),
    Ratio("uploads-tiered", "p99_ms", 1.5, other_workload="uploads-untiered"),
    Ratio("backup-on", "p99_ms", 1.5, other_workload="backup-off"),
    Ratio("restore-load", RATE, 0.8, other_workload="restore-read"),
    Ratio("restoring-on", "p99_ms", 1.5, other_workload="restoring-off"),
    *(
        Ratio("growth-large", figure, 1.2, other_workload="growth-small")
        for figure in ("memory_megabytes", "peak_memory_megabytes", "restart_seconds", "move_seconds")
    ),
]


def benchmark_of(case: str) -> str:
    return case.partition("-")[0]


def directory(text: str) -> Path:
    if not Path(text).is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a directory")
    return Path(text)


class Tiering(Suite):
    """Measures tiered storage with a directory as the store: remote reads against Apache Kafka, reads from a slow store, producers'
    latency during uploads, backups and restores, undeletion, and what ten times the remote data costs a broker."""

    name = "tiering"
    lab_class = TieredLab
    lab: TieredLab

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(list(COLUMNS), "benchmark")
        parser.servers(SERVERS)
        parser.rounds(5, warm_up_seconds=60)
        parser.number("--megabytes", 2000, "remote records of reads and latency; far more than the block cache", WARM_UP_DIVISOR)
        parser.number("--partitions", 8, "partitions of reads, latency, uploads and backup")
        parser.number("--deleted-partitions", 1000, "partitions of undelete")
        parser.number("--seconds", 10, "duration of each run of uploads")
        parser.number("--megabytes-per-second", 30, "the producers' fixed rate in uploads and backup")
        parser.number("--backup-seconds", 20, "the backup's interval; each run of backup lasts two")
        parser.number("--remote-megabytes", 400, f"the smaller remote part in growth; the other is {GROWTH_FACTOR} times as large")
        parser.number("--local-megabytes", 200, "the local part in growth")
        parser.add_argument("--store", type=directory, metavar="DIR", help="where the stores are made (default: TMPDIR, like the logs)")
        options = parser.parse_args(arguments)
        options.only, options.server = unique(options.only or COLUMNS), unique(options.server or SERVERS)
        if "millrace" not in options.server and options.only != ["reads"]:
            parser.error("only reads measures Kafka: add --only reads")
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        kafka.use_topic(self.options.partitions, 1, REMOTE_ONLY)
        fill_store(kafka, self.options.megabytes // WARM_UP_DIVISOR)
        return {"reads": lambda: float(tiered_runs.read(kafka)["cpu_seconds_per_gigabyte"])}

    def run(self) -> None:
        benchmarks = {"reads": self.reads, "latency": self.latency, "uploads": self.uploads, "backup": self.backup, "growth": self.growth}
        benchmarks |= {"restore": self.restore, "restoring": self.restoring, "undelete": self.undelete}
        for name in self.options.only:
            self.lab.delays_store = name == "latency"
            self.lab.limits_memory = name == "backup"
            benchmarks[name]()
            self.lab.stop_all_but([])

    def alternate(self, cases: Sequence[str], measure: Callable[[str], Run]) -> None:
        for number, case in interleaved(cases, self.options.rounds):
            self.record(case, "millrace", number, measure(case), COLUMNS[benchmark_of(case)])

    def fill(self, name: str) -> None:
        """The unmeasured read loads the store's indexes, on both servers."""
        server = self.lab.server(name)
        report.progress(f"filling the store of {name} with {self.options.megabytes} MB")
        server.use_topic(self.options.partitions, 1, REMOTE_ONLY)
        fill_store(server, self.options.megabytes)
        tiered_runs.read(server)

    def reads(self) -> None:
        def measure(name: str) -> Run:
            self.lab.cache_store(self.lab.server(name))
            return tiered_runs.read(self.lab.server(name))

        for name in self.options.server:
            self.fill(name)
        self.compare("reads", self.options.server, COLUMNS["reads"], measure)

    def latency(self) -> None:
        def measure(case: str) -> Run:
            server = self.lab.server("millrace")
            self.lab.cache_store(server)
            return tiered_runs.read_delayed(server, self.lab.delay, DELAY_MS if case == "latency-delayed" else 0)

        self.fill("millrace")
        self.alternate(["latency-direct", "latency-delayed"], measure)

    def uploads(self) -> None:
        def measure(case: str) -> Run:
            with self.lab.single_run("millrace"):
                server, options = self.lab.server("millrace"), self.options
                assert isinstance(server, Millrace)
                is_tiered = case == "uploads-tiered"
                return tiered_runs.produce_steadily(server, is_tiered, options.partitions, options.megabytes_per_second, options.seconds)

        self.alternate(["uploads-untiered", "uploads-tiered"], measure)

    def backup(self) -> None:
        def measure(case: str) -> Run:
            with self.lab.single_run("millrace"):
                server = self.lab.server("millrace")
                assert isinstance(server, Millrace)
                return tiered_runs.produce_with_backup(server, self.lab.stores[server.port], case == "backup-on", self.options)

        self.alternate(["backup-off", "backup-on"], measure)

    def millrace(self) -> Millrace:
        server = self.lab.server("millrace")
        assert isinstance(server, Millrace)
        return server

    def restore(self) -> None:
        def measure(case: str) -> Run:
            self.lab.cache_store(server)
            return tiered_runs.read(server) if case == "restore-read" else restore_runs.measure_restore(server, at_ms)

        self.fill("millrace")
        server = self.millrace()
        at_ms = restore_runs.start_backup(server, f"balancer.bytes.per.second={restore_runs.UNLIMITED_BYTES_PER_SECOND}")
        self.alternate(["restore-read", "restore-load"], measure)

    def restoring(self) -> None:
        def measure(case: str) -> Run:
            return restore_runs.produce_beside_restore(server, source, at_ms if case == "restoring-on" else None, self.options)

        server = self.millrace()
        server.use_topic(self.options.partitions, 1, {})
        source = server.topic_name
        tiered_topics.produce(server, RESTORED_MEGABYTES_PER_SECOND * (self.options.seconds + tiered_runs.LEAD_IN_SECONDS))
        at_ms = restore_runs.start_backup(server)
        # Otherwise the source would be deleted.
        server.topic = None
        server.use_topic(self.options.partitions, 1, {})
        self.alternate(["restoring-off", "restoring-on"], measure)

    def undelete(self) -> None:
        server = self.millrace()
        server.use_topic(self.options.deleted_partitions, 1, {})
        for case, megabytes in (("undelete-small", 1), ("undelete-large", self.options.megabytes)):
            tiered_topics.produce(server, megabytes)
            self.alternate([case], lambda _: restore_runs.measure_undeletion(server))

    def growth(self) -> None:
        clusters = {}
        with contextlib.ExitStack() as stack:
            for case, process, factor in (("growth-small", "millrace", 1), ("growth-large", "millrace-second", GROWTH_FACTOR)):
                server, megabytes = self.lab.start(stack, process, brokers=2), factor * self.options.remote_megabytes
                assert isinstance(server, Millrace)
                report.progress(f"filling the store of {case} with {megabytes} MB")
                tiered_runs.prepare_growth(server, megabytes, self.options.local_megabytes)
                clusters[case] = server
            self.alternate(list(clusters), lambda case: tiered_runs.measure_growth(clusters[case]))

    def tables(self) -> str:
        """Runs with an error do not count."""
        runs: Runs = {
            case: {server: [run for run in its_runs if not run.get("error")] for server, its_runs in by_server.items()}
            for case, by_server in self.runs.items()
        }
        verdicts = ([ratio.workload, *ratio.cells(runs)] for ratio in RATIOS if ratio.workload in runs)
        return "\n\n".join([report.table(["Case", "Millrace", "Result", "Rounds", "Target", "Status"], verdicts), *measurements(runs)])


def measurements(runs: Runs) -> Iterator[str]:
    for benchmark, columns in COLUMNS.items():
        cases = [case for case in runs if benchmark_of(case) == benchmark]
        if rows := [[case, server, *report.medians(its_runs, columns)] for case in cases for server, its_runs in runs[case].items()]:
            yield report.table(["Case", "Server", *columns], rows)
