"""Loads a JVM until it has compiled the code that is measured later."""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from driver.report import number, progress

# A load has converged when none of its last few runs was this much cheaper than the cheapest one before them.
RECENT_RUNS = 3
IMPROVEMENT_MIN = 0.05

# Each load runs for a few seconds, and returns the server's CPU time per byte, or per other unit of work.
Loads = Mapping[str, Callable[[], float]]


def has_converged(costs: Sequence[float]) -> bool:
    """Compares minimums, because a busy host only ever raises a cost. The first run, in the interpreter, is no reference."""
    earlier, recent = costs[1:-RECENT_RUNS], costs[-RECENT_RUNS:]
    return bool(earlier) and min(recent) > min(earlier) * (1 - IMPROVEMENT_MIN)


def warm_up(loads: Loads, seconds_max: float, clock: Callable[[], float] = time.monotonic) -> dict[str, Any]:
    """Runs the loads in turn, each until it has converged or the time is up, and at least once. A failed run is repeated once."""
    progress(f"warming up Kafka for up to {seconds_max} s")
    started_at = clock()
    costs: dict[str, list[float]] = {name: [] for name in loads}

    def is_due(name: str) -> bool:
        return not costs[name] or not (has_converged(costs[name]) or clock() - started_at >= seconds_max)

    while any(map(is_due, loads)):
        for name in filter(is_due, loads):
            try:
                costs[name].append(loads[name]())
            except RuntimeError as error:
                # Kafka now and then fails a transaction.
                progress(f"warm-up, {name}: {error}")
                costs[name].append(loads[name]())
            progress(f"warm-up, {name}: CPU cost {number(costs[name][-1])}")
    falling = [name for name in loads if not has_converged(costs[name])]
    progress(f"the warm-up ended before these loads converged: {', '.join(falling)}" if falling else "the warm-up has converged")
    return {"converged": not falling, "not_converged": falling, "seconds": clock() - started_at, "cpu_costs": costs}
