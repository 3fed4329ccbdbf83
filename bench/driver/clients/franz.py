"""Builds and runs the franz-go client in bench/client."""

import functools
import json
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from driver import host
from driver.clients import process
from driver.options import ROOT
from driver.rounds import Run
from driver.servers import Server
from driver.workloads import PEAK_BUFFERED_RECORDS, Workload

# Those of bench/client/main.go, with underscores.
Flags = dict[str, object]


@functools.cache
def program() -> Path:
    path = ROOT / "tests/.clients/benchmark"
    with host.on_cores(host.CORES):
        subprocess.run(["go", "-C", ROOT / "bench/client", "build", "-buildvcs=false", "-o", path, "."], check=True)
    return path


def flags_of(workload: Workload) -> Flags:
    return {
        "mode": "end-to-end" if workload.kind == "end-to-end" else "produce",
        "connections": workload.producers,
        "keyed": workload.keyed,
        "codec": workload.codec,
        "acks": workload.acks,
        "fan_out": workload.fan_out,
        "record_bytes": workload.record_bytes,
        "rate": workload.rate or 0,
        "linger_ms": workload.linger_ms,
        "buffered_records": PEAK_BUFFERED_RECORDS if workload.keyed and not workload.rate else 0,
    }


def command(server: Server, flags: Flags, start: Sequence[str] = ()) -> list[str]:
    """`start` has the words before the flags, if not just the Go client."""
    assert server.topic
    flags = {"address": server.bootstrap, "topic": server.topic.name, "partitions": server.topic.partitions, **flags}
    return [*(start or [str(program())]), *(f"-{name.replace('_', '-')}={value}" for name, value in flags.items())]


def measure(
    server: Server,
    flags: Flags,
    seconds: float,
    lead_in_seconds: float = 0,
    start: Sequence[str] = (),
    environment: Mapping[str, str] | None = None,
) -> Run:
    """Without a lead-in, the window includes the client's first requests."""
    with process.running(command(server, {**flags, "lead_in": lead_in_seconds > 0}, start), environment) as client:
        time.sleep(lead_in_seconds)
        usage, results = client.measure(server, seconds, may_end_early=True)
    run: Run = usage | json.loads(results)
    # The client's window differs from the driver's by the time that they take to wake up.
    run["server_cpu_seconds"] = run["server_cores"] * run["seconds"]
    if run["bytes"]:
        run["megabytes_per_second"] = run["bytes"] / run["seconds"] / 1e6
        run["cpu_seconds_per_gigabyte"] = run["server_cpu_seconds"] / run["bytes"] * 1e9
    return run
