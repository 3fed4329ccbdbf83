"""SCRAM users and client quotas, and what ACL and SASL requests get from a broker that has no authorizer and no SASL listener."""

import math
from typing import Any

from broker import Broker, scenario
from protocol import all_versions
from secure_client import ANY_ACL, acl
from unordered import ask

Message = dict[str, Any]

SHA_256, SHA_512 = 1, 2
EXACT, DEFAULT, SPECIFIED = 0, 1, 2
# So high that no request of a scenario is throttled.
RATE = 1e12


@scenario
def without_an_authorizer(broker: Broker) -> None:
    entry = acl("alice", "Read", "Topic", "orders")
    for version in all_versions("CreateAcls"):
        ask(broker, "CreateAcls", version, creations=[entry, entry | {"resource_name": ""}])
        ask(broker, "DescribeAcls", version, **ANY_ACL)
        ask(broker, "DeleteAcls", version, filters=[ANY_ACL])


@scenario
def without_sasl(broker: Broker) -> None:
    for version in all_versions("SaslHandshake"):
        broker.ask("SaslHandshake", version, mechanism="PLAIN")
    broker.each("SaslAuthenticate", auth_bytes=b"\0alice\0password")


# --- SCRAM users


def upsertion(name: str, mechanism: int = SHA_256, **fields: Any) -> Message:
    return {"name": name, "mechanism": mechanism, "iterations": 4096, "salt": b"salt", "salted_password": bytes(32)} | fields


def deletion(name: str, mechanism: int = SHA_256) -> Message:
    return {"name": name, "mechanism": mechanism}


def credentials(broker: Broker) -> list[Message]:
    results = broker.do("DescribeUserScramCredentials", users=None)["results"]
    return [deletion(user["user"], info["mechanism"]) for user in results for info in user["credential_infos"]]


def wait_for_credentials(broker: Broker, count: int) -> None:
    broker.until(f"{count} credentials", lambda: len(credentials(broker)) == count)


def remove_users(broker: Broker) -> None:
    for stored in credentials(broker):
        broker.do("AlterUserScramCredentials", deletions=[stored])
    wait_for_credentials(broker, 0)


@scenario
def users(broker: Broker) -> None:
    def alter(case: str, count: int, **fields: Any) -> None:
        ask(broker, "AlterUserScramCredentials", 0, case, **fields)
        wait_for_credentials(broker, count)

    def describe(case: str, *names: str) -> None:
        ask(broker, "DescribeUserScramCredentials", 0, case, users=[{"name": name} for name in names])

    remove_users(broker)
    describe("no users")
    alter("three users", 3, upsertions=[upsertion("alice"), upsertion("bob", SHA_512), upsertion("CN=ü, a=b")])
    alter("a change and a second mechanism", 4, upsertions=[upsertion("bob", SHA_512, iterations=8192), upsertion("alice", SHA_512)])
    describe("an empty list")
    ask(broker, "DescribeUserScramCredentials", 0, "null", users=None)
    describe("known, unknown and empty names", "alice", "nobody", "")
    describe("names twice", "alice", "alice", "bob", "nobody", "nobody")
    alter("deletions", 2, deletions=[deletion("alice"), deletion("bob", SHA_512), deletion("nobody")])
    alter("a mechanism that the user lacks", 2, deletions=[deletion("alice")])
    alter("nothing", 2)
    describe("what is left")
    remove_users(broker)


@scenario
def invalid_users(broker: Broker) -> None:
    remove_users(broker)
    broker.do("AlterUserScramCredentials", upsertions=[upsertion("known")])
    wait_for_credentials(broker, 1)
    cases: dict[str, dict[str, list[Message]]] = {
        "iterations": {"upsertions": [upsertion(f"with {count}", iterations=count) for count in (-1, 0, 4095, 16384, 16385)]},
        "mechanisms": {"upsertions": [upsertion(f"with {code}", code) for code in (-1, 0, 3)], "deletions": [deletion("known", 3)]},
        "an empty name": {"upsertions": [upsertion("", 3)]},
        "deleting an empty name": {"deletions": [deletion("")]},
        "empty bytes": {"upsertions": [upsertion("no salt", salt=b""), upsertion("no password", salted_password=b"")]},
        "both mechanisms": {"upsertions": [upsertion("twice"), upsertion("twice", SHA_512)]},
        "invalid, then valid": {"upsertions": [upsertion("twice", iterations=1), upsertion("twice")]},
        "valid, then invalid": {"upsertions": [upsertion("twice"), upsertion("twice", iterations=1)]},
        "two deletions": {"deletions": [deletion(name) for name in ("known", "known", "nobody", "nobody")]},
        "deleted and set": {"deletions": [deletion("known"), deletion("nobody")], "upsertions": [upsertion("known"), upsertion("nobody")]},
    }
    for case, fields in cases.items():
        ask(broker, "AlterUserScramCredentials", 0, case, **fields)
    broker.settle()
    ask(broker, "DescribeUserScramCredentials", 0, "what was created", users=None)
    remove_users(broker)


# --- Quotas


def entity(**names: str | None) -> list[Message]:
    return [{"entity_type": kind.replace("_", "-"), "entity_name": name} for kind, name in names.items()]


def change(names: list[Message], **values: float | None) -> Message:
    return {"entity": names, "ops": [{"key": key, "value": value or 0, "remove": value is None} for key, value in values.items()]}


def component(kind: str, match_type: int, match: str | None = None) -> Message:
    return {"entity_type": kind, "match_type": match_type, "match": match}


def quotas(broker: Broker) -> list[Message]:
    entries: list[Message] = broker.do("DescribeClientQuotas")["entries"]
    return entries


def wait_for_quotas(broker: Broker, count: int) -> None:
    broker.until(f"{count} quotas", lambda: sum(len(entry["values"]) for entry in quotas(broker)) == count)


def remove_quotas(broker: Broker) -> None:
    changes = [change(entry["entity"], **{value["key"]: None for value in entry["values"]}) for entry in quotas(broker)]
    broker.do("AlterClientQuotas", entries=changes)
    wait_for_quotas(broker, 0)


@scenario
def quota_changes(broker: Broker) -> None:
    remove_quotas(broker)
    alice = entity(user="alice")
    for version in all_versions("AlterClientQuotas"):
        values = {"producer_byte_rate": 1024, "consumer_byte_rate": RATE, "request_percentage": 12.5, "controller_mutation_rate": 0.5}
        ask(broker, "AlterClientQuotas", version, "validate only", entries=[change(entity(user="bob"), **values)], validate_only=True)
        ask(broker, "AlterClientQuotas", version, entries=[change(alice, **values)])
        wait_for_quotas(broker, 4)
        ask(broker, "DescribeClientQuotas", version)
        ask(broker, "AlterClientQuotas", version, "set and remove", entries=[change(alice, producer_byte_rate=5, request_percentage=None)])
        wait_for_quotas(broker, 3)
        ask(broker, "DescribeClientQuotas", version, "after the change")
        remove_quotas(broker)
        ask(broker, "DescribeClientQuotas", version, "none left")
    ask(broker, "AlterClientQuotas", 1, "nothing")


@scenario
def quota_filters(broker: Broker) -> None:
    remove_quotas(broker)
    entities = [entity(user=user) for user in ("alice", "bob", None)] + [entity(client_id=client) for client in ("app", None)]
    entities += [entity(user=user, client_id=client) for user in ("alice", None) for client in ("app", None)]
    changes = [change(names, producer_byte_rate=RATE) for names in entities]
    changes += [change(entity(ip=ip), connection_creation_rate=1e9) for ip in ("10.0.0.1", None)]
    ask(broker, "AlterClientQuotas", 1, entries=changes)
    wait_for_quotas(broker, len(changes))
    valid = {
        "no component": [],
        "a user": [component("user", EXACT, "alice")],
        "an unknown user": [component("user", EXACT, "nobody")],
        "an empty name": [component("user", EXACT, "")],
        "the default user": [component("user", DEFAULT)],
        "any user": [component("user", SPECIFIED)],
        "a client id": [component("client-id", EXACT, "app")],
        "a user and any client id": [component("user", EXACT, "alice"), component("client-id", SPECIFIED)],
        "both defaults": [component("client-id", DEFAULT), component("user", DEFAULT)],
        "an address": [component("ip", EXACT, "10.0.0.1")],
        "any address": [component("ip", SPECIFIED)],
    }
    for case, components in valid.items():
        ask(broker, "DescribeClientQuotas", 1, case, components=components)
        ask(broker, "DescribeClientQuotas", 1, f"{case}, strict", components=components, strict=True)
    invalid = {
        "an empty type": [component("", SPECIFIED)],
        "an unknown type": [component("group", SPECIFIED)],
        "a type twice": [component("user", DEFAULT), component("user", 7)],
        "an address and a user": [component("ip", SPECIFIED), component("user", SPECIFIED)],
        "exact without a name": [component("user", EXACT)],
        "default with a name": [component("user", DEFAULT, "alice")],
        "any with a name": [component("user", SPECIFIED, "alice")],
        "an unknown match type": [component("user", 3)],
    }
    for case, components in invalid.items():
        ask(broker, "DescribeClientQuotas", 1, case, components=components)
    remove_quotas(broker)


@scenario
def invalid_quotas(broker: Broker) -> None:
    remove_quotas(broker)
    alice, address = entity(user="alice"), entity(ip="10.0.0.1")
    cases = {
        "no entity": [change([], producer_byte_rate=1)],
        "an unknown type": [change(entity(group="g"), producer_byte_rate=1)],
        "empty names": [change(entity(**{kind: ""}), producer_byte_rate=1) for kind in ("user", "client_id", "ip")],
        "an address and a user": [change(entity(ip="10.0.0.1", user="alice"), connection_creation_rate=1)],
        "no address": [change(entity(ip="1:2:3"), connection_creation_rate=1)],
        "a host name": [change(entity(ip="localhost"), connection_creation_rate=1)],
        "keys of the other kind": [change(alice, connection_creation_rate=1), change(address, producer_byte_rate=1)],
        "an unknown key": [change(alice, producer_byte_rate=1, no_such=1)],
        "removing unknown keys": [change(alice, no_such=None, connection_creation_rate=None)],
        "no operation": [change(alice)],
        "a key twice": [{"entity": alice, "ops": change(alice, producer_byte_rate=1)["ops"] * 2}],
        "rates of an address": [change(entity(ip=f"10.0.0.{n}"), connection_creation_rate=it) for n, it in enumerate((1.5, 2.0**31))],
    }
    for key in ("producer_byte_rate", "request_percentage"):
        values = (0, -1, 1.5, 1e19, math.inf, -math.inf, math.nan)
        cases[f"values of {key}"] = [change(entity(user=f"with {value}"), **{key: value}) for value in values]
    for case, entries in cases.items():
        ask(broker, "AlterClientQuotas", 1, case, entries=entries, validate_only=True)
    ask(broker, "AlterClientQuotas", 1, "a type twice", entries=[change(entity(user="first") + entity(user="last"), producer_byte_rate=1)])
    ask(broker, "AlterClientQuotas", 1, "an entity twice", entries=[change(alice, producer_byte_rate=rate) for rate in (1, 2)])
    wait_for_quotas(broker, 2)
    ask(broker, "DescribeClientQuotas", 1, "what was set")
    remove_quotas(broker)
