"""The cells of `scripts/bench --sweep`: few workloads, in which every two feasible values meet."""

import itertools
import random
from typing import Any, NamedTuple

from driver.workloads import Workload

DIMENSIONS: dict[str, list[Any]] = {
    "client": ["java", "librdkafka", "franz-go", "sarama"],
    "codec": ["none", "gzip", "snappy", "lz4", "zstd"],
    "record_bytes": [50, 1000, 100_000, 8_000_000],
    "partitions": [1, 16, 1000],
    # Most producers have a second connection for metadata.
    "producers": [1, 50, 2500],
    "acks": ["0", "1", "all"],
    "tls": [False, True],
    "fan_out": [0, 1, 10],
    "shards": [1, 2],
    "replicas": [1, 3],
}
# What one core can send with any codec, and read ten times, in records per second.
RATES = {50: 5000, 1000: 2500, 100_000: 50, 8_000_000: 2}
CANDIDATES = 3000


class Cell(NamedTuple):
    client: Any
    codec: str
    record_bytes: int
    partitions: int
    producers: int
    acks: str
    tls: bool
    fan_out: int
    shards: int
    replicas: int

    @property
    def is_feasible(self) -> bool:
        """Whether the clients fit one core. Those of Java and librdkafka need threads of their own."""
        if self.record_bytes == 8_000_000:
            return self.producers == 1 and self.fan_out <= 1
        if self.producers == 2500:
            return self.client in ("franz-go", "sarama") and self.record_bytes <= 1000 and self.partitions <= 16 and self.replicas == 1
        return True

    @property
    def pairs(self) -> set[Any]:
        return set(itertools.combinations(enumerate(self), 2))

    @property
    def workload(self) -> Workload:
        values = {name: value for name, value in self._asdict().items() if name not in ("tls", "shards")}
        return Workload("", "", keyed=True, rate=RATES[self.record_bytes], brokers=self.replicas, **values)


def feasible_cells() -> list[Cell]:
    cells = map(Cell._make, itertools.product(*DIMENSIONS.values()))
    return [cell for cell in cells if cell.is_feasible]


def covering_cells() -> list[Cell]:
    """A greedy cover, which is the same in every run. Cells with the same servers are adjacent."""
    candidates = {cell: cell.pairs for cell in random.Random(1).sample(feasible_cells(), CANDIDATES)}
    missing = set().union(*candidates.values())
    chosen = []
    while missing:
        chosen.append(max(candidates, key=lambda cell: len(candidates[cell] & missing)))
        missing -= candidates[chosen[-1]]
    return sorted(chosen, key=lambda cell: (cell.replicas, cell.shards, cell.partitions))
