"""The metadata image and both snapshots consist of versioned sections. A program names the section that it cannot read."""

import contextlib
import itertools
import struct
import subprocess

import crc32c
import pytest
from confluent_kafka import TopicPartition

from cluster import wait_until
from release_cluster import ReleaseCluster, current_programs
from release_data import commit
from wire import Connection

FILES = ["broker-1/metadata.image", "controller-1/meta/snapshot", "controller-1/offsets/snapshot"]
# Section 1 in version 1. It holds the feature level, so it is never left out.
FIRST_SECTION = struct.pack("<HB", 1, 1)
DIGEST_BYTES = 4


def last_vector(content, end):
    """The start and length of the rkyv vector whose relative pointer and length end at `end`."""
    offset, length = struct.unpack_from("<iI", content, end - 8)
    return end - 8 + offset, length


def first_section(file):
    """The position of the first entry in the file's list of sections, or None if it has no such list."""
    with contextlib.suppress(FileNotFoundError, struct.error):
        content = file.read_bytes()
        end = sum(last_vector(content, len(content))) - DIGEST_BYTES if file.name == "snapshot" else len(content)
        start, _ = last_vector(content, end)
        if content.startswith(FIRST_SECTION, start):
            return start
    return None


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """A new cluster whose broker 1 and controller 1 have stored their files and exited."""
    with ReleaseCluster(current_programs(), tmp_path_factory.mktemp("sections")) as cluster:
        cluster.start_all("--snapshot-log-bytes", "1")
        topics = (f"topic-{number}" for number in itertools.count())

        def has_sections():
            # The first snapshots may predate the feature level, so both logs grow until they are replaced.
            with Connection(cluster) as connection:
                connection.create_topic(topic := next(topics))
            commit(cluster.bootstrap, "group", TopicPartition(topic, 0, 0))
            return all(first_section(cluster.data / name) for name in FILES)

        wait_until(has_sections, "files that consist of sections", seconds=30, every=0.2)
        cluster.stop("broker", 1)
        cluster.stop("controller", 1)
    return cluster


@pytest.mark.parametrize("name", FILES)
def test_a_later_version_of_one_section_is_refused_and_named(stopped, name):
    file = stopped.data / name
    original = file.read_bytes()
    content = bytearray(original)
    content[first_section(file) + 2] = 77
    checksum_at, checked_from = (8, 20) if file.name == "snapshot" else (0, 4)
    struct.pack_into("<I", content, checksum_at, crc32c.crc32c(content[checked_from:]))
    file.write_bytes(content)
    try:
        done = subprocess.run(stopped.command(name.partition("-")[0], 1), capture_output=True, text=True, timeout=60)
        assert done.returncode != 0 and "section 1 in version 77" in done.stderr, done
        assert file.read_bytes() == content
    finally:
        file.write_bytes(original)
