"""Runs a workload with its client library.

Producers.java and producers.c take the Go client's flags for mode `produce`, and follow the
protocol of process.py. They are ready once each producer and each consumer has completed something.
They report no latencies but those of transactions, in microseconds."""

import functools
import subprocess
from pathlib import Path

import confluent_kafka
import real

from driver import host
from driver.clients import franz
from driver.rounds import Run
from driver.servers import Server
from driver.workloads import Workload

HERE = Path(__file__).absolute().parent


@functools.cache
def compiled(client: str, folder: Path) -> list[str]:
    """Returns the command that runs it."""
    if client in ("franz-go", "sarama"):
        return [str(franz.program()), f"-library={client}"]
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


def measure(server: Server, workload: Workload, seconds: float, lead_in_seconds: float, folder: Path, **flags: object) -> Run:
    """The client is compiled into `folder` the first time."""
    return franz.measure(server, franz.flags_of(workload) | flags, seconds, lead_in_seconds, compiled(workload.client, folder))
