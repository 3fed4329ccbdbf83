"""`scripts/bench --registry`."""

import argparse
import contextlib
import http.client
import json
import os
import random
import shlex
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import free_port, wait_until
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from launcher import Server as Process

from driver import host, report
from driver.options import Parser
from driver.rounds import Run, interleaved
from driver.servers import Kafka, Server
from driver.suites.base import Suite
from driver.warm_up import Loads

SECONDS_MAX = 300
LISTINGS = 8
HEADERS = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
COLUMNS = {
    "Start, ms": "start_ms",
    "By id, per CPU second": "by_id",
    "Latest version, per CPU second": "latest",
    "By text, per CPU second": "by_text",
    "First new schema, ms": "first_ms",
    "Peak memory (RSS), MiB": "mebibytes",
}

Request = tuple[str, str | None, int]


class Registry(Suite):
    """Measures a schema registry's start, lookups and memory, with Avro schemas of about 1 kB in one Millrace broker.

    One client sends random lookups one after another, after a pass of the same length that is not measured.
    The CPU time is that of the registry and the broker. The peak memory includes eight listings of all schemas at once."""

    name = "registry"

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        parser.number("--rounds", 3, "starts of each registry")
        parser.number("--schemas", 10_000, "schemas", 10)
        parser.number("--versions", 10, "schemas of each subject")
        parser.number("--lookups", 5_000, "lookups of each kind")
        parser.add_argument("--karapace", type=shlex.split, metavar="COMMAND", help="also measure the Karapace that this command starts")
        return parser.parse_args(arguments)

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        return {}

    def run(self) -> None:
        broker = self.lab.server("millrace")
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        admin.create_topics([NewTopic("_schemas", 1, 1, config={"cleanup.policy": "compact"})])["_schemas"].result(SECONDS_MAX)
        versions = self.options.versions
        count = self.options.schemas // versions * versions
        producer = Producer({"bootstrap.servers": broker.bootstrap})
        for schema_id in range(1, count + 1):
            key = {"keytype": "SCHEMA", "subject": subject(schema_id, versions), "version": (schema_id - 1) % versions + 1, "magic": 1}
            value = {"subject": key["subject"], "version": key["version"], "id": schema_id, "schema": schema(schema_id), "deleted": False}
            producer.produce("_schemas", json.dumps(value), json.dumps(key, separators=(",", ":")))
        assert producer.flush(SECONDS_MAX) == 0, "the schemas should be stored"
        names = ["millrace", "karapace"] if self.options.karapace else ["millrace"]
        for number, name in interleaved(names, self.options.rounds):
            self.record("lookups", name, number, self.measure(broker, count, name), COLUMNS)

    @contextlib.contextmanager
    def started(self, name: str, broker: Server, port: int) -> Iterator[Process]:
        settings = {"bootstrap_uri": broker.bootstrap, "host": "127.0.0.1", "advertised_hostname": "127.0.0.1", "port": port}
        settings |= {"karapace_registry": "true", "log_level": "WARNING"}
        environment = os.environ | {f"KARAPACE_{key}".upper(): str(value) for key, value in settings.items()}
        own = [Path(os.environ["MILLRACE_BIN"], "millrace"), "registry", "serve", "-b", broker.bootstrap, f"--listen=127.0.0.1:{port}"]
        with host.on_cores(self.server_cores):
            process = Process(
                own if name == "millrace" else self.options.karapace, self.options.out / f"registry-{name}.log", env=environment
            )
        with process:
            yield process

    def measure(self, broker: Server, count: int, name: str) -> Run:
        port = free_port(0, 1)
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS_MAX)
        began = time.monotonic()
        with self.started(name, broker, port) as process, contextlib.closing(connection):
            wait_until(lambda: has_loaded(connection, count), "the last schema", SECONDS_MAX, 0.01)
            run: Run = {"start_ms": 1000 * (time.monotonic() - began)}
            began = time.monotonic()
            new = {"schema": json.dumps({"type": "record", "name": f"New{time.time_ns()}", "fields": []})}
            connection.request("POST", f"/subjects/new{time.time_ns()}/versions", json.dumps(new), HEADERS)
            assert "id" in json.load(connection.getresponse()), f"a registration of {name} has failed"
            run["first_ms"] = 1000 * (time.monotonic() - began)
            pids = [process.pid, *broker.broker_pids]
            draw = random.Random(1)
            for kind in ("by_id", "latest", "by_text"):
                for _ in ("warm-up", "measured"):
                    before = host.cpu_seconds(pids)
                    for _ in range(self.options.lookups):
                        wanted = request(kind, draw.randint(1, count), self.options.versions)
                        assert look_up(connection, wanted), f"a lookup of {name} has failed"
                    run[kind] = self.options.lookups / (host.cpu_seconds(pids) - before)
            with ThreadPoolExecutor(LISTINGS) as pool:
                assert min(pool.map(listed_bytes, [port] * LISTINGS)) > count * len(schema(1)), "a listing is incomplete"
            status = dict(line.split(":", 1) for line in Path(f"/proc/{process.pid}/status").read_text().splitlines())
            return run | {"mebibytes": int(status["VmHWM"].split()[0]) / 1024}

    def tables(self) -> str:
        rows = ([name, *report.medians(runs, COLUMNS)] for name, runs in self.runs.get("lookups", {}).items())
        return report.table(["Registry", *COLUMNS], rows)


def listed_bytes(port: int) -> int:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS_MAX)) as connection:
        connection.request("GET", "/schemas")
        response = connection.getresponse()
        return sum(map(len, iter(lambda: response.read(1 << 20), b"")))


def subject(schema_id: int, versions: int) -> str:
    return f"topic{(schema_id - 1) // versions}-value"


def schema(schema_id: int) -> str:
    fields = [{"name": f"field{number}", "type": ["null", "string"], "default": None} for number in range(12 + (schema_id - 1) % 10)]
    return json.dumps({"type": "record", "name": f"Event{schema_id}", "fields": fields}, separators=(",", ":"))


def request(kind: str, schema_id: int, versions: int = 1) -> Request:
    """The path, the body, and the id whose schema the response must have."""
    if kind == "by_id":
        return f"/schemas/ids/{schema_id}", None, schema_id
    if kind == "latest":
        return f"/subjects/{subject(schema_id, versions)}/versions/latest", None, (schema_id + versions - 1) // versions * versions
    return f"/subjects/{subject(schema_id, versions)}", json.dumps({"schema": schema(schema_id)}), schema_id


def look_up(connection: http.client.HTTPConnection, wanted: Request) -> bool:
    path, body, schema_id = wanted
    connection.request("POST" if body else "GET", path, body and body.encode(), HEADERS)
    return f'Event{schema_id}\\"'.encode() in connection.getresponse().read()


def has_loaded(connection: http.client.HTTPConnection, last_id: int) -> bool:
    try:
        return look_up(connection, request("by_id", last_id))
    except OSError:
        connection.close()
        return False
