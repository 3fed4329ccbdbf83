"""Flink copies a topic through its exactly-once sink. The job fails inside a transaction, and restarts from its last checkpoint."""

from pathlib import Path

from applications import jvm
from applications.client import Client, Record
from cluster import Cluster

SOURCE = Path(__file__).with_name("FlinkJob.java")
INPUT, OUTPUT = "flink-input", "flink-output"


def run(cluster: Cluster, directory: Path) -> str:
    client = Client(cluster.bootstrap)
    for topic in (INPUT, OUTPUT):
        client.create(topic)
    jvm.compile_source("flink", SOURCE, directory)
    values = [b"%d" % number for number in range(900)]
    values[600] = b"fail"
    with jvm.running("flink", directory / "flink.log", SOURCE.stem, cluster.bootstrap, INPUT, OUTPUT) as program:
        for start, end in [(0, 300), (300, 900)]:
            client.produce(INPUT, [Record(None, value) for value in values[start:end]])
            program.wait_for("the copies", lambda: sorted(record.value or b"" for record in client.read(OUTPUT)), sorted(values[:end]))
    assert "planned failure" in program.log.read_text(), "the job has not failed"
    return f"{len(values)} records copied exactly once"
