"""One wrong clock deletes nothing, and neither do the old timestamps of an import."""

import json
import re
import time

import pytest

from launcher import wait_until
from release_cluster import ReleaseCluster, current_programs
from test_moves import create
from wire import NONE, OFFSET_OUT_OF_RANGE, Connection, batch
from wrong_clock import WrongClock

MONTH_SECONDS = 30 * 86_400
HOUR_MS = 3_600_000


def start(cluster, wrong):
    """Returns the clock of the server `wrong`."""
    clock = WrongClock(cluster.data, "wrong")
    servers = [("controller", 1), *(("broker", it) for it in range(1, cluster.brokers + 1))]
    for server in servers:
        environment = clock.environment if server == wrong else {}
        cluster.spawn(*server, environment=environment | {"MILLRACE_TAIL_DIR": "none"})
    for server in servers:
        cluster.wait_ready(*server)
    return clock


def write(cluster, topic, broker=1, **fields):
    with Connection(cluster, broker=broker) as connection:
        wait_until(lambda: connection.produce(topic, batch([b"kept"], **fields))[0] == NONE, f"a write to {topic}")


def assert_kept(cluster, topic, broker=1):
    with Connection(cluster, broker=broker) as connection:
        wait_until(lambda: connection.fetch(topic)[0] in (NONE, OFFSET_OUT_OF_RANGE), "a leader")
        error, _, records = connection.fetch(topic)
    assert error == NONE and b"kept" in records


def wait_for_retention(cluster, topic, broker=1):
    """Returns when the broker has deleted a record that is due, so it has checked every log."""
    create(cluster, topic, [[broker]])
    write(cluster, topic, broker)
    with Connection(cluster, broker=broker) as connection:
        assert connection.set_config(topic, "retention.ms", "1") == NONE
        wait_until(lambda: connection.fetch(topic)[0] == OFFSET_OUT_OF_RANGE, "retention")


def warnings(cluster):
    return "\n".join(json.loads(cluster.run("controller", "status", "--json").stdout)["warnings"])


def test_a_follower_whose_clock_is_a_month_ahead_deletes_nothing(tmp_path):
    # Among three clocks, the two right ones could be one host's, so retention would wait.
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=3) as cluster:
        clock = start(cluster, ("broker", 2))
        create(cluster, "orders", [[1, 2]])
        write(cluster, "orders")
        clock.set(MONTH_SECONDS)
        wait_for_retention(cluster, "due", broker=2)
        assert "clock: broker 2 is 30d 0s ahead of the cluster" in warnings(cluster)
        page = cluster.http("controller", 1, "/metrics")
        (skew,) = (it.split()[1] for it in page.splitlines() if it.startswith("millrace_controller_clock_skew_seconds"))
        assert float(skew) == pytest.approx(MONTH_SECONDS, abs=60)
        cluster.stop("broker", 1)
        assert_kept(cluster, "orders", broker=2)
        deletions = [it for it in cluster.log("broker", 2).splitlines() if "retention" in it]
        assert deletions and all("due" in it for it in deletions)


def test_a_commit_is_stamped_with_the_clusters_time(tmp_path):
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=1) as cluster:
        clock = start(cluster, ("broker", 1))
        create(cluster, "orders", [[1]])
        clock.set(-MONTH_SECONDS)
        begun_ms = time.time() * 1000
        with Connection(cluster) as connection:
            wait_until(lambda: connection.commit("billing", "orders", 7) == NONE, "a commit")
        cluster.stop("broker", 1)
        cluster.stop("controller", 1)
        dump = cluster.run("controller", "dump", tmp_path / "controller-1").stdout
        (stamp_ms,) = re.findall(r"offset: 7, .*?timestamp_ms: (\d+)", dump)
        assert int(stamp_ms) == pytest.approx(begun_ms, abs=HOUR_MS)


def test_an_import_is_kept_for_the_retention_from_its_arrival(tmp_path):
    with ReleaseCluster(current_programs(), tmp_path, controllers=1, brokers=2) as cluster:
        cluster.start_all()
        create(cluster, "import", [[1, 2]])
        written_ms = int(time.time() - MONTH_SECONDS) * 1000
        write(cluster, "import", base_timestamp=written_ms, max_timestamp=written_ms)
        # Before any checkpoint.
        cluster.kill("broker", 1)
        cluster.start_all()
        wait_for_retention(cluster, "due")
        cluster.kill("broker", 2)
        assert_kept(cluster, "import")
