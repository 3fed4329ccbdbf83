"""The ratios that `scripts/bench --table` reports, with their targets. They also decide which servers run each workload."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from driver.options import unique
from driver.report import number
from driver.rounds import Run, Runs, median
from driver.workloads import PIPELINED, capped

CPU, RATE = "cpu_seconds_per_gigabyte", "megabytes_per_second"
# The name of each figure, and whether more is better.
FIGURES = {
    CPU: ("CPU", False),
    "cpu_micros": ("CPU", False),
    RATE: ("Rate", True),
    "per_second": ("Rate", True),
    "p50_ms": ("p50", False),
    "p99_ms": ("p99", False),
    "broker_core_percent": ("Percent of a core", False),
    "restart_seconds": ("Seconds until ready", False),
    "move_seconds": ("Seconds to move a replica", False),
    "memory_megabytes": ("Memory at start", False),
    "peak_memory_megabytes": ("Peak memory", False),
}


class Ratio(NamedTuple):
    """Millrace's figure in a workload, divided by that of another server or of another workload. Without either it is the figure itself."""

    workload: str
    figure: str
    target: float
    server: str | None = None
    other_workload: str | None = None

    @property
    def reference(self) -> tuple[str, str] | None:
        """The workload and the server of the divisor."""
        return (self.other_workload or self.workload, self.server or "millrace") if self.server or self.other_workload else None

    @property
    def title(self) -> str:
        name = FIGURES[self.figure][0]
        return f"{name} against {self.server or self.other_workload}" if self.reference else name

    @property
    def is_minimum(self) -> bool:
        return FIGURES[self.figure][1]

    def value(self, runs: Runs) -> float | None:
        """The ratio of the medians, or None if a side was not measured."""
        own = median(runs_of(runs, self.workload, "millrace"), self.figure)
        divisor = median(runs_of(runs, *self.reference), self.figure) if self.reference else 1
        return own / divisor if own is not None and divisor else None

    def by_round(self, runs: Runs) -> list[float]:
        own = runs_of(runs, self.workload, "millrace")
        others = runs_of(runs, *self.reference) if self.reference else [{self.figure: 1}] * len(own)
        pairs = ((run.get(self.figure), other.get(self.figure)) for run, other in zip(own, others, strict=False))
        return [figure / divisor for figure, divisor in pairs if figure is not None and divisor]

    def is_met(self, value: float) -> bool:
        return value >= self.target if self.is_minimum else value <= self.target

    def cells(self, runs: Runs) -> list[str]:
        """Its title, value, range over the rounds, target and status."""
        value, rounds = self.value(runs), self.by_round(runs)
        return [
            self.title,
            number(value),
            f"{number(min(rounds))} to {number(max(rounds))}" if len(rounds) > 1 else "",
            f"{'at least' if self.is_minimum else 'at most'} {self.target}",
            "not measured" if value is None else "met" if self.is_met(value) else "missed",
        ]


DEFAULT_RATIOS = [
    Ratio("quiet-5000", CPU, 2, other_workload="quiet-1"),
    Ratio("idle-5000", "broker_core_percent", 2),
    Ratio("keyed-1000-consumed", "p50_ms", 1, "baseline"),
    Ratio("keyed-1000-peak", RATE, 2.5, "kafka"),
    Ratio("keyed-100-peak", RATE, 1.15, "kafka"),
    Ratio("librdkafka-100-peak", RATE, 1.15, "kafka"),
    Ratio("lz4-100", CPU, 0.5, "kafka"),
    Ratio("perf-test-1", RATE, 0.9, "kafka"),
    Ratio("perf-test-8", RATE, 1.1, "kafka"),
    Ratio("backlog-8", RATE, 1, "kafka"),
    Ratio("backlog-8-cold", CPU, 1, "kafka"),
    Ratio("keyed-100-replicated-consumed", "p50_ms", 1, "baseline"),
    Ratio("keyed-10000", "p99_ms", 3, other_workload="keyed-1000"),
    *(Ratio(f"transactions-{client}-{count}", "per_second", 2, "kafka-flushed") for client in ("java", "librdkafka") for count in (1, 32)),
    Ratio("transactions-java-32", "per_second", 1.5, "kafka"),
    Ratio("transactions-librdkafka-32", "per_second", 1.5, "kafka"),
]
EXTENDED_RATIOS = [
    Ratio("keyed-1000-limited", "p99_ms", 1.05, "baseline"),
    Ratio("keyed-1000-limited-peak", RATE, 0.95, "baseline"),
    Ratio("restart-1000", "restart_seconds", 5),
    Ratio("restart-10000", "restart_seconds", 5),
    Ratio("latency-1", "p50_ms", 1, "baseline"),
    Ratio("latency-100", "p50_ms", 1, "baseline"),
    Ratio("perf-test-8-1ms", RATE, 2, "baseline"),
    *(Ratio(capped(workload).name, RATE, 2, "kafka") for workload in PIPELINED),
]
RATIOS = DEFAULT_RATIOS + EXTENDED_RATIOS


def runs_of(runs: Runs, workload: str, server: str) -> list[Run]:
    return runs.get(workload, {}).get(server, [])


def needed_servers(workloads: Sequence[str]) -> dict[str, list[str]]:
    """The servers that the ratios of these workloads need, by workload. That includes the workloads that they are compared with."""
    needed = {name: ["millrace"] for name in workloads}
    for ratio in RATIOS:
        if ratio.workload in workloads and ratio.reference:
            workload, server = ratio.reference
            needed[workload] = unique([*needed.get(workload, ["millrace"]), server])
    return needed


def reported(runs: Runs) -> Iterator[Ratio]:
    """The ratios of the workloads that ran."""
    return (ratio for ratio in RATIOS if ratio.workload in runs)
