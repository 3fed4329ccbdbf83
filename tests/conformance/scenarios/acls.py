"""Creating, describing and deleting ACLs. These scenarios run against a broker with an authorizer, as a super user."""

from typing import Any

from broker import Broker, scenario
from protocol import all_versions
from scenarios.tools import typist
from secure_client import ANY_ACL, acl, acl_filter
from unordered import ask

ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
UNDEFINED = 99
CREATION_CODES = ("resource_type", "resource_pattern_type", "operation", "permission_type")
FILTER_CODES = ("resource_type_filter", "pattern_type_filter", "operation", "permission_type")

SAMPLE = [
    acl("alice", "Read", "Topic", "orders"),
    acl("alice", "Write", "Topic", "orders"),
    acl("bob", "Read", "Topic", "orders", deny=True, host="10.0.0.1"),
    acl("bob", "All", "Topic", "orders", prefixed=True),
    acl("bob", "Describe", "Topic", "ord", prefixed=True),
    acl("*", "Describe", "Topic", "*"),
    acl("carol", "Read", "Topic", "*", prefixed=True),
    acl("alice", "Read", "Group", "orders"),
    acl("alice", "IdempotentWrite", "Cluster"),
    acl("alice", "TwoPhaseCommit", "TransactionalId", "tx"),
    acl("alice", "Describe", "DelegationToken", "token"),
    acl("alice", "CreateTokens", "User", "User:bob"),
]
FILTERS: dict[str, dict[str, Any]] = {
    "all": {},
    "topics": {"resource_type_filter": 2},
    "a name": {"resource_name_filter": "orders"},
    "a topic": {"resource_type_filter": 2, "resource_name_filter": "orders"},
    "a literal topic": {"resource_type_filter": 2, "resource_name_filter": "orders", "pattern_type_filter": LITERAL},
    "a prefix": {"resource_type_filter": 2, "resource_name_filter": "orders", "pattern_type_filter": PREFIXED},
    "all prefixes": {"pattern_type_filter": PREFIXED},
    "what applies to a topic": {"resource_type_filter": 2, "resource_name_filter": "orders", "pattern_type_filter": MATCH},
    "what applies to a longer name": {"resource_name_filter": "orders-2", "pattern_type_filter": MATCH},
    "match without a name": {"pattern_type_filter": MATCH},
    "the wildcard name": {"resource_name_filter": "*"},
    "an empty name": {"resource_name_filter": ""},
    "a principal": {"principal_filter": "User:bob"},
    "the wildcard principal": {"principal_filter": "User:*"},
    "an empty principal": {"principal_filter": ""},
    "a host": {"host_filter": "10.0.0.1"},
    "the wildcard host": {"host_filter": "*", "principal_filter": "User:bob"},
    "Read": {"operation": 3},
    "All": {"operation": 2},
    "denials": {"permission_type": 2},
}


def wait_for_count(broker: Broker, count: int) -> None:
    def stored() -> int:
        return sum(len(resource["acls"]) for resource in broker.do("DescribeAcls", **ANY_ACL)["resources"])

    broker.until(f"{count} ACLs", lambda: stored() == count)


def reset(broker: Broker, *entries: dict[str, Any]) -> None:
    broker.do("DeleteAcls", filters=[ANY_ACL])
    wait_for_count(broker, 0)
    broker.do("CreateAcls", creations=entries)
    wait_for_count(broker, len(entries))


@scenario
def every_version(broker: Broker) -> None:
    reset(broker)
    for version in all_versions("CreateAcls"):
        ask(broker, "CreateAcls", version, creations=SAMPLE)
        wait_for_count(broker, len(SAMPLE))
        ask(broker, "DescribeAcls", version, **ANY_ACL)
        ask(broker, "DeleteAcls", version, filters=[ANY_ACL])
        wait_for_count(broker, 0)
        ask(broker, "DescribeAcls", version, "none left", **ANY_ACL)


@scenario
def filters(broker: Broker) -> None:
    for case, fields in FILTERS.items():
        reset(broker, *SAMPLE)
        ask(broker, "DescribeAcls", 3, case, **ANY_ACL | fields)
        deleted = broker.do("DeleteAcls", filters=[ANY_ACL | fields])["filter_results"][0]["matching_acls"]
        broker.note(f"deleted by {case}", len(deleted))
        wait_for_count(broker, len(SAMPLE) - len(deleted))


@scenario
def repeats(broker: Broker) -> None:
    reset(broker, *SAMPLE[:3])
    ask(broker, "CreateAcls", 3, "one that exists, and a new one twice", creations=[SAMPLE[0], SAMPLE[3], SAMPLE[3]])
    wait_for_count(broker, 4)
    overlapping = [acl_filter(SAMPLE[0]), ANY_ACL | {"principal_filter": "User:alice"}, acl_filter(SAMPLE[5])]
    ask(broker, "DeleteAcls", 3, "overlapping filters, and one that matches nothing", filters=overlapping)
    wait_for_count(broker, 2)
    ask(broker, "DescribeAcls", 3, **ANY_ACL)
    ask(broker, "CreateAcls", 3, "nothing", creations=[])
    ask(broker, "DeleteAcls", 3, "nothing", filters=[])


@scenario
def invalid_acls(broker: Broker) -> None:
    reset(broker)
    cases: dict[str, dict[str, Any]] = {
        "an empty name": {"resource_name": ""},
        "another cluster": {"resource_type": 4},
        "a prefix of the cluster": {"resource_type": 4, "resource_name": "kafka-cluster", "resource_pattern_type": PREFIXED},
        "no topic name": {"resource_name": "a b/c"},
        "an operation that topics lack": {"operation": 9},
        "MATCH": {"resource_pattern_type": MATCH},
    }
    cases |= {f"principal '{name}'": {"principal": name} for name in ("", "alice", "User:", ":alice", "Group:ops", "User:a:b")}
    cases |= {f"host '{host}'": {"host": host} for host in ("", "example.org", "::1", "10.0.0.0/8", "2001:db8::/32")}
    cases |= {f"network '{host}'": {"host": host} for host in ("10.0.0.0/33", "10.0.0.0/", "::/129", "a/b")}
    cases |= {f"{field} {code}": {field: code} for field in CREATION_CODES for code in (0, ANY, UNDEFINED, -1)}
    for case, fields in cases.items():
        ask(broker, "CreateAcls", 3, case, creations=[SAMPLE[0] | fields, SAMPLE[1]])
    broker.do("CreateAcls", creations=[SAMPLE[2]])
    broker.until("the last ACL", lambda: broker.do("DescribeAcls", **acl_filter(SAMPLE[2]))["resources"])
    ask(broker, "DescribeAcls", 3, "what was created", **ANY_ACL)


@scenario
def invalid_filters(broker: Broker) -> None:
    reset(broker, SAMPLE[0])
    for field in FILTER_CODES:
        for code in (0, UNDEFINED):
            ask(broker, "DescribeAcls", 3, f"{field} {code}", **ANY_ACL | {field: code})
            ask(broker, "DeleteAcls", 3, f"{field} {code}", filters=[ANY_ACL | {field: code}, acl_filter(SAMPLE[1])])
    ask(broker, "DescribeAcls", 3, "nothing was deleted", **ANY_ACL)


@scenario
def tool(broker: Broker) -> None:
    run, command = typist(broker, sort=True), "kafka-acls --bootstrap-server BOOTSTRAP"
    reset(broker)
    run(f"{command} --add --allow-principal User:alice --producer --topic orders")
    run(f"{command} --add --allow-principal User:bob --consumer --topic ord --group readers --resource-pattern-type prefixed")
    run(f"{command} --add --deny-principal User:eve --deny-host 10.0.0.1 --operation Alter --cluster")
    wait_for_count(broker, 7)
    run(f"{command} --list")
    run(f"{command} --list --topic orders --resource-pattern-type match")
    run(f"{command} --list --principal User:bob")
    run(f"{command} --remove --force --allow-principal User:alice --operation Write --topic orders")
    run(f"{command} --remove --force --cluster")
    wait_for_count(broker, 5)
    run(f"{command} --list")
