"""Flink copies a topic through its exactly-once sink.

The job fails inside a transaction, and restarts from its last checkpoint. Later it is killed, and restored after the ids of another job
have pushed its own out of the coordinators' memory."""

import contextlib
from pathlib import Path
from typing import Any

from applications import jvm, polling
from applications.client import Client, Record
from broker import Connection
from cluster import Cluster

SOURCE = Path(__file__).with_name("FlinkJob.java")
INPUT, OUTPUT = "flink-input", "flink-output"
# With the smallest budget for idle ids, a coordinator keeps only a few of this length.
LONG_ID_BYTES = 20_000


def run(cluster: Cluster, directory: Path) -> str:
    client = Client(cluster.bootstrap)
    for topic in (INPUT, OUTPUT):
        client.create(topic)
    jvm.compile_source("flink", SOURCE, directory)
    values = [b"%d" % number for number in range(1200)]
    values[600] = b"fail"

    def copy(program: jvm.Program, start: int, end: int) -> None:
        client.produce(INPUT, [Record(None, value) for value in values[start:end]])
        program.wait_for("the copies", lambda: sorted(record.value or b"" for record in client.read(OUTPUT)), sorted(values[:end]))

    arguments = [SOURCE.stem, cluster.bootstrap, INPUT, OUTPUT]
    with jvm.running("flink", directory / "flink.log", *arguments) as program:
        copy(program, 0, 300)
        copy(program, 300, 900)
    assert "planned failure" in program.log.read_text(), "the job has not failed"

    displace_ids(cluster)
    checkpoints = (metadata.parent for metadata in directory.glob("checkpoints/*/chk-*/_metadata"))
    last = max(checkpoints, key=lambda checkpoint: int(checkpoint.name.removeprefix("chk-")))
    with jvm.running("flink", directory / "restored.log", *arguments, last) as program:
        copy(program, 900, 1200)
    return f"{len(values)} records copied exactly once, with a restart and a restore"


def displace_ids(cluster: Cluster) -> None:
    """Commits with each of many ids, until no coordinator lists a committed one of the job."""
    cluster.execute("controller", "configs", "set", "transactional.id.idle.max.bytes=1048576").check_returncode()
    with contextlib.ExitStack() as stack:
        ports = range(cluster.port, cluster.port + cluster.brokers)
        brokers = [stack.enter_context(contextlib.closing(Connection("127.0.0.1", port))) for port in ports]

        def call(api: str, version: int, **fields: object) -> dict[str, Any]:
            """Only the coordinator succeeds."""
            responses = (broker.exchange(api, version, fields) for broker in brokers * 20)
            return next(response for response in responses if response["error_code"] == 0)

        for number in range(400):
            name = f"job2-{number}".ljust(LONG_ID_BYTES, "x")
            producer = call("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=60_000)
            identity = {"transactional_id": name, "producer_id": producer["producer_id"], "producer_epoch": producer["producer_epoch"]}
            # Coordinators queue the ids with one transaction and those with several apart.
            for _ in range(1 + number % 2):
                call("AddOffsetsToTxn", 3, **identity, group_id="job2")
                call("EndTxn", 3, **identity, committed=True)

        def committed_ids() -> list[str]:
            pages = [broker.exchange("ListTransactions", 0, {"state_filters": ["CompleteCommit"]}) for broker in brokers]
            names = [state["transactional_id"] for page in pages for state in page["transaction_states"]]
            return [name for name in names if name.startswith("job1")]

        polling.wait_for("the job's ids to be packed", committed_ids, [])
