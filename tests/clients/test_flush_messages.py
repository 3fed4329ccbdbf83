"""`flush.messages` delays the acknowledgement until the flush. A frozen file system holds the flush back."""

import contextlib
import select

import pytest

import wire
from cluster import Cluster, wait_until
from test_file_systems import as_root, mount
from test_restore import first_partition
from wire import NONE, Connection, batch


@pytest.fixture(scope="module")
def own_disk(tmp_path_factory):
    """A cluster whose broker has a file system to itself, and that file system."""
    with contextlib.ExitStack() as stack:
        disk = mount(stack, "xfs in sectors of 4 KiB", tmp_path_factory.mktemp("disk"))
        cluster = Cluster(controllers=1)
        stack.callback(cluster.remove)
        (disk / "data").mkdir()
        (cluster.data / "broker-1").symlink_to(disk / "data")
        stack.callback(cluster.stop)
        cluster.run()
        yield cluster, disk


@pytest.mark.parametrize(("acks", "messages", "caching"), [(1, 1, "false"), (-1, 1, "true"), (1, 3, "true")])
def test_the_batch_that_reaches_flush_messages_waits_for_the_flush(own_disk, topic, acks, messages, caching):
    cluster, disk = own_disk
    unflushed = f"{topic}-unflushed"
    with Connection(cluster) as flushing, Connection(cluster) as other:
        for name in (topic, unflushed):
            assert other.create_topic(name) == NONE
        assert other.set_config(topic, "write.caching", caching) == NONE
        assert other.set_config(topic, "flush.messages", str(messages)) == NONE
        # Unflushed records keep that topic's marker, without which its batches would wait for a flush too.
        assert other.set_config(unflushed, "write.caching", "true") == other.set_config(unflushed, "flush.ms", "600000") == NONE
        for name in (topic, unflushed):
            wait_until(lambda name=name: other.produce(name, batch([b"first"]))[0] == NONE, "a write")

        def has_unflushed_records():
            return other.produce(unflushed, batch([b"y"]))[0] == NONE and cluster.metric("millrace_acked_unflushed_bytes")

        wait_until(has_unflushed_records, "a record that is not flushed")
        assert as_root("fsfreeze", "--freeze", disk)
        try:
            flushing.send(wire.frame(wire.produce_request(topic, batch([b"x"] * messages), acks=acks)))
            # Later requests that need no flush are acknowledged meanwhile.
            for _ in range(20):
                response = other.exchange(wire.produce_request(unflushed, batch([b"y"]), acks=1))
                assert first_partition(response).take("h") == NONE
            readable, _, _ = select.select([flushing.socket], [], [], 0)
            assert not readable
        finally:
            assert as_root("fsfreeze", "--unfreeze", disk)
        assert first_partition(flushing.answer()).take("h") == NONE
