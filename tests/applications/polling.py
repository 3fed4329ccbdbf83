"""Waits for a value to be observed. The deadline only ends a run that hangs, so it is generous."""

import time
from collections.abc import Callable
from typing import TypeVar

from confluent_kafka import KafkaException

SECONDS_MAX = 300
INTERVAL_SECONDS = 1

Result = TypeVar("Result")


def retry(request: Callable[[], Result]) -> Result:
    """Repeats a request that fails, as one may during an election or while a server starts."""
    deadline = time.monotonic() + SECONDS_MAX
    while True:
        try:
            return request()
        except (KafkaException, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(INTERVAL_SECONDS)


def wait_for(what: str, actual: Callable[[], object], expected: object = True) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while (last := retry(actual)) != expected:
        assert time.monotonic() < deadline, f"waited {SECONDS_MAX} s for {what}\nexpected: {expected!r:.2000}\nactual:   {last!r:.2000}"
        time.sleep(INTERVAL_SECONDS)
