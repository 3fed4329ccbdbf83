"""Runs the suite that the arguments name. Without one it runs --table."""

import signal
import sys

from driver.suites.balancing import Balancing
from driver.suites.base import Suite
from driver.suites.compaction import Compaction
from driver.suites.counts import Counts
from driver.suites.incidents import Incidents
from driver.suites.instructions import Instructions
from driver.suites.mirror import Mirror
from driver.suites.profiles import Profiles
from driver.suites.published import Published
from driver.suites.registry import Registry
from driver.suites.security import Security
from driver.suites.share import Share
from driver.suites.sweep import Sweep
from driver.suites.table import Table
from driver.suites.temporary import Temporary
from driver.suites.tiering import Tiering

SUITES: list[type[Suite]] = [
    Table,
    Compaction,
    Security,
    Balancing,
    Tiering,
    Share,
    Mirror,
    Incidents,
    Profiles,
    Published,
    Sweep,
    Temporary,
    Registry,
    Instructions,
    Counts,
]


def suite_of(arguments: list[str]) -> Suite:
    chosen = next((suite for suite in SUITES if f"--{suite.name}" in arguments), Table)
    return chosen(arguments)


def main() -> None:
    suite = suite_of(sys.argv[1:])
    suite.options.out.mkdir(parents=True, exist_ok=True)
    # Exit through the `finally` blocks, which stop the servers and remove their data.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)
    try:
        with suite.lab:
            suite.run()
    finally:
        suite.save()
        print(suite.tables())
    if failures := suite.failures():
        sys.exit(f"{len(failures)} runs failed, the first with: {failures[0]}")


def interrupt(*_: object) -> None:
    # A second signal would interrupt the cleanup.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: None)
    sys.exit("terminated")


if __name__ == "__main__":
    main()
