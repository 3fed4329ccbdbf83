"""Runs the `millrace` commands of the manual's runbooks as written, in a terminal and through a profile, on a SASL_SSL cluster."""

import json
import os
import pty
import re
import shlex
import shutil
import signal
import subprocess
import textwrap
from unittest import mock

import confluent_kafka
import pytest

from cluster import ROOT, wait_until
from millrace_command import SECONDS_MAX, program
from secure import ADMIN, SecureCluster, password_of

PAGES = ["operate/cluster", "operate/recovery", "use/groups", "use/transactions", "secure/authorization"]
ORDERS = ("orders", "-p", 4, "-r", 3)
RETIRED_BROKER = 3


class Runbooks:
    """The pages' `millrace` and `systemctl` lines by heading, and the cluster that they run on."""

    def __init__(self, cluster):
        self.cluster, self.lines = cluster, {}
        for page in PAGES:
            for section in re.split(r"^#+ ", (ROOT / "docs" / f"{page}.md").read_text(), flags=re.MULTILINE):
                text = "".join(map(textwrap.dedent, re.findall(r"```sh\n(.*?) *```", section, flags=re.DOTALL))).replace("\\\n", "")
                if lines := re.findall(r"^ *((?:millrace|systemctl) .*?)(?: &&)?$", text, flags=re.MULTILINE):
                    self.lines[section.partition("\n")[0]] = lines
        self.environment = {"XDG_CONFIG_HOME": str(cluster.data / "config"), "PATH": os.environ["PATH"]}
        self.settings = {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(cluster.ca.cert),
            "sasl.mechanisms": "SCRAM-SHA-256",
            "sasl.username": ADMIN,
            "sasl.password": password_of(ADMIN),
        }
        self.properties = cluster.data / "admin.properties"
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in self.settings.items()))

    def execute(self, *arguments, **options):
        command = [str(program()), *map(str, arguments)]
        options |= {"env": self.environment, "cwd": self.cluster.data}
        return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX, **options)

    def output(self, *arguments, stdin=""):
        done = self.execute(*arguments, input=stdin)
        assert done.returncode == 0, done
        return done.stdout

    def result(self, *arguments):
        return json.loads(self.output(*arguments, "--json"))

    def error(self, *arguments):
        done = self.execute(*arguments, input="")
        assert done.returncode == 1, done
        return done.stderr

    def in_terminal(self, arguments, reply):
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, reply)
            return self.execute(*arguments, stdin=terminal)
        finally:
            os.close(keyboard)
            os.close(terminal)

    def follow(self, heading, systemctl=None, before=None):
        """Returns each command's output. `before` maps a part of a line to what happens before that line."""
        outputs = []
        for line in self.lines.pop(heading):
            for part, action in (before or {}).items():
                if part in line:
                    action()
            if line.startswith("systemctl"):
                systemctl()
                continue
            line = re.sub(r"millrace-(\d)\.example\.com:12092", lambda it: self.cluster.listen_address("controller", int(it[1])), line)
            line = re.sub(r"millrace-(\d)\.example\.com:9093", lambda it: self.cluster.address("CLIENT", int(it[1])), line)
            line = line.replace("/etc/millrace/secret", str(self.cluster.secret_file)).replace("$ID", str(RETIRED_BROKER))
            done = self.in_terminal(shlex.split(line, comments=True)[1:], b"y\n")
            assert done.returncode == 0, done
            outputs.append(done.stdout)
        return outputs

    def producer(self, **settings):
        return confluent_kafka.Producer({"bootstrap.servers": self.cluster.bootstrap, **self.settings, **settings})

    def partitions(self, topic="orders"):
        return self.result("topic", "describe", topic)["partitions"]


@pytest.fixture(scope="module")
def book():
    # Other tests run `millrace dev` in /tmp, which makes the current profile ambiguous below it.
    with mock.patch("tempfile.tempdir", "/var/tmp"):
        cluster = SecureCluster({"CLIENT": "SASL_SSL"}, brokers=4, controllers=3, authorizer=True)
    with cluster:
        for number in cluster.listeners:
            cluster.admin(number).close()
        book = Runbooks(cluster)
        book.follow("Connect")
        book.output("topic", "create", *ORDERS)
        for partition in range(4):
            book.output("topic", "produce", "orders", "-p", partition, stdin="".join(f"{it}\n" for it in range(2000)))
        yield book


def open_transaction(book, name, topic, value):
    producer = book.producer(**{"transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, value, partition=0)
    assert producer.flush(60) == 0
    return producer


def test_checks_and_configs(book):
    wait_until(lambda: book.execute("status").returncode == 0, "a healthy cluster")
    status, *_, sizes = book.follow("Check the cluster")
    assert "verdict: well" in status and "balancer on" in status
    assert len(sizes.splitlines()) == 1 + 4 * 3
    everyone, of_alice = book.follow("See the clients")
    assert f"User:{ADMIN}" in everyone and f"User:{ADMIN}" not in of_alice
    book.follow("Change configs")
    assert {"config": "log.retention.ms", "value": "86400000", "source": "cluster"} in book.result("cluster", "config", "--broker", 2)
    assert {"config": "num.partitions", "value": "6", "source": "broker"} in book.result("cluster", "config", "--broker", 2)
    assert "did you mean" in book.error("cluster", "config", "--set", "log.retentions.ms=1")


def test_a_profile_never_reaches_a_cluster_that_a_flag_names(book):
    assert book.result("profile", "list")[0]["current"]
    assert "uses TLS" in book.error("topic", "list", "--bootstrap", book.cluster.bootstrap)
    assert book.result("topic", "list", "--bootstrap", book.cluster.address("CLIENT", 2), "--profile", "production")
    assert "does not exist" in book.error("--profile", "staging", "topic", "list")


def test_a_named_profile_ignores_variables_and_a_bad_one_is_not_quoted(book, monkeypatch):
    monkeypatch.setitem(book.environment, "MILLRACE_BOOTSTRAP", book.cluster.listen_address("controller", 1))
    assert book.result("topic", "list", "--profile", "production")
    for text, reason in [("# A comment\nsasl.password=hunter2\n", "line 2 is not valid TOML"), ("", "it has none of")]:
        (book.cluster.data / "bad.toml").write_text(text)
        error = book.error("topic", "list", "--profile", "./bad.toml")
        assert reason in error and "hunter2" not in error


def test_a_misspelled_key_is_not_reported_as_unset(book):
    assert "possible values" in book.error("quota", "unset", "--user", "shop", "producer_rate")
    assert book.result("group", "config", "any", "--unset", "typo") == [{"config": "typo", "status": "was not set"}]


def test_quotas(book):
    book.follow("Client quotas")
    expected = {"user": "shop", "client_id": None, "ip": None, "quota": "producer_byte_rate", "limit": 10485760}
    assert book.result("quota", "list") == [expected]
    book.follow("Connections")


def test_acls(book):
    before = book.result("acl", "list")
    listed = book.follow("Manage ACLs")[-3]
    assert "User:etl" in listed and "User:shop" not in listed
    assert {it["principal"] for it in book.result("acl", "list") if it not in before} == {"User:billing", "User:*"}


def test_groups(book):
    book.output("topic", "consume", "orders", "--group", "workers", "--partition", "0,1", "--until-end")
    assert [it["committed"] for it in book.result("group", "describe", "workers")["partitions"]] == [2000, 2000]

    def check_offsets():
        assert [it["committed"] for it in book.result("group", "describe", "workers")["partitions"]] == [0, 42]
        assert book.result("group", "config", "workers") == [{"config": "consumer.session.timeout.ms", "value": "50000", "source": "group"}]

    book.follow("Manage groups", before={"group delete": check_offsets})


def test_a_streams_group_is_configured_and_described(book):
    """An empty group stands in for the application, which `test_streams.py` runs."""
    book.output("group", "reset-offsets", "word-count", "--topic", "orders", "--to-earliest", "--execute")
    assert "orders" in book.follow("Streams groups")[-1]
    assert book.result("group", "config", "word-count") == [{"config": "streams.num.standby.replicas", "value": "1", "source": "group"}]
    book.output("group", "delete", "word-count")


@pytest.mark.parametrize(
    ("heading", "key", "value"),
    [("The offsets topic", "offsets.topic.enable", "true"), ("Flink and idle ids", "transaction.max.timeout.ms", "3600000")],
)
def test_a_feature_is_configured_for_the_cluster(book, heading, key, value):
    book.follow(heading)
    assert {"config": key, "value": value, "source": "cluster"} in book.result("cluster", "config", "--broker", 2)
    book.output("cluster", "config", "--unset", key)


def test_deleting_records_asks_first(book):
    assert "up to 400 records" in book.error("topic", "trim", "orders", "--before", 100)
    assert "cancelled" in book.in_terminal(["topic", "trim", "orders", "--all"], b"\n").stderr
    assert "nothing was deleted" in book.error("topic", "trim", "orders", "--before", 2001, "--yes")
    assert [it["start_offset"] for it in book.partitions()] == [0] * 4
    book.follow("With one replica")
    assert [it["start_offset"] for it in book.partitions()] == [1500, 0, 0, 0]


def test_a_start_time_and_a_time_to_trim_select_by_timestamp(book):
    book.output("topic", "create", "timed", "-p", 1, "--config", "retention.ms=-1")
    producer = book.producer()
    for seconds in (1, 2, 3):
        producer.produce("timed", str(seconds), timestamp=1_700_000_000_000 + 1000 * seconds)
    assert producer.flush(60) == 0
    assert book.output("topic", "consume", "timed", "-e", "--start-time", "2023-11-14T23:13:22+01:00") == "2\n3\n"
    assert book.output("topic", "consume", "timed", "-e", "--start-time", "1h") == ""
    assert book.result("topic", "trim", "timed", "--before-time", 1_700_000_002_500, "--yes")[0]["start_offset"] == 2


def test_transactions(book):
    book.output("topic", "create", "payments", "-p", 1)
    open_transaction(book, "first", "payments", "committed").commit_transaction(60)
    fenced = open_transaction(book, "billing-1", "payments", "aborted")
    assert book.output("topic", "consume", "payments", "-e", "--read-committed") == "committed\n"
    listed, described, *_ = book.follow("Inspect and abort transactions")
    assert "billing-1" in listed and "first" not in listed and "payments-0" in described
    with pytest.raises(confluent_kafka.KafkaException):
        fenced.commit_transaction(60)
    hanging = open_transaction(book, "billing-1", "payments", "hanging")
    assert book.result("txn", "open", "payments")[0]["start_offset"] == 4
    book.follow("Abort a hanging transaction")
    assert book.result("txn", "open", "payments") == []
    hanging.abort_transaction(60)
    hanging.begin_transaction()
    hanging.produce("payments", "again", partition=0)
    hanging.commit_transaction(60)
    wait_until(lambda: book.output("topic", "consume", "payments", "-e", "--read-committed") == "committed\nagain\n", "the marker")
    assert book.output("topic", "consume", "payments", "-e", "--read-uncommitted") == "committed\naborted\nhanging\nagain\n"


def test_the_benchmark_and_the_smoke_tests_log_in(book):
    def run(program, *arguments):
        done = book.cluster.execute(program, *arguments, "--bootstrap", book.cluster.bootstrap, "--command-config", book.properties)
        assert done.returncode == 0, done

    run("broker", "smoke")
    run("bench", "smoke")
    run("bench", "produce", "--topic", "load", "--bytes", "5M", "--idempotence")
    run("bench", "consume", "--topic", "load")
    run("bench", "e2e", "--topic", "live", "--seconds", 1, "--records-per-second", 200)
    assert sum(it["end_offset"] for it in book.partitions("load")) > 0
    book.output("topic", "delete", "load", "live")


def test_reassignments(book):
    book.follow("Reassign replicas")
    assert all(sorted(it["replicas"]) == [1, 2, 3] for it in book.partitions())
    book.follow("Throttle a reassignment")
    # Cancelling needs a move that lasts.
    book.output("cluster", "config", "--set", "follower.replication.throttled.rate=1")
    before = book.partitions()[1]["replicas"]
    book.output("topic", "produce", "orders", "-p", 1, stdin=("x" * 100_000 + "\n") * 10)
    *_, moves, _ = book.follow("Move one partition")
    assert re.search(r"orders +1 ", moves)
    assert (book.partitions()[0]["replicas"], sorted(book.partitions()[1]["replicas"])) == ([3, 2, 1], sorted(before))
    assert "from 3 to 1" in book.error("partition", "move", "orders", "-p", 0, "--replicas", 1)
    book.output("topic", "alter", "orders", "--unset", "follower.replication.throttled.replicas")


def test_restart_and_elections(book):
    cluster = book.cluster
    book.output("topic", "create", "fragile", "-p", 1, "-r", 1)

    def restart():
        cluster.restart_broker(3)
        wait_until(lambda: all(len(it["isr"]) == 3 for it in book.partitions()), "broker 3 to be in sync")
        assert book.partitions()[0]["leader"] != 3

    book.follow("Restart a broker", systemctl=restart)
    wait_until(lambda: book.partitions()[0]["leader"] == 3, "the preferred leader")
    assert "may lose acknowledged records" in book.error("partition", "elect", "orders", "--unclean")
    assert "every offline partition" in book.error("partition", "elect", "--unclean")
    assert "unchanged" in book.follow("A partition has no leader")[0]
    book.follow("Acknowledge a loss")
    book.output("topic", "delete", "fragile")


def test_the_balancer(book):
    assert book.result("balancer")["manual_topics"] == ["orders"]
    book.follow("Manual topics")
    states = []
    book.follow("Maintenance", before={"--off": lambda: states.append(book.result("balancer")["brokers"][1]["state"])})
    book.follow("Modes", before={"mode on": lambda: states.append(book.result("balancer")["mode"])})
    assert states == ["maintenance", "plan"]
    book.follow("Speed")
    wait_until(lambda: book.result("balancer")["manual_topics"] == [], "the topic to be included")
    assert "balancer on" in book.follow("The balancer")[0]
    book.follow("Leaders near the producers")
    wait_until(lambda: "eu-1a" in book.output("balancer"), "the balancer to name the rack that has no broker")
    book.output("cluster", "config", "--unset", "balancer.leader.racks")


def test_brokers(book):
    book.output("cluster", "config", "--set", "balancer.disk.max.percent=100")
    book.follow("Racks")
    before = {"remove": lambda: wait_for_session(book)}
    book.follow("Retire a broker", systemctl=lambda: book.cluster.kill("broker", RETIRED_BROKER, signal.SIGTERM), before=before)
    assert [it["broker"] for it in book.result("brokers")] == [1, 2, 4]
    assert all(sorted(it["isr"]) == [1, 2, 4] for it in book.partitions())


def wait_for_session(book):
    wait_until(lambda: book.result("brokers")[2]["state"] == "fenced", "broker 3 to be fenced")


def test_controllers_and_backups(book):
    cluster = book.cluster
    cluster.spawn("controller", 4, peers=None, join=",".join(cluster.controller_addresses()))
    wait_until(lambda: cluster.http("controller", 4, "/healthz") is not None, "controller 4 to start")
    book.follow("Add a controller")
    data = cluster.data / "controller-2"
    assert "needs a stopped controller" in book.error("backup", "--data", data, "--to", "backup")
    cluster.kill("controller", 2, signal.SIGTERM)
    damaged = shutil.copytree(data, cluster.data / "damaged")
    with min(damaged.glob("meta/log/*.wal")).open("r+b") as log:
        log.seek(2000)
        log.write(b"damaged!")
    assert "cannot start on this data" in book.error("backup", "--data", damaged, "--to", "backup")
    assert not list(cluster.data.glob("backup*"))
    book.output("backup", "--data", data, "--to", "backup")
    data.rename(cluster.data / "original")
    (cluster.data / "backup").rename(data)
    cluster.start("controller", 2)
    assert "--yes" in book.error("quorum", "remove", 3)
    book.follow("Remove a controller")
    cluster.processes.pop(("controller", 3)).wait(SECONDS_MAX)
    assert {it["controller"] for it in book.result("quorum", "status")} == {1, 2, 4}


def test_no_runbook_was_left_out(book):
    """`top` has a test of its own, and `test_deployment.py` adds and replaces hosts and disks.

    `test_undelete.py` undeletes topics. `test_history.py` restores them, which needs an object store."""
    undoing = {"Undelete a topic", "Restore a topic to a time"}
    assert set(book.lines) == {"Watch the cluster", "Replace a failed host", "Replace a broker's disk", "Add a broker"} | undoing
