"""The rules in `wanted.txt` cover only the scenario and field that they name."""

import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import conformance  # noqa: E402
import normal  # noqa: E402
from known_differences import Difference, rules, unexpected  # noqa: E402

KAFKA_STORAGE_ERROR = 56


def is_covered(difference):
    return any(rule.covers(difference) for rule in rules())


def with_error_codes(value, code):
    if isinstance(value, dict):
        return {key: code if key == "error_code" else with_error_codes(inner, code) for key, inner in value.items()}
    return [with_error_codes(inner, code) for inner in value] if isinstance(value, list) else value


def test_each_rule_names_a_scenario():
    assert {rule.scenario for rule in rules()} <= {*conformance.SCENARIOS, "random.logs", "random.groups", "random.shares"}


@pytest.mark.parametrize("code", [0, KAFKA_STORAGE_ERROR], ids=["a wrong success", "a wrong error"])
def test_no_rule_covers_a_wrong_error_code_in_a_recorded_response(code):
    changed = [
        Difference(scenario, request, *field)
        for scenario in conformance.SCENARIOS
        for request, response in conformance.golden(scenario).items()
        for field in normal.differences(response, with_error_codes(response, code))
    ]
    assert len(changed) > 1000
    assert [str(difference) for difference in changed if is_covered(difference)] == []


@pytest.mark.parametrize("scenario", ["produce.validation", "random.logs"])
def test_an_unknown_server_error_may_become_a_specific_error_but_not_a_success(scenario):
    def response(code):
        return {"responses": [{"name": "t", "partition_responses": [{"index": 0, "error_code": code}]}]}

    request = "Produce 8" if scenario == "random.logs" else "Produce 8: gzip, cut"
    assert not unexpected(scenario, request, response(-1), response(87))
    assert unexpected(scenario, request, response(-1), response(0))


def test_a_rule_needs_every_part_to_match_in_full():
    known = Difference("configs.describe_others", "DescribeConfigs 4: type 16, 'no-such'", "results[16 no-such].error_code", 0, 42)
    assert is_covered(known)
    for part, value in {
        "scenario": "configs.broker_values",
        "request": "DescribeConfigs 4: type 16, 'no-such' (2)",
        "field": "more_results[16 no-such].error_code",
        "kafka": 10,
        "here": 420,
    }.items():
        assert not is_covered(known._replace(**{part: value})), part
