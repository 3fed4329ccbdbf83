"""Draws Millrace beside Kafka as an SVG bar chart."""

from collections.abc import Iterator, Mapping
from html import escape
from typing import NamedTuple

from driver.report import number
from driver.rounds import Runs, median

# The two equal comparisons.
SERIES = {
    "millrace": "Millrace, flushed",
    "kafka-flushed": "Kafka, flushed",
    "millrace-cached": "Millrace, not flushed",
    "kafka": "Kafka, not flushed",
}
WIDTH, MARGIN, LABEL_WIDTH, BAR_WIDTH_MAX, PANEL_WIDTH = 960, 16, 360, 165, 290
HEADER_HEIGHT, ROW_HEIGHT, BAR_HEIGHT = 66, 72, 14
# The chart has its own background, so it is readable even where the page's theme differs from the browser's.
STYLE = """
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.heading { font-weight: 600 }
.background { fill: #ffffff }
.millrace { fill: #0969da }
.kafka-flushed { fill: #57606a }
.millrace-cached { fill: #80ccff }
.kafka { fill: #afb8c1 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .background { fill: #0d1117 }
  .millrace { fill: #4493f8 }
  .kafka-flushed { fill: #9198a1 }
  .millrace-cached { fill: #1b4b91 }
  .kafka { fill: #3d444d }
}
"""


class Panel(NamedTuple):
    title: str
    # The unit of each figure. A workload shows the first one that it has.
    units: dict[str, str]


PANELS = [
    Panel("Throughput (more is better)", {"megabytes_per_second": "MB/s", "per_second": "commits/s"}),
    Panel("Server CPU (less is better)", {"cpu_seconds_per_gigabyte": "s/GB", "cpu_micros": "µs/commit"}),
]


def text(x: float, y: float, content: str, css_class: str = "label") -> str:
    return f'<text class="{css_class}" x="{x:.0f}" y="{y:.0f}">{escape(content)}</text>'


def bar(x: float, y: float, width: float, server: str) -> str:
    return f'<rect class="{server}" x="{x:.0f}" y="{y:.0f}" width="{width:.1f}" height="{BAR_HEIGHT}" rx="2"/>'


def bars(x: float, y: float, values: Mapping[str, float], unit: str) -> Iterator[str]:
    """Each pair has its own scale from zero, because the workloads differ by orders of magnitude."""
    for index, (server, value) in enumerate(values.items()):
        top, width = y + index * (BAR_HEIGHT + 2), BAR_WIDTH_MAX * value / max(values.values())
        yield bar(x, top, width, server)
        yield text(x + width + 5, top + BAR_HEIGHT - 2, f"{number(value)} {unit}")


def figures(runs: Runs, workload: str, panel: Panel) -> tuple[dict[str, float], str] | None:
    for key, unit in panel.units.items():
        values = {server: value for server in SERIES if (value := median(runs[workload].get(server, []), key))}
        if {"millrace", "kafka"} <= values.keys():
            return values, unit
    return None


def draw(runs: Runs, titles: Mapping[str, str]) -> str:
    """One row for each workload in `titles` that both Millrace and Kafka ran at their defaults."""
    workloads = [name for name in titles if name in runs and figures(runs, name, PANELS[0])]
    height = HEADER_HEIGHT + ROW_HEIGHT * len(workloads) + MARGIN // 2
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        "<title>Throughput and server CPU of Millrace and Apache Kafka</title>",
        f"<style>{STYLE}</style>",
        f'<rect class="background" width="{WIDTH}" height="{height}" rx="6"/>',
    ]
    for index, (server, title) in enumerate(SERIES.items()):
        x = MARGIN + index * 180
        parts += [bar(x, MARGIN, BAR_HEIGHT, server), text(x + BAR_HEIGHT + 6, MARGIN + BAR_HEIGHT - 2, title)]
    for row, workload in enumerate(workloads):
        parts.append(text(MARGIN, HEADER_HEIGHT + row * ROW_HEIGHT + BAR_HEIGHT + 5, titles[workload]))
    for column, panel in enumerate(PANELS):
        x = MARGIN + LABEL_WIDTH + column * PANEL_WIDTH
        parts.append(text(x, HEADER_HEIGHT - 12, panel.title, "heading"))
        for row, workload in enumerate(workloads):
            if found := figures(runs, workload, panel):
                parts += bars(x, HEADER_HEIGHT + row * ROW_HEIGHT, *found)
    return "\n".join([*parts, "</svg>\n"])
