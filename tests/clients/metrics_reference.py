"""Parses /metrics pages, and renders docs/reference/metrics.md from them."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

HEADER = """\
# Metrics reference

<!-- Generated. To update it, run tests/clients/test_monitoring.py with MILLRACE_WRITE_DOCS=1. -->

Every metric that `/metrics` exports. [Monitoring](../operate/monitoring.md) explains how to scrape them. A series with labels appears
once the topic, group or event that it describes exists. `--partition-metrics false` removes those with the label `partition`.
"""


@dataclass
class Family:
    help: str
    kind: str = ""
    labels: set[str] = field(default_factory=set)


def samples(page: str) -> Iterator[tuple[str, dict[str, str], float]]:
    """The name, labels and value of each series."""
    for line in page.splitlines():
        if not line.startswith("#"):
            series, value = line.rsplit(" ", 1)
            name, _, labels = series.partition("{")
            yield name, dict(re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', labels)), float(value)


def families(pages: list[str]) -> dict[str, Family]:
    found: dict[str, Family] = {}
    for page in pages:
        for name, text, kind in re.findall(r"^# HELP (\w+) (.*)\n# TYPE \1 (\w+)$", page, re.MULTILINE):
            found.setdefault(name, Family(text, kind))
        for name, labels, _ in samples(page):
            family = found.get(name) or found[re.sub("_(bucket|sum|count)$", "", name)]
            family.labels |= labels.keys() - {"le"}
    return found


def render(brokers: dict[str, Family], controllers: dict[str, Family], registries: dict[str, Family]) -> str:
    shared = {name for name, family in brokers.items() if controllers.get(name) == family}
    sections = {
        "Brokers and controllers": {name: brokers[name] for name in shared},
        "Brokers": {name: family for name, family in brokers.items() if name not in shared},
        "Controllers": {name: family for name, family in controllers.items() if name not in shared},
        "Schema registries": {name: family for name, family in registries.items() if name not in shared},
    }
    text = HEADER
    for title, section in sections.items():
        text += f"\n## {title}\n\n"
        if title == "Controllers":
            text += "Only the leader of the `offsets` Raft group exports `kafka_broker*`, `kafka_topic_*` and `kafka_consumergroup_*`.\n\n"
        if title == "Schema registries":
            text += "They also export `process_*`, `millrace_build_info`, and with `--cert` the brokers' metrics of certificates.\n\n"
        text += "| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n"
        for name, family in sorted(section.items()):
            labels = ", ".join(f"`{label}`" for label in sorted(family.labels))
            text += f"| `{name}` | {family.kind} | {labels} | {family.help} |\n"
    return text
