"""A response has only error codes that its version knows."""

from secure import SecureCluster

UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER = 3, 6


def test_a_fetch_by_name_never_hears_of_topic_ids_while_its_topic_is_deleted():
    """The partition's shard may learn of the deletion before the connection's shard does, and knows the topic only by id."""
    with SecureCluster({}, shards=2) as cluster, cluster.admin() as admin, cluster.admin() as first, cluster.admin() as second:
        errors = set()
        topics = [{"topic": "again", "partitions": [{"partition": it, "partition_max_bytes": 1000} for it in range(2)]}]
        for _ in range(20):
            admin.create_topic("again", partitions=2)
            deletion = admin.send("DeleteTopics", 5, topic_names=["again"], timeout_ms=30_000)
            fetches = [(it, it.send("Fetch", 11, replica_id=-1, topics=topics)) for _ in range(100) for it in (first, second)]
            for client, correlation in fetches:
                responses = client.receive("Fetch", 11, correlation)["responses"]
                errors |= {it["error_code"] for topic in responses for it in topic["partitions"]}
            admin.receive("DeleteTopics", 5, deletion)
        assert errors <= {0, UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER}
