"""The rows of the ACL matrix for the cluster, its ACLs, users and quotas, and the APIs that need no permission."""

from acl_probe import UNKNOWN_ID, USER, Probe, row
from secure_client import ANY_ACL, Message, acl, acl_filter, scram_upsertion


@row("ApiVersions")
def api_versions(probe: Probe) -> None:
    response = probe.user.call(probe.api, probe.version, client_software_name="test", client_software_version="1")
    probe.note("", {"error_code": response["error_code"], "has_metadata": any(api["api_key"] == 3 for api in response["api_keys"])})


@row("SaslHandshake", versions=(1,))
def sasl_handshake(probe: Probe) -> None:
    """The user is authenticated already, and sessions do not expire."""
    probe.ask(mechanism="PLAIN")
    probe.user.close()
    probe.user = probe.connect()


@row("SaslAuthenticate")
def sasl_authenticate(probe: Probe) -> None:
    probe.ask(auth_bytes=b"")
    probe.user.close()
    probe.user = probe.connect()


@row("DescribeCluster", "Describe Cluster")
def describe_cluster(probe: Probe) -> None:
    probe.ask(include_cluster_authorized_operations=True)


@row("DescribeLogDirs", "Describe Cluster")
def describe_log_dirs(probe: Probe) -> None:
    def view(response: Message) -> None:
        for directory in response["results"]:
            directory.update((field, directory[field] > 0) for field in ("total_bytes", "usable_bytes") if field in directory)

    probe.ask("", view, topics=[{"topic": topic.name, "partitions": [0]} for topic in probe.topics()])


@row("ElectLeaders", "Alter Cluster")
def elect_leaders(probe: Probe) -> None:
    probe.ask("four topics", topic_partitions=[{"topic": topic.name, "partitions": [0]} for topic in probe.topics()])

    def view(response: Message) -> None:
        # Kafka lists each topic of the cluster, without partitions where there is nothing to elect.
        response["replica_election_results"] = [topic for topic in response["replica_election_results"] if topic["partition_result"]]

    probe.ask("all topics", view, topic_partitions=None)


@row("AlterPartitionReassignments", "Alter Cluster")
def alter_partition_reassignments(probe: Probe) -> None:
    probe.ask(topics=[{"name": topic.name, "partitions": [{"partition_index": 0, "replicas": [1]}]} for topic in probe.topics()])


@row("ListPartitionReassignments", "Describe Cluster")
def list_partition_reassignments(probe: Probe) -> None:
    probe.ask("four topics", topics=[{"name": topic.name, "partition_indexes": [0]} for topic in probe.topics()])
    probe.ask("all topics", topics=None)


@row("DescribeQuorum", "Describe Cluster")
def describe_quorum(probe: Probe) -> None:
    def view(response: Message) -> None:
        # The two quorums have different members and logs.
        response["nodes"] = len(response.get("nodes", []))
        for topic in response["topics"]:
            topic["partitions"] = [{"error_code": it["error_code"], "voters": len(it["current_voters"])} for it in topic["partitions"]]

    probe.ask("", view, topics=[{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}])


@row("UpdateFeatures", "Alter Cluster")
def update_features(probe: Probe) -> None:
    probe.ask(feature_updates=[{"feature": "no.such.feature", "max_version_level": 1}])


@row("UnregisterBroker", "Alter Cluster")
def unregister_broker(probe: Probe) -> None:
    probe.ask(broker_id=77)


@row("AddRaftVoter", "Alter Cluster")
def add_raft_voter(probe: Probe) -> None:
    listeners = [{"name": "CONTROLLER", "host": "127.0.0.1", "port": probe.admin.socket.getpeername()[1]}]
    probe.ask(cluster_id="another", timeout_ms=1000, voter_id=9, voter_directory_id=UNKNOWN_ID, listeners=listeners)


@row("RemoveRaftVoter", "Alter Cluster")
def remove_raft_voter(probe: Probe) -> None:
    probe.ask(cluster_id="another", voter_id=9, voter_directory_id=UNKNOWN_ID)


def count_acls(probe: Probe, entry: Message) -> int:
    probe.settle()
    return probe.admin.acls().count(entry)


@row("DescribeAcls", "Describe Cluster")
def describe_acls(probe: Probe) -> None:
    probe.admin.create_acls(acl("described", "Read", "Topic", "described"))
    probe.ask("an ACL", **ANY_ACL | {"principal_filter": "User:described"})
    probe.ask("no ACL", **ANY_ACL | {"principal_filter": "User:missing"})


@row("CreateAcls", "Alter Cluster")
def create_acls(probe: Probe) -> None:
    entry = acl("created", "Read", "Topic", probe.fresh("own-topic"))
    probe.ask(creations=[entry, entry | {"resource_name": ""}])
    probe.note("ACLs afterwards", count_acls(probe, entry))


@row("DeleteAcls", "Alter Cluster")
def delete_acls(probe: Probe) -> None:
    entry = acl("deleted", "Read", "Topic", "deleted")
    probe.admin.create_acls(entry)
    probe.ask(filters=[acl_filter(entry), acl_filter(entry | {"principal": "User:missing"})])
    probe.note("ACLs afterwards", count_acls(probe, entry))


@row("DescribeUserScramCredentials", "Describe Cluster")
def describe_users(probe: Probe) -> None:
    def view(response: Message) -> None:
        # Kafka responds in the order of its hash tables.
        response["results"].sort(key=lambda result: result["user"])
        for result in response["results"]:
            result["credential_infos"].sort(key=lambda info: info["mechanism"])

    probe.ask("", view, users=[{"name": USER}, {"name": "missing"}])


@row("AlterUserScramCredentials", "Alter Cluster")
def alter_users(probe: Probe) -> None:
    user = probe.fresh("new-user")
    probe.ask(upsertions=[scram_upsertion(user, "password", "SCRAM-SHA-256")], deletions=[{"name": "missing", "mechanism": 1}])
    probe.settle()
    results = probe.admin.call("DescribeUserScramCredentials", 0, users=[{"name": user}])["results"]
    probe.note("credentials afterwards", results[0]["credential_infos"])


def quota_change(user: str) -> Message:
    return {"entity": [{"entity_type": "user", "entity_name": user}], "ops": [{"key": "producer_byte_rate", "value": 1e9}]}


def quota_filter(user: str) -> list[Message]:
    return [{"entity_type": "user", "match_type": 0, "match": user}]


@row("DescribeClientQuotas", "DescribeConfigs Cluster")
def describe_quotas(probe: Probe) -> None:
    probe.admin.call("AlterClientQuotas", 1, entries=[quota_change("described")])
    probe.settle()
    for user in "described", "missing":
        probe.ask(user, components=quota_filter(user))


@row("AlterClientQuotas", "AlterConfigs Cluster")
def alter_quotas(probe: Probe) -> None:
    user = probe.fresh("new-user")
    probe.ask(entries=[quota_change(user)])
    probe.settle()
    probe.note("quotas afterwards", probe.admin.call("DescribeClientQuotas", 1, components=quota_filter(user))["entries"])
