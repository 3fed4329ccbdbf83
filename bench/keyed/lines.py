"""The keyed benchmarks. A name describes its workload, so any number of partitions can be asked for."""

import argparse
import re
from dataclasses import dataclass

PARTITIONS_MAX = 10_000
GRAMMAR = "keyed-PARTITIONS[-limited|-spread|-replicated][-peak] or bulk-PARTITIONS"

DEFAULT_NAMES = [
    *(f"keyed-{count}{disk}{load}" for count in (100, 1000, 10_000) for disk in ("", "-limited") for load in ("", "-peak")),
    "keyed-300-spread",
    "keyed-300-replicated",
    "keyed-300-replicated-peak",
    "keyed-1000-replicated",
]


@dataclass(frozen=True)
class Line:
    name: str
    partitions: int
    brokers: int
    replicas: int
    # Whether the disk is limited like a cloud volume.
    limited: bool
    # Maximum throughput instead of the fixed rate.
    peak: bool
    # One batch of 64 KiB in each request, instead of keyed records.
    bulk: bool = False


def parse(name: str) -> Line:
    if bulk := re.fullmatch(r"bulk-([1-9][0-9]{0,3})", name):
        return Line(name, partitions=int(bulk[1]), brokers=1, replicas=1, limited=False, peak=True, bulk=True)
    found = re.fullmatch(r"keyed-([0-9]{1,5})(?:-(limited|spread|replicated))?(-peak)?", name)
    if not found or not 1 <= int(found[1]) <= PARTITIONS_MAX:
        raise argparse.ArgumentTypeError(f"unknown benchmark '{name}'; expected {GRAMMAR} with 1 to {PARTITIONS_MAX} partitions")
    return Line(
        name,
        partitions=int(found[1]),
        brokers=3 if found[2] in ("spread", "replicated") else 1,
        replicas=3 if found[2] == "replicated" else 1,
        limited=found[2] == "limited",
        peak=bool(found[3]),
    )
