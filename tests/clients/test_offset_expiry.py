"""Offsets of a topic that a live group no longer reads expire (KIP-496)."""

import pytest

from cluster import running_cluster, wait_until
from raw_members import Classic, assignment, coordinator, subscription
from wire import array, header, i32, i64, string

OFFSET_COMMIT = 8


@pytest.fixture(scope="module")
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        # The controller looks for expired offsets ten times in this period.
        patch.setenv("MILLRACE_CONTROLLER_OFFSETS_RETENTION_MINUTES", "1")
        with running_cluster(controllers=1) as running:
            yield running


def commit_with_short_retention(member, topics):
    """Version 2 has a retention time of its own."""
    offsets = array(*(string(topic) + array(i32(0) + i64(5) + string("")) for topic in topics))
    sender = string(member.group) + i32(member.generation) + string(member.id)
    member.connection.exchange(header(OFFSET_COMMIT, 2) + sender + i64(1) + offsets)


def test_only_offsets_of_unsubscribed_topics_expire_in_a_live_group(cluster):
    with coordinator(cluster, "group") as connection:
        assert connection.create_topic("read") == connection.create_topic("dropped") == 0
        member = Classic(connection, "group", {"range": subscription(["read"])})
        assert member.join() == member.sync({member.id: assignment("read")}) == 0
        commit_with_short_retention(member, ["read", "dropped"])

        def offsets():
            assert member.heartbeat() == 0
            return [connection.fetch_offset("group", topic) for topic in ("read", "dropped")]

        assert offsets() == [(0, 5), (0, 5)]
        wait_until(lambda: offsets() == [(0, 5), (0, -1)], "the offset to expire", seconds=40, every=0.5)
