"""With each set of ACLs, every API responds as Apache Kafka did, field by field, except for the differences that `acl_wanted.txt` lists."""

import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import acl_matrix  # noqa: E402
import protocol  # noqa: E402


@pytest.fixture(scope="module")
def server():
    with acl_matrix.millrace() as started:
        yield started


def test_every_advertised_api_has_a_row(server):
    with server.connect() as client:
        advertised = {protocol.api_name(api["api_key"]): api["max_version"] for api in client.call("ApiVersions", 0)["api_keys"]}
    recorded = {tuple(title.partition(":")[0].split()) for row in acl_matrix.read_golden().values() for title in row}
    assert {(api, str(newest)) for api, newest in advertised.items()} - recorded == set()


def test_the_golden_file_and_the_rules_name_the_rows():
    assert set(acl_matrix.read_golden()) == set(acl_matrix.ROWS)
    assert {rule.scenario for rule in acl_matrix.rules()} <= set(acl_matrix.ROWS)


@pytest.mark.parametrize("row", acl_matrix.ROWS)
def test_responses_are_those_of_kafka(server, row):
    problems = acl_matrix.compare(server, row)
    assert not problems, "\n".join(["", *problems])
