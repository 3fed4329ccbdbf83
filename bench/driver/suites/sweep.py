"""`scripts/bench --sweep`."""

import argparse
import contextlib
import os
import statistics
from functools import partial
from typing import Any

from secure import SecureCluster

from driver import host, lab, report
from driver.clients import libraries
from driver.options import Parser, at_least, unique
from driver.rounds import Run, median
from driver.servers import Kafka, Server
from driver.suites.base import Suite
from driver.suites.secured_brokers import SecuredLab
from driver.sweep_cells import Cell, covering_cells
from driver.warm_up import Loads

SERVERS = ["millrace", "kafka"]
CPU = "cpu_seconds_per_gigabyte"
COLUMNS = {"CPU s/GB": CPU, "Server cores": "server_cores", "Client core": "client_core_load", "Share of the load": "completed"}
TITLES = ["Client", "Codec", "Record bytes", "Partitions", "Producers", "acks", "TLS", "Consumers", "Shards", "Replicas"]
BATCH_BYTES_MAX = 10_000_000
JAVA_LEAD_IN_FACTOR = 2
KAFKA_SETTINGS = """listeners=PLAINTEXT://127.0.0.1:{port},SSL://127.0.0.1:{secured}{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port},SSL://127.0.0.1:{secured}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL
ssl.cipher.suites=TLS_AES_128_GCM_SHA256
ssl.keystore.type=PEM
ssl.keystore.location={keystore}
"""


def tls_port(port: int, brokers: int) -> int:
    """After the plaintext ports of all brokers, and that of Kafka's controller."""
    return port + brokers + 1


class SweepLab(SecuredLab):
    """Each broker has a TLS listener too. Replication is not encrypted."""

    def new_cluster(self, port: int, brokers: int) -> Any:
        cluster = SecureCluster({"PLAINTEXT": "PLAINTEXT", "SSL": "SSL"}, brokers, shards=self.shards)
        cluster.ca = self.ca
        cluster.certificate = self.certificate
        cluster.port = port
        for index in range(brokers):
            cluster.ports["PLAINTEXT", index + 1] = port + index
            cluster.ports["SSL", index + 1] = tls_port(port + index, brokers)
        return cluster

    def start_kafka(self, stack: contextlib.ExitStack, port: int, brokers: int) -> Kafka:
        self.kafka_ports = range(port, port + brokers)
        return super().start_kafka(stack, port, brokers)

    def kafka_settings(self, port: int) -> str:
        controller = f",CONTROLLER://127.0.0.1:{self.kafka_ports.stop}" if port == self.kafka_ports.start else ""
        secured = tls_port(port, len(self.kafka_ports))
        return KAFKA_SETTINGS.format(port=port, secured=secured, controller=controller, keystore=self.certificate.keystore)


class Sweep(Suite):
    """Compares the CPU cost of Millrace and Apache Kafka at fixed rates, over all pairs of client, codec, record size, partitions,
    producers, acks, TLS, consumers, shards and replicas."""

    name = "sweep"
    lab_class = SweepLab
    lab: SweepLab
    server_cores = host.CORES[:1]

    def parse(self, parser: Parser, arguments: list[str]) -> argparse.Namespace:
        cells = dict(enumerate(covering_cells(), 1))
        meaning = f"run only this cell, 1 to {len(cells)}; may be repeated"
        parser.add_argument("--only", action="append", type=at_least(1), choices=cells, metavar="CELL", help=meaning)
        parser.servers([*SERVERS, "millrace-cached"])
        parser.baseline()
        parser.rounds(1, warm_up_seconds=180)
        parser.number("--seconds", 4, "duration of a run")
        parser.number("--lead-in-seconds", 2, "unmeasured load before each run")
        options = parser.parse_args(arguments)
        options.cells = {str(number): cells[number] for number in sorted(options.only or cells)}
        options.servers = unique(options.server or SERVERS) + ["baseline"] * bool(options.baseline)
        return options

    def warm_up_loads(self, kafka: Kafka) -> Loads:
        """Many small requests with each codec. Each cell also has an unmeasured run."""

        def cost(cell: Cell) -> float:
            return float(self.load(kafka, cell, {})[CPU])

        cells = [Cell("franz-go", codec, 1000, 16, 50, "all", True, 10, 1, kafka.brokers) for codec in ("none", "gzip", "lz4")]
        cells += [cells[0]._replace(codec=codec, tls=False) for codec in ("snappy", "zstd")]
        return {cell.codec: partial(cost, cell) for cell in cells}

    def run(self) -> None:
        for number, cell in self.options.cells.items():
            report.progress(f"cell {number}: {cell}")
            self.lab.shards = cell.shards
            self.lab.stop_all_but(["kafka"])
            if "kafka" in self.options.servers:
                self.lab.server("kafka", cell.replicas).drop_topic()
                self.measure(cell, "kafka")
            self.compare(number, self.options.servers, COLUMNS, partial(self.measure, cell), cell.replicas)
            self.save()

    def measure(self, cell: Cell, name: str) -> Run:
        """Both servers keep their topics, so later rounds include the write-back of earlier ones."""
        try:
            return self.load(self.lab.server(name, cell.replicas), cell, lab.SERVERS[name].configs)
        except RuntimeError as error:
            return {"error": str(error)}

    def load(self, server: Server, cell: Cell, configs: dict[str, str]) -> Run:
        workload = cell.workload
        server.use_topic(cell.partitions, cell.replicas, configs | {"max.message.bytes": str(BATCH_BYTES_MAX)})
        flags: dict[str, object] = {"open_loop": False}
        if cell.record_bytes > 1_000_000:
            flags["batch_bytes"] = BATCH_BYTES_MAX
        if cell.tls:
            flags |= {"address": f"127.0.0.1:{tls_port(server.port, server.brokers)}", "ca": self.lab.ca.cert}
        os.sync()
        lead_in_seconds = self.options.lead_in_seconds * (JAVA_LEAD_IN_FACTOR if cell.client == "java" else 1)
        run = libraries.measure(server, workload, self.options.seconds, lead_in_seconds, self.lab.scratch, **flags)
        if not run["count"]:
            raise RuntimeError("the client completed nothing")
        return run | {"completed": (run["count"] + run["consumed"]) / (1 + cell.fan_out) / run["seconds"] / workload.rate}

    def tables(self) -> str:
        rows = []
        ratios = []
        for number, runs in self.runs.items():
            costs = {name: median(runs.get(name, []), CPU) for name in self.options.servers}
            ours = costs.get("millrace")
            theirs = costs.get("kafka")
            ratio = ours / theirs if ours and theirs else None
            ratios += [ratio] if ratio else []
            completed = " / ".join(report.number(median(runs.get(name, []), "completed")) for name in costs)
            rows.append([number, *map(str, self.options.cells[number]), *map(report.number, [*costs.values(), ratio]), completed])
        titles = ["Cell", *TITLES, *(f"CPU s/GB: {name}" for name in self.options.servers), "Against Kafka", "Share of the load"]
        summary = f"\n\nAgainst Kafka: median {statistics.median(ratios):.2f}, worst {max(ratios):.2f}" if ratios else ""
        return report.table(titles, rows) + summary
