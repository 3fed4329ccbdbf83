"""Compares Millrace with the baseline build in every workload, with confidence intervals that show what is only noise."""

import itertools
import math
import statistics
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from driver.ratios import FIGURES, RATE, Ratio
from driver.rounds import Runs

TITLES = ["Workload", "Against the baseline", "Ratio", "95% interval", "Rounds", "Change"]
ERROR_PROBABILITY = 0.05


class Estimate(NamedTuple):
    ratio: float
    # None if there are too few rounds for any interval.
    interval: tuple[float, float] | None


def excluded_per_side(rounds: int) -> int | None:
    """The critical value of Wilcoxon's two-sided signed-rank test, or None if no outcome of so few rounds is significant."""
    # The probability of each sum of the positive ranks, when each rank is positive by a coin toss.
    probabilities = [1.0]
    for rank in range(1, rounds + 1):
        zeros = [0.0] * rank
        probabilities = [(negative + positive) / 2 for negative, positive in zip(probabilities + zeros, zeros + probabilities, strict=True)]
    significant = sum(tail <= ERROR_PROBABILITY / 2 for tail in itertools.accumulate(probabilities))
    return significant - 1 if significant else None


def estimate(ratios: Sequence[float]) -> Estimate:
    """The Hodges-Lehmann estimate from the rounds' ratios, on a logarithmic scale. Unlike a mean, it resists a few disturbed rounds."""
    means = sorted(math.sqrt(first * second) for first, second in itertools.combinations_with_replacement(ratios, 2))
    excluded = excluded_per_side(len(ratios))
    return Estimate(statistics.median(means), None if excluded is None else (means[excluded], means[-1 - excluded]))


def verdict(interval: tuple[float, float] | None, more_is_better: bool) -> str:
    if interval is None:
        return "too few rounds"
    low, high = interval
    if low <= 1 <= high:
        return "within the noise"
    return "better" if (low > 1) == more_is_better else "worse"


def rows(runs: Runs, workload: str, is_fixed_rate: bool, is_idle: bool) -> Iterator[list[str]]:
    """The cells after the workload's title, for each figure that both builds have."""
    for figure, (name, more_is_better) in FIGURES.items():
        # A fixed rate is given, and under load the broker's share of a core repeats its CPU cost.
        if (figure == RATE and is_fixed_rate) or (figure == "broker_core_percent" and not is_idle):
            continue
        if ratios := Ratio(workload, figure, 1, "baseline").by_round(runs):
            ratio, interval = estimate(ratios)
            span = " to ".join(f"{bound:.3f}" for bound in interval or ())
            yield [name, f"{ratio:.3f}", span, str(len(ratios)), verdict(interval, more_is_better)]
