"""`kafka-producer-perf-test` at its defaults. It sends a number of records, so a run includes its start."""

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import real

from driver.rounds import Run
from driver.servers import Server
from driver.workloads import RECORD_BYTES

# Of a run, whose latencies are left out: the client starts then.
WARM_UP_SHARE = 0.2
QUANTILES = {"p50_ms": 0.5, "p99_ms": 0.99, "p999_ms": 0.999}


class Outcome(NamedTuple):
    # None if the client does not report it.
    records_per_second: float | None
    # The `QUANTILES`, or nothing.
    latency_ms: list[float]


def measure(server: Server, records: int, work: Callable[[], Outcome]) -> Run:
    # What Kafka has left in the page cache would be written during this run.
    os.sync()
    window = server.window()
    outcome, run = work(), window.close()
    run["megabytes_per_second"] = (outcome.records_per_second or records / run["seconds"]) * RECORD_BYTES / 1e6
    run["cpu_seconds_per_gigabyte"] = run["server_cpu_seconds"] / (records * RECORD_BYTES) * 1e9
    return run | dict(zip(QUANTILES, outcome.latency_ms, strict=False))


class Java:
    """The tools all run in one JVM, so that its warm-up lasts. `stack` stops it."""

    END = "end-of-tool-output"

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.errors = stack.enter_context(tempfile.TemporaryFile("a+"))
        command = real.java(str(Path(__file__).with_name("ToolRunner.java")), self.END, options=real.AS_INSTALLED)
        self.jvm = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.errors, text=True)
        stack.callback(self.jvm.wait)
        stack.callback(self.jvm.kill)

    def tool(self, name: str, server: Server, records: int, *arguments: object) -> str:
        """Returns the last line of the tool's output."""
        assert self.jvm.stdout
        common = ["--bootstrap-server", server.bootstrap, "--topic", server.topic_name, "--num-records", records]
        print(f"org.apache.kafka.tools.{name}", *common, *arguments, file=self.jvm.stdin, flush=True)
        output = ""
        for line in self.jvm.stdout:
            if line.strip() == self.END:
                return output.strip().splitlines()[-1]
            output += line
        self.errors.seek(0)
        raise RuntimeError(f"{name} failed:\n{output}{self.errors.read()[-3000:]}")

    def produce(self, server: Server, records: int) -> Outcome:
        flags = ["--record-size", RECORD_BYTES, "--throughput", -1, "--warmup-records", int(records * WARM_UP_SHARE)]
        # "... records sent, 81234.5 records/sec (77.47 MB/sec), 3.1 ms avg latency, ..., 2 ms 50th, 9 ms 95th, 12 ms 99th, 20 ms 99.9th."
        words = self.tool("ProducerPerformance", server, records, *flags).replace(",", " ").split()
        latencies = [float(words[words.index(name) - 2]) for name in ("50th", "99th", "99.9th.")]
        return Outcome(float(words[words.index("records/sec") - 1]), latencies)
