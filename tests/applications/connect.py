"""Distributed Kafka Connect: a worker copies a file through a topic, is killed, and continues from its cleaned internal topics."""

import json
import shutil
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from applications import jvm, polling
from applications.client import REQUEST_SECONDS_MAX, Client
from cluster import Cluster, free_port

WORKER = "org.apache.kafka.connect.cli.ConnectDistributed"
STORAGE = {f"{kind}.storage.topic": f"connect-{kind}" for kind in ("config", "offset", "status")}
TOPIC = "connect-lines"
LINES_PER_ROUND = 500


class Pipeline:
    """A file source and a file sink, managed through the worker's REST API."""

    def __init__(self, client: Client, directory: Path) -> None:
        self.client, self.url = client, f"http://127.0.0.1:{free_port(0, 1)}"
        self.input, self.output = directory / "input.txt", directory / "output.txt"
        self.lines: list[str] = []
        self.input.touch()

    def request(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"{self.url}/connectors{path}", data, {"Content-Type": "application/json"}, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=REQUEST_SECONDS_MAX) as response:
            return json.loads(response.read() or "null")

    def task_states(self) -> dict[str, list[str]]:
        connectors = self.request("GET", "?expand=status")
        return {name: [task["state"] for task in connector["status"]["tasks"]] for name, connector in connectors.items()}

    def source_positions(self) -> list[int]:
        return [entry["offset"]["position"] for entry in self.request("GET", "/source/offsets")["offsets"]]

    def create_connectors(self, worker: jvm.Program) -> None:
        """Also creates and deletes a third connector, whose tombstones must keep it deleted."""
        sink = {"connector.class": "FileStreamSink", "topics": TOPIC}
        configs = {
            "source": {"connector.class": "FileStreamSource", "topic": TOPIC, "file": str(self.input)},
            "sink": {**sink, "file": str(self.output)},
            "deleted": {**sink, "file": str(self.output.with_name("deleted.txt"))},
        }
        worker.wait_for("the REST API", self.task_states, {})
        for name, config in configs.items():
            polling.retry(partial(self.request, "PUT", f"/{name}/config", config))
        worker.wait_for("the tasks to start", self.task_states, dict.fromkeys(configs, ["RUNNING"]))
        polling.retry(partial(self.request, "DELETE", "/deleted"))

    def append_lines(self) -> None:
        lines = [f"line {len(self.lines) + number:05}" for number in range(LINES_PER_ROUND)]
        with self.input.open("a") as file:
            file.writelines(f"{line}\n" for line in lines)
        self.lines += lines

    def wait_for_copy(self, worker: jvm.Program) -> None:
        """Waits until both connectors have committed all input, and checks that each line arrived once."""
        worker.wait_for("the source's offset", self.source_positions, [self.input.stat().st_size])
        worker.wait_for("the sink's offsets", partial(self.client.lag, "connect-sink", TOPIC), {})
        copied = sorted(self.output.read_text().splitlines())
        assert copied == self.lines, f"the sink wrote {len(copied)} lines, {len(set(copied))} distinct, of {len(self.lines)}"
        worker.wait_for("the connectors", self.task_states, {"source": ["RUNNING"], "sink": ["RUNNING"]})


def run(cluster: Cluster, directory: Path) -> str:
    client = Client(cluster.bootstrap)
    client.create(TOPIC)
    pipeline = Pipeline(client, directory)
    converters = dict.fromkeys(["key.converter", "value.converter"], "org.apache.kafka.connect.storage.StringConverter")
    plugins = directory / "plugins"
    shutil.copytree(jvm.libraries("file-connectors"), plugins / "file")
    properties = {"bootstrap.servers": cluster.bootstrap, "group.id": "connect", "listeners": pipeline.url, "plugin.path": plugins}
    file = jvm.write_properties(directory / "worker.properties", {**properties, **STORAGE, **converters})

    with jvm.running("connect", directory / "first.log", WORKER, file) as worker:
        pipeline.create_connectors(worker)
        # The second commit supersedes the first, which gives the cleaner work.
        for _ in range(2):
            pipeline.append_lines()
            pipeline.wait_for_copy(worker)
    remaining = client.compact(STORAGE.values())
    pipeline.append_lines()
    with jvm.running("connect", directory / "restarted.log", WORKER, file) as worker:
        pipeline.wait_for_copy(worker)
    return f"resumed from {remaining} stored records and copied {len(pipeline.lines)} lines once each"
