"""What a promotion hands over and what it refuses, and the routine events that a mirror must survive."""

import contextlib
import itertools
import json
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import AcknowledgeType, KafkaError, Producer, ShareConsumer
from confluent_kafka.admin import AclBindingFilter

from launcher import SECONDS_MAX, wait_until
from mirror_sites import AUTHORIZER, Application, Record, Site, take_jobs

ANY_ACL = AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")


@pytest.fixture
def source(tmp_path):
    with Site(tmp_path / "source", **AUTHORIZER) as site:
        yield site
        print(*site.log_tails(), sep="\n")


@pytest.fixture
def here(tmp_path):
    with Site(tmp_path / "here", tiered_store=tmp_path, **AUTHORIZER) as site:
        yield site
        print(*site.log_tails(), sep="\n")


def fill(site, topic, text, count=10):
    site.client.produce(topic, [Record(None, b"%s %d" % (text, number), partition=0) for number in range(count)])


def mirror(here, source, *topics, options=""):
    for topic in topics:
        source.create(topic)
        fill(source, topic, b"old")
    here.do(f"mirror create main --source {source.addresses} {options}")
    here.wait_for_copy(source.client, *topics)


def acls(site):
    client = site.client
    return {(it.principal, it.name) for it in client.admin.describe_acls(ANY_ACL).result()}


def reasons(site):
    return {it["reason"] for it in site.status("main")["stopped"]}


def test_a_mirror_changes_no_permission_of_a_writable_topic(source, here):
    source.do("acl create --allow-principal User:ANONYMOUS --operation all --topic *")
    source.do("acl create --allow-principal User:former --operation read --topic first --topic second")
    mirror(here, source, "first", "second")
    here.do("mirror promote main --topic first")
    source.do("acl create --deny-principal User:* --operation write --topic first")
    source.do("acl create --allow-principal User:auditor --operation read --topic *")
    source.do("acl create --allow-principal User:payroll --operation read --group payroll")
    source.do("acl delete --allow-principal User:former --operation read --topic second")
    assert "note:" in here.do("mirror promote main --topic second")
    expected = {("User:ANONYMOUS", "*"), ("User:former", "first"), ("User:auditor", "second")}
    assert acls(here) - {("User:ANONYMOUS", "second")} == expected

    here.do("mirror delete main")
    here.do("acl delete --allow-principal User:former --operation read --topic first")
    mirror(here, source, "third", options="--topic third")
    here.do("mirror promote main")
    assert {principal for principal, name in acls(here) if name in ("first", "*")} == {"User:ANONYMOUS"}
    assert ("User:auditor", "third") in acls(here)
    fill(here, "first", b"new")


def test_a_share_group_continues_at_its_start_offset_after_a_promotion_and_a_rollback(source, here):
    source.do("group config workers --set share.auto.offset.reset=earliest")
    mirror(here, source, "jobs")
    assert take_jobs(source.client, 10) == [b"old"] * 10
    fill(source, "jobs", b"waiting", 3)
    here.do("mirror promote main")
    fill(here, "jobs", b"new", 4)
    assert take_jobs(here.client, 7) == [b"waiting"] * 3 + [b"new"] * 4
    fill(here, "jobs", b"unread", 2)
    here.do(f"mirror rollback --source {source.addresses} --topic jobs --bootstrap {here.addresses} --yes")
    assert take_jobs(source.client, 2) == [b"unread"] * 2


def test_a_rollback_checks_every_partition_first_and_respects_the_batch_limit(source, here):
    for topic in ("large", "late"):
        source.create(topic, "-c max.message.bytes=50000")
    mirror(here, source)
    here.do("mirror promote main")
    for topic in ("large", "large", "late"):
        here.client.produce(topic, [Record(None, os.urandom(30_000), partition=0)])
    fill(source, "late", b"late")
    rollback = f"mirror rollback --source {source.addresses} --bootstrap {here.addresses} --yes"
    assert "late writes" in here.refusal(f"{rollback} --topic la.*")
    assert source.client.read("large") == []
    here.do(f"{rollback} --topic large")
    assert source.client.read("large") == here.client.read("large")


def test_a_reversal_keeps_a_transaction_whose_marker_is_after_the_cut(source, here):
    mirror(here, source, "orders")
    producers = {name: Producer({**source.client.config, "transactional.id": name}) for name in ("copied", "left")}
    for name, producer in producers.items():
        producer.init_transactions(SECONDS_MAX)
        producer.begin_transaction()
        producer.produce("orders", name, partition=0)
        assert producer.flush(SECONDS_MAX) == 0
    producers["copied"].commit_transaction(SECONDS_MAX)
    wait_until(lambda: here.client.end_offsets("orders")[0] == 11, "the first transaction's copy", every=0.3)
    here.do("mirror promote main --force --yes")
    fill(here, "orders", b"new")
    reversal = f"mirror reverse back --source {here.addresses} --bootstrap {source.addresses} --save-to {source.data / 'saved'} --yes"
    assert "open transaction" in source.refusal(reversal)
    producers["left"].abort_transaction(SECONDS_MAX)
    wait_until(lambda: source.attempt(reversal).returncode == 0, "the reversal", every=0.5)
    source.wait_for_copy(here.client, "orders")
    source.do("mirror promote back")
    assert [it.value for it in source.client.read("orders")][9:12] == [b"old 9", b"copied", b"new 0"]


def test_a_tiered_copy_stops_when_its_source_is_truncated_and_resume_does_not_clear_that(source, here):
    mirror(here, source, "events")
    here.do("topic alter events --set remote.storage.enable=true --set local.retention.ms=1000")
    wait_until(lambda: here.metric("millrace_tiered_remote_bytes") > 0, "the upload", every=0.3)
    wait_until(lambda: not has_local_record(here, b"old 9"), "the local segment's deletion", every=0.3)
    here.stop("broker", 1)
    replace_records(source, "events")
    fill(source, "events", b"more")
    here.start_all()
    wait_until(lambda: reasons(here) == {"truncated"}, "the stop", every=0.3)
    here.attempt("mirror resume main")
    assert reasons(here) == {"truncated"}
    assert "truncated" in here.refusal("mirror promote main")
    here.do("topic delete events")
    here.wait_for_copy(source.client, "events")
    here.do("mirror promote main")


def test_a_promotion_refuses_a_source_that_has_other_records_up_to_the_same_end(source, here):
    mirror(here, source, "events")
    here.stop("broker", 1)
    replace_records(source, "events")
    here.start("broker", 1)
    assert "truncated" in here.refusal("mirror promote main")


def replace_records(site, topic):
    site.stop("broker", 1)
    shutil.rmtree(site.data / "broker-1")
    site.start_all()
    fill(site, topic, b"other")


def has_local_record(site, value):
    with contextlib.suppress(FileNotFoundError):
        return any(value in path.read_bytes() for path in site.data.glob("broker-1/**/*.log"))
    return True


def test_expired_records_and_a_deleted_topic_need_no_operator(source, here):
    mirror(here, source, "purged", "scratch")
    here.stop("broker", 1)
    fill(source, "purged", b"purged")
    source.do("topic trim purged --all --yes")
    fill(source, "purged", b"kept")
    source.do("topic delete scratch")
    here.start_all()
    here.wait_for_copy(source.client, "purged")
    wait_until(lambda: reasons(here) == {"deleted"}, "the deletion to be noticed", every=0.3)
    wait_until(lambda: "mirror" not in here.attempt("status").stdout, "a status without the mirror", every=0.3)
    here.do("mirror promote main")
    assert {it["topic"]: it["state"] for it in here.status("main")["topics"]}["purged"] == "promoted"
    source.create("scratch")
    wait_until(lambda: reasons(here) == {"recreated"}, "the new topic to be noticed", every=0.3)


def test_a_paused_mirror_is_a_warning_and_shows_its_lag(source, here):
    mirror(here, source, "orders")
    here.do("mirror pause main")
    assert any("paused" in it for it in json.loads(here.attempt("status --json").stdout)["warnings"])

    def falls_behind():
        fill(source, "orders", b"new")
        return here.metric("millrace_mirror_lag_seconds") > 0 and here.metric("millrace_mirror_lag_bytes") > 0

    wait_until(falls_behind, "the lag", every=0.5)
    status = here.status("main")
    assert status["lag_seconds"] > 0 and status["lag_bytes"] > 0
    here.do("mirror resume main")
    wait_until(lambda: here.status("main")["lag_bytes"] == 0, "the lag to end", every=0.3)


def test_alter_replaces_only_the_given_settings(source, here):
    source.create("__state")
    mirror(here, source, "orders", options="--topic orders")
    here.do("mirror alter main --topic orders --topic __state")
    here.wait_for_copy(source.client, "__state")
    address = f"localhost:{source.port}"
    here.do(f"mirror alter main --source {address}")
    assert here.status("main")["source"] == address
    source.create("unselected")
    Application().write(source.client, ["__state"])
    here.do("mirror promote main")
    here.wait_for_copy(source.client, "__state")
    assert [it["topic"] for it in here.status("main")["topics"]] == ["__state", "orders"]


def test_check_names_what_it_leaves_out_and_inspects_the_destination(source, tmp_path):
    source.do("acl create --allow-principal User:payroll --operation read --topic salaries")
    for topic in ("orders", "__state", "scratch"):
        source.create(topic)
    with Site(tmp_path / "open") as here:
        check = f"mirror check --source {source.addresses} --exclude-topic scratch --bootstrap {here.addresses}"
        checked = here.attempt(check).stdout
        assert all(word in checked for word in ("__state", "scratch", "authorizer", "version")), checked
        here.create("orders")
        assert any("orders" in line and "blocked" in line for line in here.refusal(check).splitlines())


def produce_text(site, topic, text, *flags):
    return site.execute("", "topic", "produce", topic, "--bootstrap", site.addresses, *flags, stdin=text)


def test_a_rollback_keeps_deletions_and_leaves_no_acknowledged_record_behind(source, here):
    source.create("customers", "-c cleanup.policy=compact")
    source.client.produce("customers", [Record(key, b"address", partition=0) for key in (b"alice", b"bob")])
    mirror(here, source, "orders")
    here.do("mirror promote main")
    here.do("mirror delete main")
    here.do("cluster config --set log.cleaner.backoff.ms=100")
    here.client.produce("customers", [Record(b"alice", None, partition=0)])
    here.do("topic alter customers --set max.compaction.lag.ms=1 --set delete.retention.ms=0")
    wait_until(lambda: [it.key for it in here.client.read("customers")] == [b"bob"], "the tombstone's removal", every=0.3)
    here.do("topic trim orders --partition 0 --before 4 --yes")
    rollback = f"mirror rollback --source {source.addresses} --bootstrap {here.addresses} --yes --topic .*"
    assert "1 keys of customers-0 exist only in the former source" in here.refusal(rollback)
    rollback += " --delete-keys"
    assert "topic trim orders --partition 0 --before 4" in here.refusal(rollback)
    source.do("topic trim orders --partition 0 --before 4 --yes")

    acknowledged, errors = [], []
    producer = Producer({**here.client.config, "acks": 1, "linger.ms": 0})

    def note(error, message):
        errors.append(error.code()) if error else acknowledged.append(message.value())

    with ThreadPoolExecutor() as pool:
        rolling_back = pool.submit(here.do, rollback)
        for number in itertools.count():
            producer.produce("orders", b"%d" % number, partition=1, on_delivery=note)
            assert producer.flush(SECONDS_MAX) == 0
            if rolling_back.done():
                break
    assert "1 tombstones" in rolling_back.result()
    assert set(acknowledged) <= {it.value for it in source.client.read("orders")}
    assert "rolled back" in produce_text(here, "orders", "late").stderr and set(errors) <= {KafkaError.POLICY_VIOLATION}
    assert {it.key: it.value for it in source.client.read("customers")} == {b"alice": None, b"bob": b"address"}
    assert "0 records and 0 tombstones" in here.do(rollback)
    here.do(rollback.replace("--delete-keys", "--cancel"))
    fill(here, "orders", b"again")


def test_a_rollback_is_refused_after_the_promoted_topic_has_lost_its_records(source, here):
    mirror(here, source, "orders")
    here.do("mirror promote main")
    here.stop("broker", 1)
    shutil.rmtree(here.data / "broker-1")
    here.start_all()
    # The log first ends before the cut, and then after it.
    for _ in range(2):
        fill(here, "orders", b"new", count=6)
        assert "has lost records here" in here.refusal(f"mirror rollback --source {source.addresses} --topic orders --yes")


def test_saved_records_replay_as_they_were(source, here):
    mirror(here, source, "orders")
    here.do("mirror promote main --force --yes")
    left = Record(b"bob", b"\xff", int(time.time()) * 1000, 2, [("trace", b"1")])
    source.client.produce("orders", [left])
    source.do(f"mirror reverse back --source {here.addresses} --bootstrap {source.addresses} --save-to {source.data / 'saved'} --yes")
    [file] = (source.data / "saved").iterdir()
    assert produce_text(here, "orders", file.read_text(), "-f", "json", "--keep", "partition,timestamp").returncode == 0
    assert here.client.read("orders")[-1] == left
    source.wait_for_copy(here.client, "orders")
    assert "up to 11 records" in source.refusal("mirror delete back --delete-topics")


def test_a_share_group_that_would_repeat_records_holds_up_the_promotion(source, here):
    source.do("group config workers --set share.auto.offset.reset=earliest")
    mirror(here, source, "jobs")
    settings = {**source.client.config, "group.id": "workers", "share.acknowledgement.mode": "explicit"}
    with contextlib.closing(ShareConsumer(settings)) as worker:
        worker.subscribe(["jobs"])
        for job in wait_until(lambda: worker.poll(0.2), "the jobs"):
            worker.acknowledge(job, AcknowledgeType.ACCEPT if job.offset() else AcknowledgeType.RELEASE)
        worker.commit_sync()
    assert "would repeat records of jobs-0" in here.refusal("mirror promote main --timeout 6")


def test_a_mirror_copies_nothing_that_it_would_open_to_everyone(tmp_path):
    with Site(tmp_path / "source") as source, Site(tmp_path / "open") as here:
        mirror(here, source, "salaries")
        source.stop("broker", 1)
        source.broker_flags = {"authorizer_class_name": "standard", "super_users": "User:ANONYMOUS"}
        source.start_all()
        fill(source, "salaries", b"secret")
        source.create("later")
        wait_until(lambda: "anybody could read" in here.attempt("mirror status main").stdout, "the problem", every=0.3)
        assert "anybody could read" in here.refusal(f"mirror create second --source {source.addresses} --topic later")
        assert "second" not in here.attempt("mirror status").stdout and "later" not in here.do("topic list")
        assert len(here.client.read("salaries")) == 10
        here.do("mirror alter main --acls false")
        here.wait_for_copy(source.client, "salaries", "later")
