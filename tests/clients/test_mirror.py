"""`millrace mirror` from another Millrace cluster: its commands, and each way in which it stops.

`scripts/applications migration` covers Kafka as the source.
"""

import json
import re
import time

import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient, NewPartitions

from launcher import wait_until
from mirror_sites import AUTHORIZER, Site
from release_cluster import ReleaseCluster, current_programs
from secure import ADMIN, SecureCluster, password_of

PERMISSIONS = {"--topic *": ["Read", "DescribeConfigs"], "--group *": ["Describe"], "--cluster": ["Describe", "DescribeConfigs"]}


class Pair:
    """A SASL_SSL source with an authorizer, and a destination that mirrors it as the user `mirror`."""

    def __init__(self, source, destination):
        self.source, self.destination = source, destination
        self.admin_file, self.mirror_file = (self.properties(user) for user in (ADMIN, "mirror"))

    def properties(self, user):
        path = self.source.data / f"{user}.properties"
        login = f"sasl.mechanisms=SCRAM-SHA-256\nsasl.username={user}\nsasl.password={password_of(user)}"
        path.write_text(f"security.protocol=SASL_SSL\nssl.ca.location={self.source.ca.cert}\n{login}\n")
        return path

    def at_source(self, command, stdin=""):
        connection = ["--bootstrap", self.source.bootstrap, "--command-config", self.admin_file]
        return succeeded(self.source.execute("", *command.split(), *connection, stdin=stdin))

    def here(self, command, stdin=""):
        return self.destination.execute("", *command.split(), "--bootstrap", self.destination.bootstrap, stdin=stdin)

    def mirror(self, command):
        secret = [] if command.startswith("check") else ["--secret-file", self.destination.secret_file]
        return self.destination.execute("", "mirror", *command.split(), *secret, seconds=150)

    @property
    def source_flags(self):
        return f"--source {self.source.bootstrap} --source-config {self.mirror_file}"

    def start(self, name, records=10, options="", mirror_options=""):
        """Mirrors a new topic of that name, with one partition."""
        self.at_source(f"topic create {name} -p 1 {options}")
        self.write(name, records)
        succeeded(self.mirror(f"create {name} {self.source_flags} --topic {name}.* {mirror_options}"))
        self.wait_for_copy(name)

    def write(self, topic, count):
        self.at_source(f"topic produce {topic} --partition 0", "".join(f"{number}\n" for number in range(count)))

    def status(self, name):
        return json.loads(self.mirror(f"status {name} --json").stdout)

    def wait_for_copy(self, topic):
        command = f"topic consume {topic} --until-end --json"
        expected = self.at_source(command)
        wait_until(lambda: self.here(command).stdout == expected, f"the copy of {topic}", every=0.3)

    def wait_for_stop(self, name, reason):
        wait_until(lambda: [it["reason"] for it in self.status(name)["stopped"]] == [reason], f"a stop for being {reason}", 90, every=0.3)

    def delete_key_by_compaction(self, topic):
        """Makes the source remove the key `deleted`, and its tombstone too."""
        self.at_source("cluster config --set log.cleaner.backoff.ms=100")
        self.at_source(f"topic produce {topic} --key deleted --tombstone", "\n")
        self.at_source(f"topic produce {topic} --key kept", "value\n")
        self.at_source(f"topic alter {topic} --set cleanup.policy=compact --set max.compaction.lag.ms=1 --set delete.retention.ms=0")
        wait_until(lambda: "deleted" not in self.at_source(f"topic consume {topic} --until-end --json"), "compaction", every=0.3)

    def wait_for_problem(self, name, text):
        wait_until(lambda: any(text in problem for problem in self.status(name)["problems"]), text, every=0.3)

    def pause(self, name):
        succeeded(self.mirror(f"pause {name}"))
        # A fetch that was waiting ends within half a second.
        time.sleep(2)

    def committed(self, group):
        described = self.here(f"group describe {group} --json")
        return [it["committed"] for it in json.loads(described.stdout)["partitions"]] if described.returncode == 0 else None


def succeeded(done):
    assert done.returncode == 0, done
    return done.stdout


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    with (
        SecureCluster({"CLIENT": "SASL_SSL"}, brokers=1, controllers=1, authorizer=True) as source,
        ReleaseCluster(current_programs(), tmp_path_factory.mktemp("destination"), controllers=1, brokers=1) as destination,
    ):
        destination.secret_file = source.secret_file
        destination.start("controller", 1)
        destination.start("broker", 1, "--memory=256", "--authorizer-class-name=standard", "--super-users=User:ANONYMOUS")
        destination.start_all()
        source.add_users("mirror")
        pair = Pair(source, destination)
        for resource, operations in PERMISSIONS.items():
            for operation in operations:
                pair.at_source(f"acl create --allow-principal User:mirror --operation {operation} {resource}")
        yield pair


@pytest.fixture
def pair(clusters):
    yield clusters
    print(*clusters.destination.log_tails(), sep="\n")
    for status in json.loads(clusters.mirror("status --json").stdout):
        succeeded(clusters.mirror(f"delete {status['name']} --delete-topics --yes"))


def test_a_mirror_follows_its_source_and_is_writable_only_after_its_promotion(pair):
    pair.at_source("topic create orders -p 1 --config retention.ms=86400000")
    pair.write("orders", 100)
    pair.at_source("topic trim orders --before 7 --yes")
    pair.at_source("group reset-offsets billing --topic orders --to-offset 42 --execute")
    pair.at_source("quota set --user billing producer_byte_rate=1000")
    checked = succeeded(pair.mirror(f"check {pair.source_flags} --topic orders.*"))
    assert re.search(r"topic +orders +copied +1 partitions, 93 offsets", checked) and re.search(r"group +billing +copied", checked)
    succeeded(pair.mirror(f"create orders {pair.source_flags} --topic orders.*"))
    pair.wait_for_copy("orders")
    wait_until(lambda: pair.committed("billing") == [42], "the group's offset", every=0.3)
    assert "86400000" in succeeded(pair.here("topic describe orders"))
    assert "User:mirror" in succeeded(pair.here("acl list")) and "billing" in succeeded(pair.here("quota list"))

    errors = []
    producer = Producer({"bootstrap.servers": pair.destination.bootstrap})
    producer.produce("orders", b"early", on_delivery=lambda error, _: errors.append(error.code()))
    producer.flush(30)
    assert errors == [KafkaError.POLICY_VIOLATION]
    assert "read-only mirror" in pair.here("topic produce orders", "early\n").stderr
    assert pair.here("topic trim orders --all --yes").returncode == 1
    admin = AdminClient({"bootstrap.servers": pair.destination.bootstrap})
    assert "is a mirror" in str(admin.create_partitions([NewPartitions("orders", 5)])["orders"].exception(30))
    assert "not promoted" in pair.mirror("delete orders").stderr

    pair.at_source("topic create orders-new -p 2")
    pair.at_source("topic alter orders --partitions 2 --set retention.ms=3600000")
    pair.at_source("topic produce orders --partition 1", "second partition\n")
    pair.at_source("group reset-offsets billing --topic orders --to-latest --execute")
    wait_until(lambda: len(pair.status("orders")["topics"]) == 2, "the new topic", every=0.3)
    succeeded(pair.mirror("promote orders"))
    assert pair.committed("billing") == [100, 1]
    assert "3600000" in succeeded(pair.here("topic describe orders"))
    succeeded(pair.here("topic produce orders --partition 0", "after\n"))
    pair.write("orders", 3)
    pair.wait_for_problem("orders", "got 3 offsets at the source after its promotion")
    assert succeeded(pair.here("topic consume orders --partition 0 --offset 99 --until-end")) == "99\nafter\n"
    succeeded(pair.mirror("delete orders"))
    assert "orders-new" in succeeded(pair.here("topic list"))


def test_expired_records_stop_a_partition_until_the_operator_skips_them(pair):
    pair.start("expired", mirror_options="--skip-expired=false")
    pair.pause("expired")
    pair.write("expired", 5)
    pair.write("expired", 5)
    pair.at_source("topic trim expired --before 17 --yes")
    succeeded(pair.mirror("resume expired"))
    pair.wait_for_stop("expired", "expired")
    assert "stopped (expired): expired-0" in pair.destination.execute("controller", "status").stdout
    wait_until(lambda: pair.destination.metric("millrace_mirror_stopped_partitions", reason="expired") == 1, "the gauge")
    assert "stopped (expired)" in pair.mirror("promote expired").stderr
    succeeded(pair.mirror("resume expired --skip-expired"))
    pair.wait_for_copy("expired")
    assert pair.destination.metric("millrace_mirror_skipped_offsets_total") == 5


def test_records_expire_also_in_a_partition_that_was_empty(pair):
    pair.start("empty", records=0, mirror_options="--skip-expired=false")
    pair.pause("empty")
    pair.write("empty", 10)
    pair.at_source("topic trim empty --before 6 --yes")
    succeeded(pair.mirror("resume empty"))
    pair.wait_for_stop("empty", "expired")


@pytest.mark.parametrize(("before", "after"), [("delete", "compact"), ("compact", "compact"), ("delete", "delete")])
def test_a_source_that_removes_a_tombstone_while_the_copy_lags_stops_it(pair, before, after):
    name = f"{before}-{after}"
    pair.start(name, records=0, options=f"--config cleanup.policy={before}")
    pair.at_source(f"topic produce {name} --key deleted", "value\n")
    pair.wait_for_copy(name)
    pair.pause(name)
    pair.delete_key_by_compaction(name)
    pair.at_source(f"topic alter {name} --set cleanup.policy={after}")
    succeeded(pair.mirror(f"resume {name}"))
    pair.wait_for_stop(name, "tombstones_missed")


def test_a_source_that_no_longer_compacts_is_copied_with_its_gaps(pair):
    pair.at_source("topic create gaps -p 1")
    pair.delete_key_by_compaction("gaps")
    pair.at_source("topic alter gaps --set cleanup.policy=delete")
    succeeded(pair.mirror(f"create gaps {pair.source_flags} --topic gaps"))
    pair.wait_for_copy("gaps")


def test_a_promotion_waits_for_every_topic_and_drops_the_offsets_of_a_deleted_group(pair):
    pair.start("every")
    pair.at_source("group reset-offsets dropped --topic every --to-offset 8 --execute")
    wait_until(lambda: pair.committed("dropped") == [8], "the group's offset", every=0.3)
    pair.at_source("group delete dropped")
    succeeded(pair.here("topic create every-clash"))
    pair.at_source("topic create every-clash -p 1")
    pair.write("every-clash", 3)
    assert "another topic of that name exists here" in pair.mirror("promote every --timeout 8").stderr
    succeeded(pair.here("topic delete every-clash"))
    succeeded(pair.mirror("promote every"))
    assert [(it["topic"], it["state"]) for it in pair.status("every")["topics"]] == [("every", "promoted"), ("every-clash", "promoted")]
    assert succeeded(pair.here("topic consume every-clash --until-end")) == "0\n1\n2\n"
    assert not pair.committed("dropped")


def test_a_recreated_topic_stops_until_its_copy_is_deleted(pair):
    pair.start("recreated")
    pair.pause("recreated")
    pair.at_source("topic delete recreated")
    pair.at_source("topic create recreated -p 1")
    pair.write("recreated", 20)
    succeeded(pair.mirror("resume recreated"))
    pair.wait_for_stop("recreated", "recreated")
    assert len(succeeded(pair.here("topic consume recreated --until-end")).split()) == 10
    succeeded(pair.here("topic delete recreated"))
    pair.wait_for_copy("recreated")


def test_a_missing_permission_is_named_and_only_the_mirrors_acls_are_removed(pair):
    denial = "--deny-principal User:mirror --operation read --topic denied"
    succeeded(pair.here("acl create --allow-principal User:local --operation read --topic denied"))
    pair.start("denied")
    pair.at_source(f"acl create {denial}")
    pair.write("denied", 1)
    pair.wait_for_stop("denied", "denied")
    checked = pair.mirror(f"check {pair.source_flags} --topic denied")
    assert checked.returncode == 1 and "Read on the topic is required" in checked.stdout
    wait_until(lambda: "DENY" in succeeded(pair.here("acl list")).upper(), "the new ACL", every=0.5)
    pair.at_source(f"acl delete {denial}")
    succeeded(pair.mirror("resume denied"))
    pair.wait_for_copy("denied")
    succeeded(pair.mirror("promote denied"))
    acls = succeeded(pair.here("acl list"))
    assert "DENY" not in acls.upper() and "User:local" in acls


def test_a_group_that_was_used_here_keeps_its_offsets_and_holds_up_the_promotion(pair):
    pair.start("used")
    succeeded(pair.here("group reset-offsets tried --topic used --to-offset 9 --execute"))
    pair.at_source("group reset-offsets tried --topic used --to-offset 3 --execute")
    assert "group tried has been used here" in pair.mirror("promote used --timeout 8").stderr
    assert pair.status("used")["topics"][0]["state"] == "mirroring" and pair.committed("tried") == [9]
    succeeded(pair.here("group delete tried"))
    succeeded(pair.mirror("promote used"))
    assert pair.committed("tried") == [3]


def test_a_forced_promotion_says_what_is_lost(pair):
    pair.start("forced")
    pair.pause("forced")
    pair.write("forced", 6)
    wait_until(lambda: pair.status("forced")["lag"] == 6, "the lag", every=0.3)
    assert "forced (6 offsets)" in pair.mirror("promote forced --force").stderr
    succeeded(pair.mirror("promote forced --force --yes"))
    succeeded(pair.here("topic produce forced", "after\n"))
    assert succeeded(pair.here("topic consume forced --offset 9 --until-end")) == "9\nafter\n"


def test_a_source_that_cannot_be_used_leaves_no_mirror(pair):
    for flags, reason in [
        (f"--source {pair.destination.bootstrap}", "this cluster itself"),
        (f"--source {pair.source.bootstrap}", "security.protocol"),
        (f"--source {pair.source.bootstrap} --source-config /missing.properties", "cannot read /missing.properties"),
        (f"{pair.source_flags} --topic *", "not a regular expression"),
    ]:
        assert reason in pair.mirror(f"create wrong {flags}").stderr
    assert pair.mirror("status").stdout == "there are no mirrors\n"


def test_a_destination_that_allows_everyone_gets_records_only_under_an_acl(pair, tmp_path):
    pair.at_source("topic create secrets -p 1")
    pair.write("secrets", 3)
    # The source's user has no permission on the cluster, so the mirror cannot list the ACLs.
    pair.source.add_users("reader")
    pair.at_source("acl create --allow-principal User:reader --operation read --operation describe-configs --topic secrets")
    with Site(tmp_path / "open", **AUTHORIZER) as here:
        flags = f"--source {pair.source.bootstrap} --source-config {pair.properties('reader')} --no-quotas"
        assert "no ACL applies to them here" in here.refusal(f"mirror create main {flags}")
        wait_until(lambda: here.status("main")["lag"] == 3, "the lag", every=0.3)
        assert here.client.read("secrets") == []
        here.do("acl create --allow-principal User:ANONYMOUS --operation read --topic secrets")
        wait_until(lambda: len(here.client.read("secrets")) == 3, "the copy", every=0.3)


def test_revoking_the_last_acl_at_the_source_does_not_open_the_copy(pair, tmp_path):
    pair.at_source("topic create salaries -p 1")
    access = "--allow-principal User:payroll --operation read --topic salaries"
    pair.at_source(f"acl create {access}")
    with Site(tmp_path / "open", **AUTHORIZER, super_users="User:ANONYMOUS") as here:
        flags = f"--source {pair.source.bootstrap} --source-config {pair.properties(ADMIN)} --no-quotas"
        here.do(f"mirror create main --topic salaries {flags}")
        wait_until(lambda: "User:payroll" in here.do("acl list --topic salaries"), "the copied ACL", every=0.3)
        pair.at_source(f"acl delete {access}")
        wait_until(lambda: "User:payroll" not in here.do("acl list --topic salaries"), "the revocation", every=0.3)
        assert "placeholder" in here.do("acl list --topic salaries")
