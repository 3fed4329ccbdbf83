"""Transactional producers. Each commits transactions back to back.

Producers.java and producers.c take BOOTSTRAP TOPIC PARTITIONS PRODUCERS RECORDS RECORD_BYTES, and each of their producers writes to one
partition. They follow the protocol of process.py: they are ready once each producer has committed, and their results are the latency of
each transaction in microseconds."""

import functools
import subprocess
import time
from pathlib import Path

import confluent_kafka
import real

from driver import host
from driver.clients import franz, process
from driver.rounds import Run
from driver.servers import Server
from driver.workloads import Workload

HERE = Path(__file__).absolute().parent
RECORDS, RECORD_BYTES = 100, 100
# The Java client's own JVM needs time to compile.
LEAD_IN_SECONDS = {"librdkafka": 0.5, "franz-go": 0.5, "java": 4.0}


@functools.cache
def compiled(client: str, folder: Path) -> list[str]:
    """Returns the command that runs it."""
    if client == "java":
        with host.on_cores(host.CORES):
            subprocess.run(["javac", "-d", folder, "-cp", f"{real.jars()}/*", HERE / "Producers.java"], check=True)
        return ["java", "-Xmx1g", "-XX:+UseSerialGC", *real.QUICK, "-cp", f"{folder}:{real.jars()}/*", "Producers"]
    # The system's headers, and the newer library that the Python client brings.
    libraries = Path(confluent_kafka.__file__).parents[1] / "confluent_kafka.libs"
    (library,) = libraries.glob("librdkafka*")
    program = folder / "producers"
    subprocess.run(["cc", "-O2", "-pthread", "-o", program, HERE / "producers.c", library, f"-Wl,-rpath,{libraries}"], check=True)
    return [str(program)]


def measure(server: Server, workload: Workload, seconds: float, folder: Path, lead_in_seconds: float | None = None) -> Run:
    """The client is compiled into `folder` the first time."""
    lead_in_seconds = lead_in_seconds or LEAD_IN_SECONDS[workload.client]
    if workload.client == "franz-go":
        flags = franz.flags_of(workload) | {"transaction_records": RECORDS, "record_bytes": RECORD_BYTES}
        run = franz.measure(server, flags, seconds, lead_in_seconds)
        count = run["count"] / RECORDS
        del run["megabytes_per_second"], run["cpu_seconds_per_gigabyte"]
    else:
        arguments = [server.bootstrap, server.topic_name, workload.partitions, workload.producers, RECORDS, RECORD_BYTES]
        with process.running([*compiled(workload.client, folder), *arguments]) as client:
            time.sleep(lead_in_seconds)
            run, results = client.measure(server, seconds)
            latencies = sorted(int(line) / 1000 for line in results.splitlines() if line.isdigit())
            if not (count := len(latencies)):
                raise client.failure("committed nothing")
        run |= {"p50_ms": latencies[len(latencies) // 2], "p99_ms": latencies[len(latencies) * 99 // 100]}
    return run | {"per_second": count / run["seconds"], "cpu_micros": run["server_cpu_seconds"] / count * 1e6}
