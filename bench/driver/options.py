"""The flags that suites share."""

import argparse
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).absolute().parents[2]

T = TypeVar("T")


def at_least(minimum: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not text.isdecimal() or int(text) < minimum:
            expected = "a positive integer" if minimum == 1 else f"an integer of at least {minimum}"
            raise argparse.ArgumentTypeError(f"expected {expected}, not '{text}'")
        return int(text)

    return parse


def unique(values: Iterable[T]) -> list[T]:
    return list(dict.fromkeys(values))


def programs_directory(text: str) -> Path:
    if not Path(text, "millrace-broker").is_file():
        raise argparse.ArgumentTypeError(f"{text} has no millrace-broker")
    return Path(text).absolute()


class Parser(argparse.ArgumentParser):
    def __init__(self, suite: str, description: str | None) -> None:
        super().__init__(prog=f"scripts/bench --{suite}", description=description)
        self.set_defaults(baseline=None, server=None)
        self.add_argument(f"--{suite}", action="store_true", help=argparse.SUPPRESS)
        self.add_argument("--port", type=at_least(1), metavar="P", help="use ports from P to P+3050 (default: free ports)")
        self.add_argument("--out", type=Path, default=ROOT / "bench-results", metavar="DIR", help=f"where {suite}.json goes")

    def number(self, flag: str, default: int, meaning: str, minimum: int = 1) -> None:
        self.add_argument(flag, type=at_least(minimum), default=default, metavar="N", help=f"{meaning} (default: %(default)s)")

    def rounds(self, rounds: int, warm_up_seconds: int) -> None:
        self.number("--rounds", rounds, "runs for each server")
        self.number("--warm-up-seconds", warm_up_seconds, "longest warm-up of Kafka; it ends when Kafka's CPU cost stops falling", 0)

    def only(self, names: Sequence[str], noun: str) -> None:
        self.add_argument("--only", action="append", choices=names, help=f"run only this {noun}; may be repeated")

    def servers(self, names: Sequence[str]) -> None:
        self.add_argument("--server", action="append", choices=names, help="measure only this server; may be repeated")

    def baseline(self) -> None:
        meaning = "also measure the Millrace programs in this directory, flushed"
        self.add_argument("--baseline", type=programs_directory, metavar="DIR", help=meaning)
