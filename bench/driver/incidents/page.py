"""The Markdown table of incidents, and merging results into a page that holds it."""

import json
import re
from collections.abc import Callable, Iterable
from pathlib import Path

from driver import report
from driver.incidents.clusters import SYSTEMS
from driver.incidents.faults import INCIDENTS
from driver.rounds import Run, Runs

TABLE = re.compile(r"^\| Incident \| Seconds without writes.*(\n\|.*)*", re.MULTILINE)
ACKS = {"acks_all": "all", "acks_1": "1"}


def outage(run: Run, levels: Iterable[str] = ACKS) -> str:
    return " / ".join(f"{'' if run[it]['recovered'] else '>'}{run[it]['seconds_without_writes']:.1f}" for it in levels)


def losses(run: Run, levels: Iterable[str] = ACKS) -> str:
    return " / ".join(report.number(run[it]["lost"]) for it in levels)


def latency(run: Run) -> str:
    figures = run["acks_all"]
    during = report.number(figures["p99_during_ms"]) if figures["recovered"] else "no writes"
    return f"{report.number(figures['p99_before_ms'])} → {during}"


SUMMARY_COLUMNS = {"Seconds without writes": outage, "Records lost": losses}
COLUMNS: dict[str, Callable[[Run], str]] = {**SUMMARY_COLUMNS, "p99 ms": latency}


def cell(runs: list[Run], column: str) -> str:
    return ", ".join("failed" if run.get("error") else COLUMNS[column](run) for run in runs)


def table(runs: Runs) -> str:
    titles = [f"{column}: {system.title()}" for column in COLUMNS for system in SYSTEMS]
    names = [name for name in INCIDENTS if name in runs]
    rows = ([name, *(cell(runs[name].get(system, []), column) for column in COLUMNS for system in SYSTEMS)] for name in names)
    return report.table(["Incident", *titles], rows)


def summary(runs: Runs) -> str:
    """The table for the manual: only `acks=all`, so that a cell of one run has one figure."""
    titles = [f"{column}: {system.title()}" for column in SUMMARY_COLUMNS for system in SYSTEMS]
    names = [name for name in INCIDENTS if name in runs]
    rows = (
        [name, *(summary_cell(runs[name].get(system, []), column) for column in SUMMARY_COLUMNS for system in SYSTEMS)] for name in names
    )
    return report.table(["Incident", *titles], rows)


def summary_cell(runs: list[Run], column: str) -> str:
    return ", ".join("failed" if run.get("error") else SUMMARY_COLUMNS[column](run, ["acks_all"]) for run in runs)


def merged(older: Runs, newer: Runs) -> Runs:
    return {name: older.get(name, {}) | newer.get(name, {}) for name in older | newer}


def read(file: Path) -> Runs:
    """Raises OSError or ValueError."""
    try:
        runs = json.loads(file.read_text())
        if runs.keys() - INCIDENTS.keys():
            raise ValueError("unknown incidents")
        table(runs)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"{file} does not hold results of --incidents") from error
    return runs


def results_of(page: Path) -> Runs:
    """A page keeps its results in the JSON file of the same name. Raises OSError or ValueError."""
    if not TABLE.search(page.read_text()):
        raise ValueError(f"{page} has no table of incidents")
    return read(page.with_suffix(".json"))


def update(page: Path, newer: Runs) -> None:
    runs = merged(results_of(page), newer)
    page.with_suffix(".json").write_text(json.dumps(runs, indent=1) + "\n")
    page.write_text(TABLE.sub(lambda _: summary(runs), page.read_text()))
