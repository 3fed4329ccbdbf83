"""One Millrace broker responds as Apache Kafka did, field by field, except for the differences that `wanted.txt` lists."""

import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import conformance  # noqa: E402
import tools  # noqa: E402


@pytest.mark.parametrize("scenario", [name for name in conformance.SCENARIOS if name not in conformance.CLUSTER_SCENARIOS])
def test_answers_are_those_of_kafka(cluster, scenario):
    if scenario.startswith("tools.") and not tools.can_run():
        pytest.skip("Kafka's tools need a JDK and Maven")
    problems = conformance.replay(cluster.bootstrap, scenario)
    assert not problems, "\n".join(["", *problems])
