"""Reads `wanted.txt`, the list of intended differences from Kafka, and decides whether it covers a difference."""

import functools
import re
from pathlib import Path
from typing import Any, NamedTuple

import normal

WANTED = Path(__file__).with_name("wanted.txt")
SEPARATOR = " :: "


class Difference(NamedTuple):
    scenario: str
    request: str
    field: str
    kafka: Any
    here: Any

    def __str__(self) -> str:
        return f"{self.scenario} / {self.request} / {self.field}: Kafka {normal.said(self.kafka)}, here {normal.said(self.here)}"


class Rule(NamedTuple):
    """The scenario is a name. The other parts are regular expressions, and each must match its whole part of a difference."""

    scenario: str
    request: str
    field: str
    kafka: str
    here: str

    def covers(self, difference: Difference) -> bool:
        if self.scenario != difference.scenario:
            return False
        parts = difference.request, difference.field, repr(difference.kafka), repr(difference.here)
        return all(re.fullmatch(pattern, part) for pattern, part in zip(self[1:], parts, strict=True))


@functools.cache
def rules() -> list[Rule]:
    """One rule for each scenario that a line names."""
    found = []
    for line in WANTED.read_text().splitlines():
        if line and not line.startswith("#"):
            scenarios, *patterns = line.split(SEPARATOR)
            found += [Rule(scenario, *patterns) for scenario in scenarios.split()]
    return found


def unexpected(scenario: str, request: str, kafka: Any, here: Any, used: set[Rule] | None = None) -> list[Difference]:
    """The differences between two responses that no rule covers. `used` collects the rules that covered one."""
    found = []
    for field in normal.differences(kafka, here):
        difference = Difference(scenario, request, *field)
        covering = [rule for rule in rules() if rule.covers(difference)]
        if not covering:
            found.append(difference)
        elif used is not None:
            used.update(covering)
    return found
