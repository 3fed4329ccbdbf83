"""Transactional producers. Each commits transactions back to back. Those of Java and librdkafka each
write to one partition."""

from pathlib import Path

from driver.clients import libraries
from driver.rounds import Run
from driver.servers import Server
from driver.workloads import Workload

RECORDS, RECORD_BYTES = 100, 100
# The Java client's own JVM needs time to compile.
LEAD_IN_SECONDS = {"librdkafka": 0.5, "franz-go": 0.5, "java": 4.0}


def measure(server: Server, workload: Workload, seconds: float, folder: Path, lead_in_seconds: float | None = None) -> Run:
    """The client is compiled into `folder` the first time."""
    lead_in_seconds = lead_in_seconds or LEAD_IN_SECONDS[workload.client]
    run = libraries.measure(server, workload, seconds, lead_in_seconds, folder, transaction_records=RECORDS, record_bytes=RECORD_BYTES)
    for key in ("megabytes_per_second", "cpu_seconds_per_gigabyte"):
        run.pop(key, None)
    if workload.client == "franz-go":
        count = run["count"] / RECORDS
    else:
        latencies = sorted(micros / 1000 for micros in run.pop("latencies"))
        if not (count := len(latencies)):
            raise RuntimeError("the client committed nothing")
        run |= {"p50_ms": latencies[len(latencies) // 2], "p99_ms": latencies[len(latencies) * 99 // 100]}
    return run | {"per_second": count / run["seconds"], "cpu_micros": run["server_cpu_seconds"] / count * 1e6}
