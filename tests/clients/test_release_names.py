"""Every subcommand, flag, variable, TOML key, JSON field and metric name of a release still exists, or its removal was announced."""

import contextlib
import re

import pytest

import release_names
from cluster import SCRIPTS, wait_until
from release_cluster import RELEASES, ReleaseCluster, current_programs, recorded
from release_data import meta_leader

# The release notes give the replacement of each.
REMOVED = re.compile(
    r"""(
        \w+\ millrace-bench\ (failover|compare|report|suite|sink|sink-load)
        | flag\ scripts/bench\ --(limits|sustained-seconds|keyed|against-kafka|transactions|floor|producers)
        | \w+\ millrace-controller\ groups
        | \w+\ millrace\ restore-topic
        # Their successors keep the JSON fields.
        | (command|flag|value|variable)\ millrace-controller
            \ (backup|balancer|brokers|features|losses|quorum|restore|restore-topic|topics)
    )(\ |$)""",
    re.VERBOSE,
)


@pytest.fixture(scope="module")
def names(tmp_path_factory):
    programs = current_programs()
    with ReleaseCluster(programs, tmp_path_factory.mktemp("names")) as cluster:
        cluster.start_all()
        found = release_names.settings(programs, SCRIPTS, cluster.data)
        member = release_names.use(cluster)
        found |= set(release_names.bench_json(cluster))
        metrics = set().union(*(recorded(release, "metric", "label") for release in RELEASES))

        def has_metrics():
            found.update(release_names.metrics(cluster))
            return metrics <= found

        # The tests name the missing ones.
        with contextlib.suppress(AssertionError):
            wait_until(has_metrics, "the metrics", seconds=20, every=0.5)
        found |= set(release_names.controller_json(cluster))
        member.close()
    return found


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("kinds", ["command flag value", "variable", "toml", "json", "metric label"])
def test_the_names_of_a_release_still_exist(names, release, kinds):
    promised = recorded(release, *kinds.split())
    assert promised
    assert sorted(name for name in promised - names if not REMOVED.match(name)) == []


def test_a_short_session_needs_no_other_flag(tmp_path):
    with ReleaseCluster(current_programs(), tmp_path) as cluster:
        cluster.start_all("--session-ms", "300")
        cluster.stop("controller", wait_until(lambda: meta_leader(cluster), "a leader"))
        wait_until(lambda: cluster.run("bench", "smoke", "--bootstrap", cluster.bootstrap).returncode == 0, "a record to go in and out")
