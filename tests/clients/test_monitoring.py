"""What Prometheus gets from a cluster, and the alert rules, dashboard and docs that depend on it."""

import gzip
import os
import re
import signal
import subprocess
import urllib.error
import urllib.request

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import metrics_reference
from cluster import ROOT, wait_until
from metrics_reference import families, samples
from release_cluster import ReleaseCluster, current_programs
from release_data import commit, finish, produce, set_default
from registries import serving
from secure import Client, Closed, SecureCluster

REFERENCE = ROOT / "docs/reference/metrics.md"
RULES = ROOT / "deploy/prometheus"
FROM_CONTROLLER = "/metrics?offsets=controller"
CURRENT, OLDEST = "kafka_topic_partition_current_offset", "kafka_topic_partition_oldest_offset"
# The topic has two partitions with two replicas. Each has 50 records, of which the first partition's first 10 are deleted.
SUMS = {
    CURRENT: 100,
    OLDEST: 10,
    "kafka_brokers": 2,
    "kafka_topic_partitions": 2,
    "kafka_topic_partition_replicas": 4,
    "kafka_topic_partition_in_sync_replica": 4,
    "kafka_topic_partition_under_replicated_partition": 0,
    "kafka_consumergroup_lag": 30,
    "kafka_consumergroup_members": 1,
}
JMX_SUMS = {
    "kafka_cluster_partition_replicascount": 4,
    "kafka_cluster_partition_atminisr": 2,
    "kafka_cluster_partition_underminisr": 0,
    "kafka_controller_kafkacontroller_activecontrollercount": 1,
    "kafka_controller_kafkacontroller_globalpartitioncount": 2,
    "kafka_log_log_logendoffset": 200,
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ReleaseCluster(current_programs(), tmp_path_factory.mktemp("monitoring")) as cluster:
        cluster.start_all()
        set_default(cluster, "group.initial.rebalance.delay.ms", "0")
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        finish(admin.create_topics([NewTopic("t", 2, 2, config={"min.insync.replicas": "2", "max.message.bytes": "50000"})]))
        produce(cluster.bootstrap, "t", 2, 50)
        finish(admin.delete_records([TopicPartition("t", 0, 10)]))
        commit(cluster.bootstrap, "g", TopicPartition("t", 0, 20))
        member = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "g", "enable.auto.commit": False})
        member.subscribe(["t"])
        assert wait_until(lambda: member.poll(1), "a record").error() is None
        yield cluster
        member.close()


def pages(cluster, path="/metrics", kind=None):
    return [cluster.http(*process, path) or "" for process in cluster.processes if kind in (None, process[0])]


def sums(texts, names):
    found = {}
    for name, _, value in samples("".join(texts)):
        if name in names:
            found[name] = found.get(name, 0) + value
    return found


def wait_for_sums(cluster, path, expected):
    try:
        wait_until(lambda: sums(pages(cluster, path), expected) == expected, "the sums", seconds=30, every=0.5)
    except AssertionError:
        assert sums(pages(cluster, path), expected) == expected


@pytest.mark.parametrize("path", ["/metrics", FROM_CONTROLLER])
def test_sums_over_all_processes_count_everything_once(cluster, path):
    wait_for_sums(cluster, path, SUMS | JMX_SUMS)


def test_one_target_has_the_whole_kafka_exporter_view(cluster):
    wait_until(lambda: SUMS in [sums([page], SUMS) for page in pages(cluster, FROM_CONTROLLER)], "the view", seconds=30, every=0.5)


def test_failed_requests_are_counted_by_topic(cluster):
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    producer.produce("t", b"x" * 60_000, partition=0)
    assert producer.flush(30) == 0
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "unused", "auto.offset.reset": "error"})
    consumer.assign([TopicPartition("t", 0, 1000)])
    assert wait_until(lambda: consumer.poll(1), "an error").error()
    consumer.close()
    wait_for_sums(cluster, "/metrics", {f"kafka_server_brokertopicmetrics_failed{api}requests_total": 1 for api in ["produce", "fetch"]})


@pytest.mark.parametrize("kind", ["broker", "controller"])
def test_a_page_is_compressed_for_scrapers_that_accept_gzip(cluster, kind):
    url = f"http://{cluster.metrics_address(kind, 1)}/metrics"
    for accepted, encoding in [("gzip", "gzip"), ("zstd, GZIP;q=0.5", "gzip"), ("gzip; q=0.0", None), ("identity", None)]:
        with urllib.request.urlopen(urllib.request.Request(url, headers={"Accept-Encoding": accepted}), timeout=30) as response:
            assert response.headers["Content-Encoding"] == encoding
            assert response.headers["Content-Type"].startswith("text/plain; version=0.0.4")
            assert b"\nmillrace_build_info{" in (gzip.decompress(response.read()) if encoding else response.read())
    with pytest.raises(urllib.error.HTTPError, match="400"):
        urllib.request.urlopen(f"{url}?offsets=both", timeout=30)


def page_of_a_secured_broker():
    """Most security metrics have no series before their first event."""
    with SecureCluster({"CLIENT": "SASL_SSL"}, authorizer=True) as secured:
        with secured.connect(user="alice", mechanism="OAUTHBEARER") as denied:
            denied.call("DescribeLogDirs", 4, topics=None)
            # Within the tolerated clock skew, so the login succeeds and its session is over at once.
            denied.login("OAUTHBEARER", "", secured.signer.token("alice", seconds=-1))
            with pytest.raises(Closed):
                denied.call("DescribeLogDirs", 4, topics=None)
        with Client(secured.port) as plaintext, pytest.raises(Closed):
            plaintext.call("ApiVersions", 0)
        wait_until(lambda: secured.metric("millrace_tls_handshake_failures_total"), "a failed handshake")
        return secured.http("broker", 1, "/metrics")


def start_share_group(cluster, offset, brokers=(1, 2)):
    """True if one of the brokers is its coordinator and has taken the offset."""
    topics = [{"topic_name": "t", "partitions": [{"partition_index": 0, "start_offset": offset}]}]
    for number in brokers:
        with Client(int(cluster.listen_address("broker", number).rpartition(":")[2])) as client:
            if client.call("AlterShareGroupOffsets", 0, group_id="queue", topics=topics)["error_code"] == 0:
                return True
    return False


def test_the_reference_is_current(cluster):
    wait_for_sums(cluster, FROM_CONTROLLER, SUMS)
    wait_until(lambda: start_share_group(cluster, 45), "a share group")
    wait_for_sums(cluster, FROM_CONTROLLER, {"millrace_share_group_lag": 5})
    brokers, controllers = pages(cluster, kind="broker"), pages(cluster, FROM_CONTROLLER, "controller")
    with serving(cluster.bootstrap, cluster.logs / "registry.log") as registry:
        registry.get("/subjects")
        registries = [registry.exchange("GET", "/metrics")[1].decode()]
    # Connection failures have no series before the first one.
    cluster.stop("broker", 2, signal.SIGKILL)
    wait_until(lambda: "millrace_replication_connection_failures_total" in cluster.http("broker", 1, "/metrics"), "a failure", every=0.2)
    brokers += [*pages(cluster, kind="broker"), page_of_a_secured_broker()]
    text = metrics_reference.render(families(brokers), families(controllers), families(registries))
    if os.environ.get("MILLRACE_WRITE_DOCS") == "1":
        REFERENCE.write_text(text)
    assert REFERENCE.read_text() == text, "run this file with MILLRACE_WRITE_DOCS=1"


def test_offsets_are_still_counted_once_after_a_failover(cluster):
    if ("broker", 2) in cluster.processes:
        cluster.stop("broker", 2, signal.SIGKILL)
    expected = {CURRENT: 100, "kafka_cluster_partition_underminisr": 2, "kafka_topic_partition_under_replicated_partition": 2}
    wait_for_sums(cluster, "/metrics", expected)


def test_a_new_controller_exports_no_lag_until_it_knows_the_offsets(cluster):
    lag = "kafka_consumergroup_lag_sum"
    wait_for_sums(cluster, "/metrics", {lag: 30})
    leader = next(process for process in cluster.processes if lag in cluster.http(*process, "/metrics"))
    cluster.stop(*leader, signal.SIGKILL)
    assert wait_until(lambda: sums(pages(cluster, kind="controller"), [lag]), "the lag") == {lag: 30}


def test_groups_beyond_the_series_limit_keep_their_totals(cluster):
    commit(cluster.bootstrap, "abandoned", TopicPartition("t", 0, 10))
    wait_until(lambda: start_share_group(cluster, 45, brokers=[1]), "a share group")
    for process in [it for it in cluster.processes if it[0] == "controller"]:
        cluster.stop(*process, signal.SIGKILL)
    for number in (1, 2, 3):
        cluster.start("controller", number, "--metrics-series-max", "1")
    # The group with a member keeps its topic, although the other one has more lag.
    lags = {"kafka_consumergroup_lag_sum": 30, "millrace_consumer_group_total_lag": 30 + 40, "millrace_share_group_total_lag": 5}
    wait_for_sums(cluster, "/metrics", lags)
    found = samples("".join(pages(cluster, kind="controller")))
    omitted = {labels["detail"]: value for name, labels, value in found if name == "millrace_controller_omitted_series"}
    assert omitted == {"group": 0, "group_topic": 3, "group_partition": 4, "partition": 10}
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    finish(admin.delete_consumer_groups(["abandoned"]))


def test_partition_series_can_be_switched_off(cluster):
    for process in list(cluster.processes):
        cluster.stop(*process, signal.SIGKILL)
    for process in [("controller", 1), ("controller", 2), ("broker", 1)]:
        cluster.start(*process, "--partition-metrics", "false")
    expected = {"kafka_topic_partitions": 2, "kafka_consumergroup_current_offset_sum": 20, "kafka_server_replicamanager_partitioncount": 2}
    wait_for_sums(cluster, FROM_CONTROLLER, expected)
    assert [name for name, labels, _ in samples("".join(pages(cluster, FROM_CONTROLLER))) if "partition" in labels] == []


@pytest.mark.parametrize("command", ["check config prometheus.yml", "test rules alerts_test.yml"])
def test_promtool_accepts_the_rules(command):
    done = subprocess.run(["promtool", *command.split()], cwd=RULES, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_has_a_rule_test_and_a_troubleshooting_section():
    alerts = re.findall(r"- alert: (\w+)", (RULES / "alerts.yml").read_text())
    assert alerts
    assert re.findall(r"- name: (\w+)", (RULES / "alerts_test.yml").read_text()) == alerts
    assert re.findall(r"^### (Millrace\w+)$", (ROOT / "docs/troubleshooting.md").read_text(), re.MULTILINE) == alerts


def test_every_metric_that_is_defined_or_queried_is_in_the_reference():
    name = r"(?:millrace|kafka|process)_[a-z_]*[a-z]"
    named = set()
    for page in ROOT.glob("docs/operate/*.md"):
        named |= set(re.findall(rf"`({name})`", page.read_text()))
    for file in [RULES / "alerts.yml", ROOT / "deploy/grafana/millrace.json", ROOT / "docs/troubleshooting.md"]:
        named |= {it.removesuffix("_bucket") for it in re.findall(rf"\b{name}\b", file.read_text())}
    for folder in ["dataplane", "controlplane/src", "controlplane/api/src", "common"]:
        for file in (ROOT / folder).rglob("*.rs"):
            # A name followed by its help text.
            named |= set(re.findall(rf'"({name})",\s*"[A-Z0-9][^"]* ', file.read_text()))
    assert sorted(named - set(re.findall(rf"`({name})`", REFERENCE.read_text()))) == []
