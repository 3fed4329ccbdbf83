"""Deleted topics stay for a day: `topic undelete`, `list --deleted`, `delete --purge`, and the guards."""

import os
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import datetime, timedelta
from glob import glob

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from cluster import running_cluster, wait_until
from millrace_command import SECONDS_MAX, error, output, result, run
from share_group import ShareGroup
from test_cluster_operations import ask_coordinator, commit

# A producer would create its deleted topic again.
NO_CREATION = {"allow.auto.create.topics": False}
UNKNOWN_MEMBER_ID = 25
RECORDS = b"".join(b"key-%d\tvalue-%d\n" % (number, number) for number in range(500))


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_SHARDS", "2")
        with running_cluster(controllers=1, brokers=3) as started:
            patch.setenv("MILLRACE_BOOTSTRAP", started.all_brokers)
            yield started


@pytest.fixture(autouse=True)
def admin(cluster):
    """The tests count on three replicas, which a topic gets only while no broker is fenced."""
    client = AdminClient({"bootstrap.servers": cluster.all_brokers})
    wait_until(lambda: len(client.list_topics(timeout=SECONDS_MAX).brokers) == 3, "all brokers")
    return client


def fill(topic, *options):
    output("topic", "create", topic, "-p", 4, *options)
    output("topic", "produce", topic, "-K", "\\t", stdin=RECORDS)
    return read(topic)


def read(topic, *options):
    return sorted(output("topic", "consume", topic, "--until-end", "-f", "%p %o %k %s\\n", *options).splitlines())


def deleted(topic):
    return [row for row in result("topic", "list", "--deleted") if row["topic"] == topic]


def files(cluster, topic):
    return glob(f"broker-*/*/{topic}-{'?' * 32}", root_dir=cluster.data)


def open_files(cluster, topic):
    paths = (os.path.realpath(link) for number in (1, 2, 3) for link in glob(f"/proc/{cluster.pid('broker', number)}/fd/*"))
    return [path for path in paths if f"/{topic}-" in path]


def refusal(future):
    with pytest.raises(KafkaException) as raised:
        future.result()
    assert raised.value.args[0].code() == KafkaError.POLICY_VIOLATION
    return raised.value.args[0].str()


def set_config(admin, resource_type, name, key, value):
    entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource(resource_type, name, incremental_configs=[entry])
    return admin.incremental_alter_configs([resource])[resource]


def test_a_topic_that_any_client_deleted_comes_back_with_records_configs_and_offsets(cluster, admin, topic):
    records = fill(topic, "-c", "retention.ms=9d")
    consumed = output("topic", "consume", topic, "--group", topic, "--count", 200).splitlines()
    configs = result("topic", "describe", topic)["configs"]
    assert open_files(cluster, topic)
    admin.delete_topics([topic])[topic].result()

    wait_until(lambda: not open_files(cluster, topic), "the files to be closed")
    (row,) = wait_until(lambda: [it for it in deleted(topic) if it["bytes"] > 3 * len(RECORDS)], "the sizes of all replicas")
    assert (row["partitions"], row["complete"]) == (4, 4)
    assert datetime.fromisoformat(row["expires"]) - datetime.fromisoformat(row["deleted"]) == timedelta(days=1)
    for number in (1, 2, 3):
        cluster.restart("broker", number)

    assert result("topic", "undelete", topic) == [{"topic": topic, "status": "undeleted"}]
    assert read(topic) == records
    assert result("topic", "describe", topic)["configs"] == configs
    consumed += output("topic", "consume", topic, "--group", topic, "--until-end").splitlines()
    assert len(consumed) == len(set(consumed)) == 500
    wait_until(lambda: not deleted(topic), "every broker to know that it is back")
    output("topic", "produce", topic, stdin=b"more\n")
    assert len(read(topic)) == 501


def test_a_name_is_free_at_once_and_its_topics_come_back_under_other_names(cluster, topic):
    first = fill(topic)
    output("topic", "delete", topic)
    output("topic", "create", topic)
    output("topic", "produce", topic, stdin=b"second\n")
    second = read(topic)
    output("topic", "delete", topic)
    output("topic", "create", topic)
    assert "choose one by its id" in error("topic", "undelete", topic, "--as", "either")
    assert "deleted topics have the same name" in error("topic", "delete", "--purge", "--yes", topic)

    output("topic", "undelete", deleted(topic)[0]["id"], "--as", f"first-{topic}")
    assert "choose another name with --as" in error("topic", "undelete", topic)
    output("topic", "undelete", topic, "--as", f"second-{topic}")
    assert "it was not deleted" in error("topic", "undelete", topic, "--as", "third")
    for number in (1, 2, 3):
        cluster.restart("broker", number)
    assert [read(f"first-{topic}"), read(f"second-{topic}"), read(topic)] == [first, second, []]
    output("topic", "delete", "--purge", "--yes", topic, f"first-{topic}", f"second-{topic}")
    assert files(cluster, topic) == []


def test_a_transaction_that_commits_meanwhile_is_kept_and_an_open_one_is_aborted(cluster, topic):
    output("topic", "create", topic)
    producers = {}
    for name in ("committed", "open"):
        settings = {"bootstrap.servers": cluster.all_brokers, "transactional.id": f"{topic}-{name}", "transaction.timeout.ms": 600_000}
        producer = producers[name] = Producer(settings | NO_CREATION)
        producer.init_transactions(SECONDS_MAX)
        producer.begin_transaction()
        producer.produce(topic, name)
        assert producer.flush(SECONDS_MAX) == 0
    output("topic", "produce", topic, stdin=b"plain\n")
    output("topic", "delete", topic)
    producers["committed"].commit_transaction(SECONDS_MAX)
    output("topic", "undelete", topic)
    assert output("topic", "consume", topic, "--count", 2) == b"committed\nplain\n"
    with pytest.raises(KafkaException):
        producers["open"].commit_transaction(SECONDS_MAX)


def write(producer, topic, prefix, count):
    """Returns the last offset."""
    reports = []
    for number in range(count):
        producer.produce(topic, f"{prefix}-{number}", partition=0, on_delivery=lambda failure, it: reports.append(failure or it.offset()))
    assert producer.flush(SECONDS_MAX) == 0
    assert all(isinstance(it, int) for it in reports), reports
    return reports[-1]


@pytest.mark.parametrize(("protocol", "is_replaced"), [("classic", True), ("classic", False), ("consumer", True)])
def test_running_clients_follow_a_name_back_to_its_deleted_topic(cluster, topic, protocol, is_replaced):
    settings = {"bootstrap.servers": cluster.all_brokers, "topic.metadata.refresh.interval.ms": 500, "log_level": 2}
    producer = Producer(settings | NO_CREATION | {"enable.idempotence": True})
    member = Consumer(settings | {"group.id": topic, "group.protocol": protocol, "auto.offset.reset": "earliest"})
    seen = []

    def read_until(value):
        wait_until(lambda: seen.extend(it.value() for it in member.consume(1000, 0.2) if not it.error()) or value in seen, str(value))

    output("topic", "create", topic)
    write(producer, topic, "read", 10)
    member.subscribe([topic])
    read_until(b"read-9")
    member.commit(asynchronous=False)
    member.pause(member.assignment())
    member.poll(1)
    write(producer, topic, "unread", 90)
    output("topic", "delete", topic)
    (old,) = deleted(topic)
    output("topic", "create", topic)
    write(producer, topic, "interim", 50)
    member.resume(member.assignment())
    read_until(b"interim-49")
    member.commit(asynchronous=False)
    assert write(producer, topic, "more", 100) == 149

    if is_replaced:
        assert "add --replace" in error("topic", "undelete", topic)
        output("topic", "undelete", topic, "--replace", "--yes")
        assert "has replaced the deleted one" in error("topic", "undelete", topic, "--replace", "--yes")
    else:
        output("topic", "delete", topic)
        output("topic", "undelete", old["id"])
    assert write(producer, topic, "new", 1) == 150
    read_until(b"new-0")
    read_until(b"unread-0")
    read_until(b"unread-89")
    member.close()
    assert seen.count(b"read-9") == 1


@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_running_producer_continues_on_a_topic_that_is_longer_than_the_one_it_replaces(cluster, topic, is_transactional):
    settings = {"bootstrap.servers": cluster.all_brokers, "topic.metadata.refresh.interval.ms": 500, "log_level": 2}
    producer = Producer(settings | NO_CREATION | ({"transactional.id": topic} if is_transactional else {"enable.idempotence": True}))

    def commit(prefix, count):
        if not is_transactional:
            return write(producer, topic, prefix, count)
        producer.begin_transaction()
        write(producer, topic, prefix, count)
        return producer.commit_transaction(SECONDS_MAX)

    output("topic", "create", topic)
    if is_transactional:
        producer.init_transactions(SECONDS_MAX)
    commit("old", 20)
    output("topic", "delete", topic)
    output("topic", "create", topic)
    commit("interim", 5)
    output("topic", "undelete", topic, "--replace", "--yes")
    commit("new", 1)
    assert output("topic", "consume", topic, "--count", 21).splitlines()[19:] == [b"old-19", b"new-0"]


def join_without_polling(cluster, topic):
    """Returns the member's epoch. The group has the topic's name."""
    join = {"member_id": "slow", "rebalance_timeout_ms": 60_000, "subscribed_topic_names": [topic], "topic_partitions": []}

    def assigned_epoch():
        joined = ask_coordinator(cluster, topic, "ConsumerGroupHeartbeat", 1, **join)
        return joined["assignment"] and joined["assignment"]["topic_partitions"] and joined["member_epoch"]

    return wait_until(assigned_epoch, "the assignment")


def test_a_member_that_rejoins_in_the_background_commits_only_after_it_has_fetched_its_offsets(cluster, topic):
    fill(topic)
    commit(cluster, topic, topic, [1, 1, 1, 1])
    output("topic", "delete", topic)
    fill(topic)
    join_without_polling(cluster, topic)
    output("topic", "undelete", topic, "--replace", "--yes")
    epoch = join_without_polling(cluster, topic)

    def commit_error():
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": 50}]}]
        response = ask_coordinator(cluster, topic, "OffsetCommit", 9, member_id="slow", generation_id_or_member_epoch=epoch, topics=topics)
        return response["topics"][0]["partitions"][0]["error_code"]

    assert commit_error() == UNKNOWN_MEMBER_ID
    # The member does not own this partition, so another client asks.
    ask_coordinator(cluster, topic, "OffsetFetch", 7, topics=[{"name": topic, "partition_indexes": [9]}])
    assert commit_error() == UNKNOWN_MEMBER_ID
    ask_coordinator(cluster, topic, "OffsetFetch", 7, topics=[{"name": topic, "partition_indexes": [0]}])
    assert commit_error() == 0


def test_a_running_group_that_lacks_an_offset_on_one_partition_is_named(cluster, topic):
    fill(topic)
    commit(cluster, topic, topic, [1, 1, 1])
    output("topic", "delete", topic)
    fill(topic)
    join_without_polling(cluster, topic)
    assert f"no offset on some of its partitions: {topic}." in error("topic", "undelete", topic, "--replace", "--yes")


def test_a_running_share_group_that_has_not_begun_the_deleted_topic_is_named(cluster, topic, tmp_path):
    fill(topic)
    output("topic", "delete", topic)
    fill(topic)
    with ShareGroup(cluster.all_brokers, topic, topic, tmp_path) as group:
        group.add("confluent-kafka")
        group.wait_for(group.deliveries, "a delivery")
        assert f"no offset on some of its partitions: {topic}." in error("topic", "undelete", topic, "--replace", "--yes")
        group.leave()
    output("topic", "undelete", topic, "--replace", "--yes")


def test_a_replacement_aborts_open_transactions_and_names_a_group_that_cannot_rejoin(cluster, topic):
    output("topic", "create", topic)
    output("topic", "delete", topic)
    output("topic", "create", topic)
    producer = Producer({"bootstrap.servers": cluster.all_brokers, "transactional.id": topic, "transaction.timeout.ms": 600_000})
    producer.init_transactions(SECONDS_MAX)
    producer.begin_transaction()
    write(producer, topic, "open", 1)
    job = Consumer({"bootstrap.servers": cluster.all_brokers, "group.id": f"job-{topic}"})
    with ThreadPoolExecutor() as pool:
        job.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
        refused = pool.submit(error, "topic", "undelete", topic, "--replace", "--yes")
        while wait([refused], 0.2).not_done:
            job.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
    assert f"assign partitions to themselves: job-{topic}." in refused.result()
    job.close()
    output("group", "delete", f"job-{topic}", "--yes")
    output("topic", "undelete", topic, "--replace", "--yes")
    wait_until(lambda: b"Ongoing" not in output("transaction", "describe", topic), "the abort")
    with pytest.raises(KafkaException):
        producer.commit_transaction(SECONDS_MAX)


def test_a_topic_comes_back_after_a_broker_was_replaced(cluster, topic):
    records = fill(topic)
    output("topic", "delete", topic)
    cluster.kill("broker", 2)
    (cluster.data / "broker-2").rename(cluster.data / "replaced")
    cluster.start("broker", 2)
    output("topic", "undelete", topic)
    assert read(topic) == records
    wait_until(lambda: all(len(row["isr"]) == 3 for row in result("topic", "describe", topic)["partitions"]), "full ISRs")


def test_a_topic_is_not_undeleted_by_accident_while_its_only_replica_is_down(cluster, topic):
    records = fill(topic, "-r", 1)
    output("topic", "delete", topic)
    cluster.kill("broker", 3)
    wait_until(lambda: run("topic", "list", "--deleted").returncode == 0, "the broker to be fenced")
    assert "no running broker has all records of" in error("topic", "undelete", topic)
    cluster.start("broker", 3)
    output("topic", "undelete", topic)
    assert read(topic) == records


@pytest.mark.parametrize("has_old_image", [False, True])
def test_purging_erases_a_deleted_topic_also_on_a_broker_that_was_down(cluster, topic, has_old_image):
    """A broker stores its metadata with a delay, so it can have files of a topic that its image lacks."""
    image = cluster.data / "broker-1" / "metadata.image"
    old_image = image.read_bytes()
    fill(topic)
    output("topic", "delete", topic)
    assert "add --yes" in error("topic", "delete", "--purge", topic)
    wait_until(lambda: len(files(cluster, topic)) == 3 and not open_files(cluster, topic), "the files to be closed")
    cluster.kill("broker", 1)
    wait_until(lambda: run("topic", "list", "--deleted").returncode == 0, "the broker to be fenced")
    erasing = [{"topic": topic, "status": "erasing", "remains": "on broker 1, until it runs again"}]
    assert result("topic", "delete", "--purge", "--yes", topic) == erasing
    assert [path.split("/")[0] for path in files(cluster, topic)] == ["broker-1"]
    assert "it was not deleted" in error("topic", "undelete", topic)
    assert "not among the deleted topics" in error("topic", "delete", "--purge", "--yes", f"no-{topic}")
    if has_old_image:
        image.write_bytes(old_image)
    cluster.start("broker", 1)
    assert result("topic", "delete", "--purge", "--yes", "--wait", topic) == [{"topic": topic, "status": "purged"}]
    assert files(cluster, topic) == []


def test_a_topic_is_erased_when_its_retention_ends(cluster, topic):
    fill(topic)
    output("topic", "delete", topic)
    wait_until(lambda: cluster.metric("millrace_deleted_topic_bytes") > 0, "the metric")
    output("cluster", "config", "--set", "deleted.topic.retention.ms=1s")
    try:
        wait_until(lambda: not files(cluster, topic), "the files to go")
        wait_until(lambda: not deleted(topic), "every broker to forget it")
        wait_until(lambda: cluster.metric("millrace_deleted_topic_bytes") == 0, "the metric")
    finally:
        output("cluster", "config", "--unset", "deleted.topic.retention.ms")


def test_a_protected_topic_refuses_deletion_trimming_and_shorter_retention(admin, topic):
    records = fill(topic, "-c", "deletion.protection=true")
    refusal(admin.delete_topics([topic])[topic])
    assert "is protected" in error("topic", "delete", "--purge", "--yes", topic)
    refusal(*admin.delete_records([TopicPartition(topic, 0, 1)]).values())
    assert "deletion.protection" in error("topic", "trim", topic, "--all", "--yes")
    for key, value in [("retention.ms", "3600000"), ("retention.bytes", "1000000"), ("cleanup.policy", "compact")]:
        assert key in refusal(set_config(admin, "topic", topic, key, value))
    assert "is protected" in error("cluster", "config", "--set", "log.retention.ms=1h", "--yes")
    both = ["--unset", "deletion.protection", "--set", "retention.ms=1h", "--yes"]
    assert "is protected" in error("topic", "alter", topic, *both)
    set_config(admin, "topic", topic, "retention.ms", "-1").result()
    replacement = ConfigResource("topic", topic, set_config={"retention.ms": "604800000", "max.message.bytes": "1000"})
    refusal(admin.alter_configs([replacement])[replacement])
    replacement.set_config("retention.ms", "-1")
    admin.alter_configs([replacement])[replacement].result()
    assert "is protected" in error("topic", "delete", topic)
    assert read(topic) == records
    set_config(admin, "topic", topic, "deletion.protection", "false").result()
    admin.delete_topics([topic])[topic].result()


def test_two_changes_of_one_request_do_not_shorten_a_protected_topic_together(admin, topic):
    output("topic", "create", topic, "-c", "deletion.protection=true", "-c", "retention.ms=7d")
    unset = ConfigEntry("retention.ms", None, incremental_operation=AlterConfigOpType.DELETE)
    lower = ConfigEntry("log.retention.ms", "3600000", incremental_operation=AlterConfigOpType.SET)
    resources = [ConfigResource("topic", topic, incremental_configs=[unset]), ConfigResource("broker", "1", incremental_configs=[lower])]
    outcomes = admin.incremental_alter_configs(resources)
    outcomes[resources[0]].result()
    assert "is protected" in refusal(outcomes[resources[1]])
    output("topic", "alter", topic, "--unset", "deletion.protection")


def test_a_commit_that_a_deleted_topic_has_missed_survives_a_restore_of_the_controllers():
    with running_cluster(controllers=1) as own:
        at = ["--profile", own.data / "profile.toml"]
        output("topic", "create", "orders", *at)
        producer = Producer({"bootstrap.servers": own.bootstrap, "transactional.id": "shop"} | NO_CREATION)
        producer.init_transactions(SECONDS_MAX)
        producer.begin_transaction()
        producer.produce("orders", "paid")
        assert producer.flush(SECONDS_MAX) == 0
        output("topic", "delete", "orders", *at)
        producer.commit_transaction(SECONDS_MAX)
        wait_until(lambda: b"CompleteCommit" in output("transaction", "describe", "shop", *at), "the controller to have the marker")
        own.stop()
        output("restore", "--data", own.data / "controller-1", "--metadata", own.data / "broker-1/metadata.image", "--yes")
        own.run()
        output("topic", "undelete", "orders", *at)
        assert output("topic", "consume", "orders", "--until-end", *at) == b"paid\n"


def test_a_new_topic_below_the_minimums_of_the_cluster_is_refused(admin, topic):
    keys = ["new.topic.min.replication.factor", "new.topic.min.insync.replicas"]
    output("cluster", "config", "--set", f"{keys[0]}=3", "--set", f"{keys[1]}=2")
    try:
        assert keys[0] in refusal(admin.create_topics([NewTopic(topic, 1, 2)])[topic])
        assert keys[0] in refusal(admin.create_topics([NewTopic(topic, 1, replica_assignment=[[1]])])[topic])
        assert keys[1] in refusal(admin.create_topics([NewTopic(topic, 1, 3, config={"min.insync.replicas": "1"})])[topic])
        output("topic", "create", topic)
    finally:
        output("cluster", "config", "--unset", keys[0], "--unset", keys[1])


def test_other_brokers_take_the_place_of_those_that_were_removed_meanwhile():
    with running_cluster(controllers=1, brokers=4) as own:
        at = ["--profile", own.data / "profile.toml"]
        admin = AdminClient({"bootstrap.servers": own.bootstrap})
        assignments = {"kept": [[3, 1]], "lost": [[3, 4]]}
        for name, assignment in assignments.items():
            admin.create_topics([NewTopic(name, 1, replica_assignment=assignment)])[name].result()
            output("topic", "produce", name, *at, stdin=RECORDS)
        output("topic", "delete", *assignments, *at)
        for number in (3, 4):
            own.kill("broker", number)
            wait_until(lambda number=number: run("brokers", "remove", number, "--yes", *at).returncode == 0, "the removal")

        output("topic", "undelete", "kept", *at)
        assert output("topic", "consume", "kept", "--until-end", *at) == RECORDS
        assert "add --yes" in error("topic", "undelete", "lost", *at)
        output("topic", "undelete", "lost", "--yes", *at)
        for name in assignments:
            wait_until(lambda name=name: sorted(result("topic", "describe", name, *at)["partitions"][0]["isr"]) == [1, 2], "a full ISR")
        losses = run("losses", *at).stdout
        assert b"lost" in losses and b"kept" not in losses
