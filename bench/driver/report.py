"""Markdown tables and progress lines."""

import sys
import time
from collections.abc import Iterable, Sequence

from driver.rounds import Run, median

# The key of each column's figure in a run, by the column's title.
Columns = dict[str, str]

STARTED_AT = time.monotonic()


def progress(text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - STARTED_AT), 60)
    print(f"[{minutes:02}:{seconds:02}] {text}", file=sys.stderr, flush=True)


def number(value: float | None) -> str:
    """About three significant digits."""
    if value is None:
        return ""
    decimals = 0 if value >= 100 or isinstance(value, int) else 1 if value >= 10 else 2
    return f"{value:,.{decimals}f}"


def medians(runs: Sequence[Run], columns: Columns) -> list[str]:
    return [number(median(runs, key)) for key in columns.values()]


def summary(run: Run, columns: Columns) -> str:
    figures = [f"{title} {number(run[key])}" for title, key in columns.items() if run.get(key) is not None]
    return "; ".join([*figures, *filter(None, [run.get("error")])])


def table(titles: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return f"| {' | '.join(' '.join(cell.replace('|', '/').split()) for cell in cells)} |"

    return "\n".join([line(titles), f"{'|---' * len(titles)}|", *map(line, rows)])
