"""`scripts/bench --counts`."""

import argparse
import contextlib
import json
import os
from collections.abc import Callable, Iterator
from dataclasses import asdict
from pathlib import Path

import faulty_disk
from cluster import free_port
from launcher import Launcher

from driver import host, report
from driver.options import Parser
from driver.servers import Kafka
from driver.suites import counted_loads
from driver.suites.base import Suite
from driver.suites.counted_loads import Count, Rig
from driver.warm_up import Loads

DISK_MEBIBYTES = 8192
# Each load has a cluster of its own, with this many brokers and shards.
LOADS: dict[str, tuple[Callable[[Rig], Iterator[Count]], int, int]] = {
    "acknowledgements": (counted_loads.acknowledgements, 1, 1),
    "window": (counted_loads.producer_window, 1, 1),
    "full-device": (counted_loads.full_device, 1, 1),
    "backlog": (counted_loads.backlog, 1, 4),
    "copies": (counted_loads.copies, 3, 1),
    "keyed-sends": (counted_loads.keyed_sends, 3, 16),
}


class Counts(Suite):
    """Counts how often requests wait for the disk, and how often their bytes are read, written and copied. Needs root."""

    name = "counts"

    def __init__(self, arguments: list[str]) -> None:
        super().__init__(arguments)
        self.counts: list[Count] = []

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.only(list(LOADS), "load")
        options = parser.parse_args(arguments)
        if obstacle := faulty_disk.missing():
            parser.error(obstacle)
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        return {}

    def run(self) -> None:
        for name, (load, brokers, shards) in LOADS.items():
            if name in (self.options.only or LOADS):
                with host.on_cores(host.CORES), self.rig(name, brokers, shards) as rig:
                    for count in load(rig):
                        report.progress(f"{count.name}: {count.figure:.3g}")
                        self.counts.append(count)

    @contextlib.contextmanager
    def rig(self, name: str, brokers: int, shards: int) -> Iterator[Rig]:
        with contextlib.ExitStack() as stack:
            disk = stack.enter_context(faulty_disk.CloudDisk(self.lab.scratch / name, DISK_MEBIBYTES))
            cluster = Launcher(disk.path, self.options.port or free_port(1, brokers), controllers=1, brokers=brokers)
            cluster.programs = Path(os.environ["MILLRACE_BIN"])
            cluster.logs = self.lab.scratch / f"{name}-logs"
            stack.callback(cluster.remove)
            stack.callback(cluster.kill_all)
            rig = Rig(cluster, disk, shards)
            rig.start()
            yield rig

    def failures(self) -> list[str]:
        return [f"{it.name} is {it.figure:.3g}, above {it.limit}" for it in self.counts if it.figure > it.limit]

    def save(self) -> None:
        (self.options.out / "counts.json").write_text(json.dumps([asdict(it) for it in self.counts], indent=1))

    def tables(self) -> str:
        return report.table(["Count", "Measured", "Limit"], ([it.name, f"{it.figure:.3g}", str(it.limit)] for it in self.counts))
