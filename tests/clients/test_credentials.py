"""The cluster secret and mutual TLS change on three hosts, while a client produces."""

import json
import secrets
import signal
import subprocess

import pytest
from confluent_kafka import Producer

from cluster import free_port, wait_until
from libraries import create_topic
from test_backup import BackupSite
from test_crash import PARTITIONS, Load, check_acknowledged_are_there, check_each_once_and_in_order, read_all
from test_history import backed_up_time
from test_tls import issue_as_documented

KINDS = ("controller", "broker")


class Hosts(BackupSite):
    """Each host has a secret file of its own, and further flags for both its servers."""

    def __init__(self, data, store):
        super().__init__(data, free_port(3, 3), 3, store)
        self.further = {number: {} for number in self.numbers}
        self.give_secrets(self.secret_file.read_text())

    @property
    def bootstrap(self):
        return self.all_brokers

    def flags(self, kind, number):
        return super().flags(kind, number) | {"secret_file": self.data / f"secret-{number}"} | self.further[number]

    def give_secrets(self, *texts, hosts=(1, 2, 3)):
        for path in [self.secret_file, *(self.data / f"secret-{number}" for number in hosts)]:
            new = path.with_suffix(".new")
            new.touch(0o600)
            new.write_text("\naccept ".join(texts) + "\n")
            new.rename(path)

    def report(self, *options):
        return json.loads(self.execute("", "status", "--json", "--secret-file", self.secret_file, *options).stdout)

    def wait(self, *options):
        """The kinds of the warnings that remain."""
        return [it.split(":")[0] for it in self.report("--wait", *options)["warnings"]]

    def restart(self, number, how=signal.SIGTERM):
        for kind in KINDS:
            self.kill(kind, number, how)
            self.spawn(kind, number)
        for kind in KINDS:
            self.wait_ready(kind, number)


@pytest.fixture
def hosts(tmp_path):
    (tmp_path / "store").mkdir()
    with Hosts(tmp_path / "cluster", {"tiered_store": tmp_path / "store"}) as started:
        started.start()
        create_topic(started.bootstrap, "orders", partitions=PARTITIONS, replicas=3)
        yield started


def check_nothing_is_lost(hosts, load):
    load.wait_for_more()
    load.stop()
    found = read_all(hosts, "orders")
    check_acknowledged_are_there(load, found)
    check_each_once_and_in_order(load, found)


def test_the_secret_is_rotated_without_a_stop_and_the_backup_stays_readable(hosts, tmp_path):
    old = hosts.secret_file.read_text().strip()
    new = secrets.token_hex(32)
    assert hosts.execute("controller", "user", "create", "shop", stdin="a long password").returncode == 0
    hosts.configure("backup.interval.ms=1000")
    before = backed_up_time(hosts)
    load = Load(hosts, "orders", idempotent=True, pause=0.02)

    def warns(text):
        return wait_until(lambda: any(text in it for it in hosts.report()["warnings"]), text, every=0.3)

    (hosts.data / "secret-2").write_text(new)
    warns("that of broker 2 differs from its secret in use")
    hosts.give_secrets(old, new, hosts=[2])
    warns("secrets differ")
    impatient = hosts.execute("", "status", "--wait", "--wait-seconds", 2, "--secret-file", hosts.secret_file)
    assert impatient.returncode == 1 and "still waiting" in impatient.stderr, impatient
    hosts.give_secrets(old, new)
    assert hosts.wait() == ["two secrets"]

    hosts.give_secrets(new, old, hosts=[1])
    hosts.restart(3, signal.SIGKILL)
    load.wait_for_more()
    hosts.give_secrets(new, old)
    assert hosts.wait() == ["two secrets"]
    hosts.wait_for_backup()
    hosts.give_secrets(new)
    wait_until(lambda: [len(it["secrets"]) for it in hosts.report()["credentials"]] == [1] * 6, "the last step", every=0.3)
    assert hosts.wait() == []
    check_nothing_is_lost(hosts, load)

    leaked = tmp_path / "leaked"
    leaked.touch(0o600)
    leaked.write_text(old)
    assert "different cluster secret" in hosts.execute("", "status", "--secret-file", leaked).stderr
    dry_run = ["restore", "--from-bucket", "--dry-run", "--tiered-store", tmp_path / "store"]
    for at in ([], ["--at", before]):
        done = hosts.execute("", *dry_run, *at, "--secret-file", hosts.secret_file)
        assert done.returncode == 0, done
    assert "encrypted with the cluster's secret" in hosts.execute("", *dry_run, "--secret-file", leaked).stderr


def test_a_host_that_keeps_the_old_secret_receives_nothing_more(hosts, tmp_path):
    old = hosts.secret_file.read_text().strip()
    new = secrets.token_hex(32)
    hosts.configure("backup.interval.ms=3600000")
    load = Load(hosts, "orders", idempotent=True, pause=0.02)
    load.wait_for_more()
    load.stop()
    # Leaders open the connections that carry the data, so the host that is left out must not lead.
    left = next(it for it in hosts.numbers if it not in {hosts.raft_leader("meta"), hosts.raft_leader("offsets")})
    others = [it for it in hosts.numbers if it != left]

    def reloads():
        return [hosts.log(kind, number).count("reloaded the secret file") for kind in KINDS for number in others]

    for step, texts in enumerate([(old, new), (new, old), (new,)], 1):
        hosts.give_secrets(*texts, hosts=others)
        wait_until(lambda step=step: reloads() == [step] * 4, "the reloads")
    wait_until(lambda: any("fenced" in it for it in hosts.report()["problems"]), "the fence", every=0.3)
    producer = Producer({"bootstrap.servers": ",".join(hosts.listen_address("broker", it) for it in others), "log_level": 0})
    wait_until(lambda: hosts.execute("controller", "user", "create", "newcomer", stdin="a long password").returncode == 0, "the user")

    def holders(text):
        directories = [(number, hosts.data / f"{kind}-{number}") for kind in KINDS for number in hosts.numbers]
        return {number for number, it in directories if subprocess.run(["grep", "-rqaF", text, it]).returncode == 0}

    for partition in range(PARTITIONS):
        producer.produce("orders", b"after the rotation", partition=partition)
    assert producer.flush(120) == 0
    wait_until(lambda: holders("newcomer") >= set(others) <= holders("after the rotation"), "the other hosts")
    assert left not in holders("newcomer") | holders("after the rotation")

    dry_run = ["restore", "--from-bucket", "--dry-run", "--tiered-store", tmp_path / "store", "--secret-file", hosts.secret_file]
    wait_until(lambda: hosts.execute("", *dry_run).returncode == 0, "a snapshot with the new secret", every=0.5)


def test_mutual_tls_is_turned_on_and_off_host_by_host(hosts, tmp_path):
    files = issue_as_documented(tmp_path, "127.0.0.1")
    tls = {"tls_cert": files / "cluster.pem", "tls_key": files / "cluster.key", "tls_ca": files / "cluster-ca.pem"}
    with_tls = [f"--{name.replace('_', '-')}={path}" for name, path in tls.items()]
    load = Load(hosts, "orders", idempotent=True, pause=0.02)

    def roll(flags, options):
        for number in hosts.numbers:
            hosts.further[number] = flags
            hosts.restart(number, signal.SIGKILL if number == 2 else signal.SIGTERM)
            load.wait_for_more()
            hosts.wait(*options)

    roll(tls | {"tls_optional": True}, [])
    assert hosts.wait() == ["optional TLS"]
    roll(tls, with_tls)
    wait_until(lambda: hosts.wait(*with_tls) == [], "the last broker's report")
    assert "the peer uses TLS" in hosts.execute("", "status", "--secret-file", hosts.secret_file).stderr
    roll(tls | {"tls_optional": True}, with_tls)
    roll({}, [])
    check_nothing_is_lost(hosts, load)
