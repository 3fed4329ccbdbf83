"""The shard's heap allocations follow requests, not the batches in them."""

from cluster import running_cluster, wait_until
from test_journal import metric
from wire import NONE, PRODUCE, Connection, array, batch, data, header, i16, i32, string

PARTITIONS = 200
REQUESTS = 200


def produce_to_all(connection, topic):
    """Whether every partition has acknowledged one small batch."""
    records = data(batch([b"value"]))
    partitions = array(*(i32(partition) + records for partition in range(PARTITIONS)))
    answer = connection.exchange(header(PRODUCE, 3) + string(None) + i16(-1) + i32(10_000) + array(string(topic) + partitions))
    assert (answer.take("i"), answer.string(), answer.take("i")) == (1, topic, PARTITIONS)
    results = [[answer.take(field) for field in "ihqq"] for _ in range(PARTITIONS)]
    return all(error == NONE for _, error, _, _ in results)


def allocations(cluster):
    # The shard publishes its counters once a second. The first update may have begun before now.
    for _ in range(2):
        enters = metric(cluster, "millrace_ring_enters_total")
        wait_until(lambda enters=enters: metric(cluster, "millrace_ring_enters_total") > enters, "an update of the counters")
    return metric(cluster, "millrace_shard_allocations_total")


def test_a_small_batch_takes_no_allocation_of_its_own(topic, monkeypatch):
    monkeypatch.setenv("MILLRACE_SHARDS", "1")
    with running_cluster(controllers=1) as cluster, Connection(cluster) as connection:
        assert connection.create_topic(topic, PARTITIONS) == NONE
        wait_until(lambda: produce_to_all(connection, topic) and metric(cluster, "millrace_journal_used_bytes") > 0, "the journal")
        assert all(produce_to_all(connection, topic) for _ in range(REQUESTS // 4))
        before = allocations(cluster)
        assert all(produce_to_all(connection, topic) for _ in range(REQUESTS))
        per_batch = (allocations(cluster) - before) / (REQUESTS * PARTITIONS)
        assert 0 < per_batch < 0.5
