"""Three Millrace brokers respond as three Apache Kafka brokers did, except for the differences that `wanted.txt` lists."""

import sys
from pathlib import Path

import pytest
from cluster import running_cluster

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import conformance  # noqa: E402
from three_brokers import CLUSTER_SCENARIOS, Millrace  # noqa: E402


@pytest.fixture(scope="module")
def servers(request):
    failed_before = request.session.testsfailed
    with running_cluster(controllers=1, brokers=3) as cluster:
        yield Millrace(cluster)
        if request.session.testsfailed > failed_before:
            print("\n".join(cluster.log_tails()))


@pytest.mark.parametrize("scenario", [name for name in conformance.SCENARIOS if name in CLUSTER_SCENARIOS])
def test_responses_are_those_of_kafka(servers, scenario):
    problems = conformance.replay(servers, scenario)
    assert not problems, "\n".join(["", *problems])
