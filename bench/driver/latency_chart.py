"""Draws each workload's latency over time and by percentile, as one SVG."""

import math
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from driver.chart import MARGIN, STYLE, WIDTH, text
from driver.rounds import Run, Runs

COLORS = ["#0969da", "#d1572a", "#1a9f4b", "#a463f2", "#b08800", "#8c959f"]
PLOT_WIDTH = 350
PLOT_HEIGHT = 150
AXIS_WIDTH = 60
ROW_HEIGHT = PLOT_HEIGHT + 90
LEGEND_HEIGHT = 40
LEGEND_ENTRY_WIDTH = 145


class Point(NamedTuple):
    x: float
    ms: float


class Line(NamedTuple):
    color: str
    points: list[Point]


class Panel(NamedTuple):
    title: str
    points: Callable[[Run], list[Point]]
    label: Callable[[int], str]


PANELS = [
    Panel(
        "p99 over time",
        lambda run: [Point(it["start_seconds"], it["p99_ms"]) for it in run.get("intervals", [])],
        lambda seconds: f"{seconds} s",
    ),
    Panel(
        "Latency by percentile",
        lambda run: [Point(2 - math.log10(100 - it["percent"]), it["ms"]) for it in run.get("percentiles", [])],
        lambda nines: f"{100 - 10 ** (2 - nines):.{max(0, nines - 2)}f}%",
    ),
]


def stroke(path: str, color: str, width: float) -> str:
    return f'<path d="M{path}" fill="none" stroke="{color}" stroke-width="{width}"/>'


def plot(left: int, top: int, panel: Panel, lines: list[Line]) -> Iterator[str]:
    """The latency axis is logarithmic, and covers whole powers of ten."""
    points = [point for line in lines for point in line.points]
    if not points:
        return
    lowest = math.floor(math.log10(min(point.ms for point in points)))
    highest = math.floor(math.log10(max(point.ms for point in points))) + 1
    x_max = max(1, math.ceil(max(point.x for point in points)))

    def x_of(value: float) -> float:
        return left + PLOT_WIDTH * value / x_max

    def y_of(ms: float) -> float:
        return top + PLOT_HEIGHT * (highest - math.log10(ms)) / (highest - lowest)

    yield text(left, top - 8, panel.title)
    for power in range(lowest, highest + 1):
        y = y_of(10**power)
        yield stroke(f"{left},{y:.1f} h{PLOT_WIDTH}", COLORS[-1], 0.5)
        yield text(left - AXIS_WIDTH, y + 4, f"{10**power:g} ms")
    for value in range(0, x_max + 1, math.ceil(x_max / 5)):
        yield text(x_of(value), top + PLOT_HEIGHT + 18, panel.label(value), "tick")
    for line in filter(lambda it: it.points, lines):
        yield stroke(" ".join(f"{x_of(point.x):.1f},{y_of(point.ms):.1f}" for point in line.points), line.color, 1.5)


def draw(runs: Runs, titles: Mapping[str, str]) -> str:
    """Each run is one line, in its server's color."""
    servers = dict.fromkeys(server for by_server in runs.values() for server in by_server)
    colors = {server: COLORS[index % len(COLORS)] for index, server in enumerate(servers)}
    height = LEGEND_HEIGHT + ROW_HEIGHT * len(runs)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        "<title>End-to-end latency</title>",
        f"<style>{STYLE}.tick {{ text-anchor: middle }}</style>",
        f'<rect class="background" width="{WIDTH}" height="{height}" rx="6"/>',
    ]
    x = MARGIN
    for server, color in colors.items():
        parts += [stroke(f"{x},{MARGIN + 4} h16", color, 3), text(x + 22, MARGIN + 8, server)]
        x += max(LEGEND_ENTRY_WIDTH, 40 + 8 * len(server))
    for row, (workload, by_server) in enumerate(runs.items()):
        top = LEGEND_HEIGHT + row * ROW_HEIGHT
        parts.append(text(MARGIN, top + 16, titles[workload], "heading"))
        for column, panel in enumerate(PANELS):
            lines = [Line(colors[server], panel.points(run)) for server, own in by_server.items() for run in own]
            parts += plot(MARGIN + AXIS_WIDTH + column * (WIDTH // 2 - MARGIN), top + 48, panel, lines)
    return "\n".join([*parts, "</svg>\n"])
