"""The requests that manage ACLs, users and quotas: when a change is visible, and what happens to very large requests."""

import contextlib
import os
import signal
import time

import pytest

from secure import SecureCluster, acl, acl_filter, scram_upsertion
from secure_client import ANY_ACL

UNSUPPORTED_VERSION, INVALID_REQUEST, POLICY_VIOLATION, RESOURCE_NOT_FOUND, UNACCEPTABLE_CREDENTIAL = 35, 42, 44, 91, 93
ITEMS_MAX = 10_000
LONGEST_NAME = "n" * 32_767


@pytest.fixture(scope="module")
def secured():
    with SecureCluster({}, authorizer=True, super_users="User:ANONYMOUS", shards=2) as cluster:
        yield cluster


@pytest.fixture
def admin(secured):
    with secured.admin() as client:
        yield client


def codes(results):
    return {result["error_code"] for result in results}


def quota(user, remove=False):
    entity = [{"entity_type": "user", "entity_name": user}]
    return {"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 1024, "remove": remove}]}


def test_a_change_is_visible_on_every_connection_to_the_broker_once_it_is_acknowledged(secured, admin):
    entry, upsertion = acl("visible", "Read", "Topic", "visible"), scram_upsertion("visible", "password", "SCRAM-SHA-256")
    user = [{"entity_type": "user", "match_type": 0, "match": "visible"}]
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(secured.admin()) for _ in range(2)]

        def seen(api, version, field, **fields):
            return [len(reader.call(api, version, **fields)[field]) for reader in readers]

        for count in [1, 0] * 5:
            if count:
                admin.call("CreateAcls", 3, creations=[entry])
            else:
                admin.call("DeleteAcls", 3, filters=[acl_filter(entry)])
            assert seen("DescribeAcls", 3, "resources", **acl_filter(entry)) == [count] * 2
            admin.call("AlterClientQuotas", 1, entries=[quota("visible", remove=not count)])
            assert seen("DescribeClientQuotas", 1, "entries", components=user) == [count] * 2
            change = {"upsertions": [upsertion]} if count else {"deletions": [{"name": "visible", "mechanism": 1}]}
            admin.call("AlterUserScramCredentials", 0, **change)
            assert seen("DescribeUserScramCredentials", 0, "results", users=None) == [count] * 2


def test_a_deletion_that_the_broker_has_to_repeat_reports_what_it_deleted(secured, admin):
    entry = acl("repeated", "Read", "Topic", "repeated")
    admin.create_acls(entry)
    admin.create_users({"repeated": "password"})
    with secured.admin() as other:
        os.kill(secured.pid("controller"), signal.SIGSTOP)
        try:
            acls = admin.send("DeleteAcls", 3, filters=[acl_filter(entry)])
            users = other.send("AlterUserScramCredentials", 0, deletions=[{"name": "repeated", "mechanism": 1}])
            # Longer than one attempt, so that the controller finds each request twice.
            time.sleep(2)
        finally:
            os.kill(secured.pid("controller"), signal.SIGCONT)
        (deleted,) = admin.receive("DeleteAcls", 3, acls)["filter_results"]
        (altered,) = other.receive("AlterUserScramCredentials", 0, users)["results"]
    assert (deleted["error_code"], len(deleted["matching_acls"]), altered["error_code"]) == (0, 1, 0)


def test_each_item_of_a_request_with_too_many_gets_an_error(admin):
    names = [f"many-{number}" for number in range(ITEMS_MAX + 1)]
    responses = [
        admin.call("CreateAcls", 3, creations=[acl(name, "Read", "Topic", "many") for name in names])["results"],
        admin.call("DeleteAcls", 3, filters=[ANY_ACL] * len(names))["filter_results"],
        admin.call("AlterClientQuotas", 1, entries=[quota(name) for name in names])["entries"],
        admin.call("AlterUserScramCredentials", 0, deletions=[{"name": name, "mechanism": 1} for name in names])["results"],
    ]
    assert [(len(results), codes(results)) for results in responses] == [(len(names), {POLICY_VIOLATION})] * 4


def test_a_request_that_is_too_long_for_the_controllers_gets_an_error(admin):
    entries = [acl(f"{number:0800}", "Read", "Topic", "long") for number in range(ITEMS_MAX)]
    assert codes(admin.call("CreateAcls", 3, creations=entries)["results"]) == {POLICY_VIOLATION}
    wide = quota("wide")
    assert codes(admin.call("AlterClientQuotas", 1, entries=[wide | {"ops": wide["ops"] * 1000}])["entries"]) == {POLICY_VIOLATION}


def test_an_error_that_quotes_the_longest_name_fits_its_response(admin):
    entry = acl("alice", "Read", "Topic", "quoted") | {"principal": LONGEST_NAME}
    assert codes(admin.call("CreateAcls", 1, creations=[entry])["results"]) == {INVALID_REQUEST}
    assert codes(admin.call("AlterClientQuotas", 0, entries=[quota(LONGEST_NAME)] * 2, validate_only=True)["entries"]) == {INVALID_REQUEST}
    assert codes(admin.call("DescribeUserScramCredentials", 0, users=[{"name": LONGEST_NAME}])["results"]) == {RESOURCE_NOT_FOUND}


@pytest.mark.parametrize("field", ["salt", "salted_password"])
def test_a_very_long_credential_is_rejected(admin, field):
    upsertion = scram_upsertion("long", "password", "SCRAM-SHA-256") | {field: bytes(1 << 20)}
    assert codes(admin.call("AlterUserScramCredentials", 0, upsertions=[upsertion])["results"]) == {UNACCEPTABLE_CREDENTIAL}


def test_twenty_thousand_acls_are_listed_and_filtered(admin):
    for batch in (3, 8):
        entries = [acl(f"user-{batch}", "Read", "Topic", f"topic-{number}") for number in range(ITEMS_MAX)]
        assert codes(admin.call("CreateAcls", 3, creations=entries)["results"]) == {0}
    assert len(admin.acls()) == 2 * ITEMS_MAX
    applying = ANY_ACL | {"resource_name_filter": "topic-77", "pattern_type_filter": 2}
    (resource,) = admin.call("DescribeAcls", 3, **applying)["resources"]
    assert [entry["principal"] for entry in resource["acls"]] == ["User:user-3", "User:user-8"]
    (result,) = admin.call("DeleteAcls", 3, filters=[ANY_ACL | {"principal_filter": "User:user-3"}])["filter_results"]
    assert (result["error_code"], len(result["matching_acls"])) == (0, ITEMS_MAX)
    (resource,) = admin.call("DescribeAcls", 3, **applying)["resources"]
    assert [entry["principal"] for entry in resource["acls"]] == ["User:user-8"]
