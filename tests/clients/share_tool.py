"""Runs Kafka's `kafka-share-groups`, and reads its tables."""

import re
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import tools  # noqa: E402

tools.NAMES.setdefault("kafka-share-groups", "consumer.group.ShareGroupCommand")
# One column has a space in its title and its values: `COORDINATOR (ID)`.
BETWEEN_COLUMNS = re.compile(r" +(?![ (])")


def run(bootstrap: str, *arguments: str) -> str:
    """Returns the output, which includes errors."""
    return str(tools.SHELL.run("kafka-share-groups", ["--bootstrap-server", bootstrap, *arguments])[1])


def describe(bootstrap: str, group: str, view: str) -> list[dict[str, str]]:
    """The group's rows, by the titles of the columns."""
    lines = [BETWEEN_COLUMNS.split(line.strip()) for line in run(bootstrap, "--describe", "--group", group, view).splitlines()]
    titles = next((line for line in lines if line[0] == "GROUP"), [])
    return [dict(zip(titles, line, strict=False)) for line in lines if line[0] == group]


def lags(bootstrap: str, group: str) -> list[str]:
    """One for each partition."""
    return [row["LAG"] for row in describe(bootstrap, group, "--offsets")]
