"""A controller whose disk another program fills: it runs on its reserve, then waits for space, and does not exit."""

import contextlib
import os
import shutil
import signal

import pytest

from cluster import Cluster, wait_until
from test_bad_replicas import status
from test_full_disk import mount, take_every_block
from test_transaction_partitions import Connection as KafkaConnection
from wire import NONE, Connection

TOPIC = "t"
PARTITIONS = 20
# Of one commit.
METADATA_BYTES = 4_000 * PARTITIONS


@pytest.fixture
def cluster(request, monkeypatch):
    """The parameter is the size of the controller's disk in MiB. The reserve has a sixteenth."""
    monkeypatch.setenv("MILLRACE_CONTROLLER_SNAPSHOT_LOG_BYTES", "1MiB")
    monkeypatch.setenv("MILLRACE_CONTROLLER_LOG_ENTRIES_KEPT", "0")
    # The controller then has 40 MiB, and the files of its logs 320 KiB.
    monkeypatch.setenv("MILLRACE_MEMORY", "168MiB")
    cluster = Cluster(controllers=1)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        mount(stack, cluster.data / "controller-1", mib=request.param)
        cluster.run()
        stack.callback(cluster.stop)
        stack.callback(lambda: print("\n".join(cluster.log_tails())))
        with Connection(cluster) as connection:
            assert connection.create_topic(TOPIC, PARTITIONS) == NONE
        wait_until(lambda: has_metric(cluster, f"disk_reserve_bytes {request.param << 16}"), "the reserve")
        yield cluster


def has_metric(cluster, sample):
    return f"millrace_controller_{sample}\n" in (cluster.http("controller", 1, "/metrics") or "")


def call(cluster, api, version, **fields):
    with contextlib.closing(KafkaConnection("127.0.0.1", cluster.port)) as connection:
        return connection.exchange(api, version, fields)


def commit(cluster, group, offset):
    partitions = [{"partition_index": it, "committed_offset": offset, "committed_metadata": "x" * 4_000} for it in range(PARTITIONS)]
    topics = [{"name": TOPIC, "partitions": partitions}]
    try:
        response = call(cluster, "OffsetCommit", 8, group_id=group, generation_id_or_member_epoch=-1, topics=topics)
    except TimeoutError:
        return False
    return response["topics"][0]["partitions"][0]["error_code"] == NONE


def committed(cluster, group):
    response = call(cluster, "OffsetFetch", 7, group_id=group, topics=None)
    return [it["committed_offset"] for topic in response["topics"] for it in topic["partitions"]]


@pytest.mark.parametrize("cluster", [128], indirect=True)
def test_it_writes_several_times_its_reserve_and_restarts_on_a_full_disk(cluster):
    filler = cluster.data / "controller-1" / "filler"
    take_every_block(filler)
    commits = (20 << 20) // METADATA_BYTES
    for offset in range(commits):
        wait_until(lambda offset=offset: commit(cluster, "group", offset), "a commit")
    wait_until(lambda: has_metric(cluster, "disk_full 1"), "the metric")
    assert "disk full: controller 1 runs on its reserve" in str(status(cluster)[1]["warnings"])

    cluster.kill("controller")
    take_every_block(filler.with_suffix(".more"))
    cluster.start("controller")
    wait_until(lambda: committed(cluster, "group") == [commits - 1] * PARTITIONS, "the last commit")
    wait_until(lambda: commit(cluster, "group", commits), "a commit after the restart")
    filler.unlink()
    wait_until(lambda: has_metric(cluster, "disk_full 0"), "the reserve to be restored")


@pytest.mark.parametrize("cluster", [64], indirect=True)
@pytest.mark.parametrize("stops", [False, True])
def test_it_waits_for_space_once_the_reserve_is_used_up(cluster, stops):
    fillers = cluster.data / "controller-1" / "fillers"
    fillers.mkdir()
    take_every_block(fillers / "filler")
    groups = []

    def is_blocked():
        while commit(cluster, group := f"group-{len(groups)}", 1):
            groups.append(group)
        return "has used up its reserve" in str(status(cluster)[1]["problems"])

    wait_until(is_blocked, "the reserve to be used up")
    if stops:
        os.kill(cluster.pid("controller"), signal.SIGTERM)
        wait_until(lambda: not cluster.is_running("controller"), "the controller to stop")
    shutil.rmtree(fillers)
    if stops:
        cluster.start("controller")
    wait_until(lambda: commit(cluster, "later", 1), "a commit")
    assert {tuple(committed(cluster, group)) for group in groups} == {(1,) * PARTITIONS}
