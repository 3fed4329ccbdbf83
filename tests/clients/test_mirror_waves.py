"""Follows the migration page from a real Kafka in three waves, with a group that spans them, and rolls one wave back."""

import sys

import pytest

import java_clients
from cluster import ROOT, free_port
from launcher import wait_until
from mirror_sites import AUTHORIZER, Application, Client, Record, Site, commands, committed, take_jobs

sys.path.append(str(ROOT / "tests" / "conformance"))

import real  # noqa: E402

PAGE = "use/migrate.md"
WAVES = ["orders", "payments", "refunds"]
SETTINGS = """authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true
transaction.state.log.num.partitions=1
log.cleaner.dedupe.buffer.size=2097152
"""


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
@pytest.mark.timeout(900)
def test_a_group_reads_each_record_once_through_three_waves_and_a_rollback(tmp_path):
    properties = tmp_path / "kafka.properties"
    properties.write_text("security.protocol=PLAINTEXT\n")
    settings = SETTINGS + real.SHARE_GROUPS
    with real.Kafka(free_port(0, 2), settings=settings, heap="512m") as source, Site(tmp_path / "millrace", **AUTHORIZER) as site:
        kafka, application = Client(source.bootstrap), Application()

        def steps(heading, topic="orders"):
            names = {"kafka-1:9092": source.bootstrap, "millrace-1:9092": site.addresses, "/etc/millrace/kafka.properties": str(properties)}
            return commands(PAGE, heading, names | {"orders": topic})

        def move(topic):
            for command in steps("Migrate in waves", topic):
                site.do(command)

        def work(moved):
            application.work(site.client, moved)
            if others := [topic for topic in WAVES if topic not in moved]:
                application.work(kafka, others)

        for topic in WAVES:
            kafka.create(topic)
        site.do(f"acl create --bootstrap {source.bootstrap} --allow-principal User:ANONYMOUS --operation all --topic *")
        application.work(kafka, WAVES)
        check, create, status = steps("Start the mirror")
        for command in (check, create, status):
            site.do(command)

        move("orders")
        work(["orders"])
        move("payments")
        work(["orders", "payments"])

        allow, rollback, delete = steps("Roll back", "payments")
        site.do(allow)
        wait_until(lambda: "DENY" not in site.do(f"acl list --bootstrap {source.bootstrap} --topic payments").upper(), "the ACL's removal")
        site.do(f"{rollback} --yes")
        assert kafka.read("payments") == site.client.read("payments")
        after_first = kafka.end_offsets("payments"), committed(kafka)
        site.do(f"{rollback} --yes")
        assert (kafka.end_offsets("payments"), committed(kafka)) == after_first
        application.work(kafka, ["payments"])
        assert "other records after the cut" in site.refusal(f"{rollback} --yes")
        site.do(delete)
        wait_until(lambda: site.attempt(status).returncode == 0, "the report of late writes to end", every=0.3)
        site.do(create)

        move("refunds")
        application.work(site.client, ["orders", "refunds"])
        site.wait_for_copy(kafka, "payments")
        move("payments")
        application.consume(site.client, WAVES)
        assert "DENY" not in site.do("acl list").upper()

        # Kafka leaves a drained share group's start offset before its last batch.
        kafka.create("jobs")
        site.do(f"group config workers --set share.auto.offset.reset=earliest --bootstrap {source.bootstrap}")
        kafka.produce("jobs", [Record(None, b"old", partition=0)] * 10)
        assert take_jobs(kafka, 10) == [b"old"] * 10
        site.wait_for_copy(kafka, "jobs")
        move("jobs")
        site.client.produce("jobs", [Record(None, b"new", partition=0)])
        assert take_jobs(site.client, 1) == [b"new"]
