"""Runs the queries of Grafana dashboards against a real Prometheus that scrapes a loaded cluster, then kills servers.

    tests/.venv/bin/python tests/clients/dashboards.py [--port P] [DASHBOARD.json ...]

Millrace's own dashboard is always checked. Exits with 1 if a query or a variable returns nothing, if the wrong alerts fire without two
brokers, or if kafka_exporter's series change their labels when another controller takes over.
"""

import argparse
import contextlib
import json
import re
import shutil
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import ROOT, Cluster, wait_until
from registries import record, serving
from release_data import finish

# These come from the JVM, cAdvisor and the kubelet.
FOREIGN = re.compile(r"\b(jvm|container|kubelet)_\w+\{")
EXPECTED_ALERTS = {
    "MillraceBrokerDown",
    "MillraceBrokerFenced",
    "MillraceOfflinePartitions",
    "MillraceUnderMinIsr",
    "MillraceUnderReplicated",
}
LOAD_SECONDS = 20


class Prometheus:
    def __init__(self, port: int) -> None:
        self.address = f"127.0.0.1:{port}"

    @contextlib.contextmanager
    def scraping(self, cluster: Cluster, registry: str) -> Iterator[None]:
        """Runs with the shipped configuration. Only the targets and the intervals differ."""
        directory = shutil.copytree(ROOT / "deploy/prometheus", cluster.data / "prometheus")
        config = directory / "prometheus.yml"
        kinds = iter(["broker", "controller"])

        def targets(_: object) -> str:
            if not (kind := next(kinds, None)):
                return f'targets: ["{registry}"]'
            return "targets: " + json.dumps([f"127.0.0.1:{cluster.metrics_port(kind, number)}" for number in (1, 2, 3)])

        config.write_text(re.sub(r"targets: \[.*\]", targets, config.read_text()).replace("interval: 15s", "interval: 3s"))
        flags = [f"--config.file={config}", f"--storage.tsdb.path={directory / 'data'}", f"--web.listen-address={self.address}"]
        process = subprocess.Popen(["prometheus", "--log.level=warn", *flags])
        try:
            yield
        finally:
            process.terminate()
            process.wait()

    def query(self, expression: str) -> list[dict[str, str]]:
        """The labels of each result that is a number."""
        url = f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return [it["metric"] for it in json.load(response)["data"]["result"] if it["value"][1] != "NaN"]

    def firing(self) -> set[str]:
        return {it["alertname"] for it in self.query('ALERTS{alertstate="firing"}')}


@contextlib.contextmanager
def load(bootstrap: str) -> Iterator[None]:
    """A producer and a consumer group on a replicated topic, and a topic with one replica on each broker."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    finish(admin.create_topics([NewTopic("orders", 6, 3, config={"min.insync.replicas": "2"}), NewTopic("single", 3, 1)]))
    stop = threading.Event()

    def work() -> None:
        producer = Producer({"bootstrap.servers": bootstrap})
        consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "billing", "auto.commit.interval.ms": 1000})
        consumer.subscribe(["orders"])
        while not stop.wait(0.1):
            for number in range(60):
                producer.produce("orders", b"x" * 1000, partition=number % 6)
            producer.flush(5)
            consumer.consume(1000, 0)
        consumer.close()

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\{?(\w+)\}?", lambda match: variables.get(match[1], match[0]), text)


def options(prometheus: Prometheus, variable: dict[str, Any], variables: dict[str, str]) -> list[str]:
    """What Grafana lists for a template variable."""
    query = variable["query"]
    query = expand(query["query"] if isinstance(query, dict) else query, variables)
    if match := re.fullmatch(r"label_values\((.*), *(\w+)\)", query):
        values = [labels.get(match[2], "") for labels in prometheus.query(match[1])]
    else:
        results = prometheus.query(query.removeprefix("query_result"))
        values = [",".join(f'{name}="{value}"' for name, value in labels.items()) for labels in results]
    if pattern := expand(variable.get("regex", ""), variables).strip("/"):
        values = [found[1] for value in values if (found := re.search(pattern, value))]
    return sorted(set(values) - {""})


def expressions(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        if value.get("expr"):
            yield value["expr"]
        value = list(value.values())
    if isinstance(value, list):
        for inner in value:
            yield from expressions(inner)


def check(prometheus: Prometheus, file: Path) -> bool:
    dashboard = json.loads(file.read_text())
    variables = {"__rate_interval": "1m"}
    empty_variables = []
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            values = options(prometheus, variable, variables)
            if not values:
                empty_variables.append(f"${variable['name']}")
            elif variable.get("includeAll"):
                variables[variable["name"]] = variable.get("allValue") or f"({'|'.join(values)})"
            else:
                variables[variable["name"]] = values[0]
    queries = list(expressions(dashboard))
    ours = [query for query in queries if not FOREIGN.search(query)]
    empty = [query for query in ours if not prometheus.query(expand(query, variables))]
    print(f"{file.name}: {len(ours) - len(empty)} of {len(ours)} queries return data; {len(queries) - len(ours)} need a JVM or Kubernetes")
    for query in empty_variables + empty:
        print(f"  no data: {query}")
    return not empty_variables and not empty


def check_alerts(prometheus: Prometheus, cluster: Cluster) -> bool:
    before = prometheus.firing()
    print(f"alerts of the healthy cluster: {sorted(before)}", flush=True)
    cluster.kill("broker", 2)
    cluster.kill("broker", 3)
    with contextlib.suppress(AssertionError):
        wait_until(lambda: prometheus.firing() >= EXPECTED_ALERTS, "the alerts", seconds=180, every=3)
    after = prometheus.firing()
    print(f"alerts without two brokers: {sorted(after)}")
    return not before and after == EXPECTED_ALERTS


def check_failover(prometheus: Prometheus, cluster: Cluster) -> bool:
    before = prometheus.query("kafka_brokers")
    cluster.kill("controller", cluster.raft_leader("offsets"))
    since = time.time() + 1
    after = wait_until(lambda: prometheus.query(f"kafka_brokers and timestamp(kafka_brokers) > {since}"), "a new leader", every=1)
    print(f"instance before and after a controller failover: {[it['instance'] for it in before + after]}")
    return before == after


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--port", type=int, help="the first broker's port; Prometheus listens 9 above it")
    parser.add_argument("dashboards", nargs="*", type=Path)
    arguments = parser.parse_args()
    cluster = Cluster(controllers=3, brokers=3)
    cluster.port = arguments.port or cluster.port
    prometheus = Prometheus(cluster.port + 9)
    try:
        cluster.run()
        with serving(cluster.all_brokers, cluster.logs / "registry.log") as registry, prometheus.scraping(cluster, registry.address):
            registry.register("orders-value", record())
            with load(cluster.bootstrap):
                time.sleep(LOAD_SECONDS)
                results = [check(prometheus, file) for file in [ROOT / "deploy/grafana/millrace.json", *arguments.dashboards]]
            results += [check_alerts(prometheus, cluster), check_failover(prometheus, cluster)]
    finally:
        cluster.stop()
        cluster.remove()
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
