"""DescribeConfigs shows the values in force, and a setting that is accepted has its effect."""

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from cluster import running_cluster, wait_until
from test_restore import init_producer
from wire import NONE, Connection, batch


@pytest.fixture(scope="module")
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MILLRACE_CONTROLLER_OFFSETS_RETENTION_MINUTES", "60")
        patch.setenv("MILLRACE_CONTROLLER_LEADER_BALANCE_SECONDS", "0")
        with running_cluster(controllers=1) as running:
            yield running


@pytest.fixture
def admin(cluster):
    return AdminClient({"bootstrap.servers": cluster.bootstrap})


def set_on_broker(admin, name, value):
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    (altered,) = admin.incremental_alter_configs([ConfigResource("broker", "1", incremental_configs=[entry])]).values()
    altered.result(30)


def test_read_only_settings_show_what_is_in_force(admin):
    (described,) = admin.describe_configs([ConfigResource("broker", "1")]).values()
    shown = {name: entry.value for name, entry in described.result(30).items()}
    assert shown["offsets.retention.minutes"] == "60"
    assert shown["auto.leader.rebalance.enable"] == "false"
    assert shown["broker.session.timeout.ms"] == "1000"
    assert shown["log.retention.check.interval.ms"] == "10000"


@pytest.mark.parametrize(
    ("name", "value", "error"),
    [
        ("min.insync.replicas", "2", KafkaError.INVALID_CONFIG),
        ("min.insync.replicas", "0", KafkaError.INVALID_REQUEST),
        ("leader.replication.throttled.rate", "-1", KafkaError.INVALID_REQUEST),
    ],
)
def test_a_value_that_would_not_apply_to_a_broker_gets_kafkas_error(admin, name, value, error):
    with pytest.raises(KafkaException) as raised:
        set_on_broker(admin, name, value)
    assert raised.value.args[0].code() == error


def test_a_brokers_own_default_replication_factor_applies(admin, topic):
    set_on_broker(admin, "default.replication.factor", "2")
    try:
        (created,) = admin.create_topics([NewTopic(topic, 1)]).values()
        with pytest.raises(KafkaException, match="replication factor of 2"):
            created.result(30)
    finally:
        set_on_broker(admin, "default.replication.factor", "1")


def test_the_decompressed_limit_applies_to_each_record_of_a_compressed_batch(cluster, topic):
    with Connection(cluster) as connection:
        assert connection.create_topic(topic) == NONE
        assert connection.set_config(topic, "max.decompressed.message.bytes", "1000") == NONE
        assert connection.produce(topic, batch([bytes(5000)]))[0] == NONE
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "compression.type": "gzip", "linger.ms": 100})

    def errors(sizes):
        found = []
        for size in sizes:
            producer.produce(topic, bytes(size), on_delivery=lambda error, _: found.append(error and error.code()))
        assert producer.flush(30) == 0
        return found

    assert errors([900] * 10) == [None] * 10
    assert errors([5000]) == [KafkaError.INVALID_RECORD]
    # This one is inspected in several turns.
    assert errors([900_000]) == [KafkaError.INVALID_RECORD]


def test_a_silent_producer_is_forgotten_after_its_expiration(cluster, admin, topic):
    set_on_broker(admin, "producer.id.expiration.ms", "1")
    with Connection(cluster) as connection:
        assert connection.create_topic(topic) == NONE
        _, producer_id = init_producer(connection)
        repeated = batch([b"once"], producer_id=producer_id, producer_epoch=0, base_sequence=0)
        assert connection.produce(topic, repeated) == (NONE, 0)
        wait_until(lambda: connection.produce(topic, repeated) == (NONE, 1), "the batch to count as new", seconds=30, every=0.5)
