"""The order of runs, and their results."""

import statistics
from collections.abc import Iterator, Sequence
from typing import Any

Run = dict[str, Any]
# By benchmark and server.
Runs = dict[str, dict[str, list[Run]]]


def interleaved(servers: Sequence[str], rounds: int) -> Iterator[tuple[int, str]]:
    """Round numbers from 1, with each server. Every other round is reversed, so that a drift of the host's speed favors no server."""
    for number in range(1, rounds + 1):
        for server in servers if number % 2 else reversed(servers):
            yield number, server


def median(runs: Sequence[Run], key: str) -> float | None:
    """Of the runs that have this figure."""
    values = [run[key] for run in runs if run.get(key) is not None]
    return statistics.median(values) if values else None
