"""The Markdown page and the chart of `scripts/bench --table`. Both are made from table.json alone."""

from collections.abc import Iterator
from typing import Any

from driver import baseline, chart, ratios, report
from driver.rounds import Run, median

# The content of table.json.
Results = dict[str, Any]

SATURATED_LOAD = 0.9
# Of the fixed rate.
KEPT_UP_SHARE = 0.95
COLUMNS = {
    "MB/s": "megabytes_per_second",
    "CPU s/GB": "cpu_seconds_per_gigabyte",
    "Commits/s": "per_second",
    "CPU µs/commit": "cpu_micros",
    "p50 ms": "p50_ms",
    "p99 ms": "p99_ms",
    "Server cores": "server_cores",
    "Client core": "client_core_load",
    "Device MB/s": "device_megabytes_per_second",
    "Device writes/s": "device_writes_per_second",
}


def is_server_limited(runs: list[Run], workload: dict[str, Any]) -> bool:
    cores = (workload.get("core_percent") or 100) / 100
    return (median(runs, "server_cores") or 0) >= SATURATED_LOAD * cores


def comparison_cell(runs: list[Run], workload: dict[str, Any]) -> str:
    """The rate, or the latencies at a fixed rate, and the CPU cost. A star marks a peak rate that the server's CPU does not limit."""
    is_commits = median(runs, "per_second") is not None
    cost = report.number(median(runs, "cpu_micros" if is_commits else ratios.CPU))
    if not cost:
        return ""
    if workload["rate"]:
        return f"{report.number(median(runs, 'p50_ms'))}, {report.number(median(runs, 'p99_ms'))}; {cost}"
    star = "" if is_server_limited(runs, workload) else "\\*"
    return f"{report.number(median(runs, 'per_second' if is_commits else ratios.RATE))}{star}; {cost}"


def comparison_rows(results: Results) -> Iterator[list[str]]:
    for name, by_server in results["runs"].items():
        if {"millrace", "kafka"} <= by_server.keys():
            workload = results["workloads"][name]
            yield [workload["title"], *(comparison_cell(by_server.get(server, []), workload) for server in chart.SERIES)]


def notes(runs: list[Run], rate: int | None) -> str:
    found = {run["error"].splitlines()[0] for run in runs if run.get("error")}
    if (median(runs, "client_core_load") or 0) >= SATURATED_LOAD:
        found.add("client core saturated")
    if rate and any(run.get("unfinished") or run["count"] < KEPT_UP_SHARE * rate * run["seconds"] for run in runs if "count" in run):
        found.add("fell behind the rate")
    if (seconds := median(runs, "restart_seconds")) is not None:
        journal = report.number((median(runs, "journal_used_bytes") or 0) / 2**20)
        found.add(f"ready after {report.number(seconds)} s with {journal} MiB in the journal")
    return "; ".join(sorted(found))


def ratio_rows(results: Results) -> Iterator[list[str]]:
    runs = results["runs"]
    for ratio in ratios.reported(runs):
        yield [results["workloads"][ratio.workload]["title"], *ratio.cells(runs)]


def baseline_rows(results: Results) -> Iterator[list[str]]:
    for name, by_server in results["runs"].items():
        if {"millrace", "baseline"} <= by_server.keys():
            workload = results["workloads"][name]
            rows = baseline.rows(results["runs"], name, is_fixed_rate=bool(workload["rate"]), is_idle=workload["kind"] == "idle")
            for cells in list(rows) or [["", "", "", "0", "not measured"]]:
                yield [workload["title"], *cells]


def method(results: Results) -> str:
    host, settings = results["host"], results["settings"]
    sentences = [
        f"{host['processor']}, {host['cores']} cores, {host['memory_gibibytes']} GiB, Linux {host['kernel']}.",
        f"Medians of {settings['rounds']} interleaved rounds of {settings['seconds']} s.",
    ]
    for warm_up in results["warm_ups"]:
        outcome = "converged" if warm_up["converged"] else f"had not converged for {', '.join(warm_up['not_converged'])}"
        sentences.append(f"After {warm_up['seconds']:.0f} s of warm-up, the CPU cost of Kafka {settings['kafka_version']} {outcome}.")
    if not results["complete"]:
        sentences.append("The benchmark did not finish, so these results are partial.")
    return "\n".join(sentences)


def markdown(results: Results) -> str:
    measurements = (
        [name, server, *report.medians(runs, COLUMNS), notes(runs, results["workloads"][name]["rate"])]
        for name, by_server in results["runs"].items()
        for server, runs in by_server.items()
    )
    changes = list(baseline_rows(results))
    comparisons = list(comparison_rows(results))
    return "\n\n".join(
        [
            report.table(["Workload", "Millrace", "Result", "Rounds", "Target", "Status"], ratio_rows(results)),
            *([report.table(baseline.TITLES, changes)] if changes else []),
            *([report.table(["Workload", *chart.SERIES.values()], comparisons)] if comparisons else []),
            report.table(["Workload", "Server", *COLUMNS, "Notes"], measurements),
            method(results),
        ]
    )


def svg(results: Results) -> str:
    """Workloads at a fixed rate are left out, because their throughput is given. So are variants of the server or its host."""
    left_out = ("rate", "core_percent", "device_ms", "shards")
    titles = {name: it["title"] for name, it in results["workloads"].items() if not any(map(it.get, left_out))}
    return chart.draw(results["runs"], titles)
