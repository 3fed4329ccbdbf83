"""`topic delete --purge` says `purged` only when no file or object has the records."""

import time
from pathlib import Path

import pytest

import hosts
from launcher import wait_until
from millrace_command import output, result
from test_backup import BackupSite
from test_tiered_restore import TIERED
from test_tiered_storage import keys

pytestmark = pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))

SECRET = b"DIAGNOSIS"


def holders(site, store):
    tails = [Path(line) for line in (site.data / "broker-1/tails").read_text().splitlines()]
    files = [path for root in (site.data / "broker-1", store) for path in root.rglob("*")]

    def has_secret(path):
        try:
            return path.is_file() and path.stat().st_size < 1 << 30 and SECRET in path.read_bytes()
        except FileNotFoundError:
            return False

    return {path.suffix or "tail" for path in files + tails if has_secret(path)}


def test_no_file_or_object_keeps_purged_records_and_other_topics_keep_their_history(tmp_path):
    (store := tmp_path / "store").mkdir()
    flags = {"tiered_store": store, "tiered_delete_delay": "1s"}
    with hosts.Network([]) as network, network.entered(), BackupSite(tmp_path / "cluster", 9092, 1, flags) as site:
        site.start_with_backup()
        site.create_topic("orders", 1, [])
        site.create_topic("patients", 1, TIERED)
        for number in range(4):
            site.produce("orders", [number])
            output("topic", "produce", "patients", "-b", site.bootstrap, stdin=SECRET + b"\n")
        site.wait_for_backup()
        site.wait_for_backup()
        before = int(time.time() * 1000)
        site.produce("orders", [4])
        # A killed broker leaves such a file, which no listing shows.
        next(store.glob("*/backup")).joinpath(f"{1:016x}-{1:016x}.records#1").write_bytes(SECRET)
        assert {".journal", ".records"} <= holders(site, store)

        purge = ["topic", "delete", "--purge", "--yes", "patients", "-b", site.bootstrap]
        [row] = result(*purge)
        assert row["status"] == "erasing" and row["remains"].startswith("in the object store, until about 20")
        assert result(*purge, "--wait") == [{"topic": "patients", "status": "purged"}]
        assert holders(site, store) == set()

        done = site.operate("topic", "restore", "orders", "--at", before, "--as", "copy")
        assert done.returncode == 0, done
        assert keys(site, "copy") == [list(range(4))]


def test_dead_directories_without_objects_are_removed(tmp_path):
    """An Azure account with a hierarchical namespace keeps them, so every sweep would list them."""
    (store := tmp_path / "store").mkdir()
    flags = {"tiered_store": store, "tiered_delete_delay": "1s"}
    with hosts.Network([]) as network, network.entered(), BackupSite(tmp_path / "cluster", 9092, 1, flags) as site:
        site.start_with_backup()
        site.wait_for_backup()
        [cluster] = [path for path in store.iterdir() if path.is_dir()]
        directories = [parent / f"{1:016x}-{7:032x}-0" for parent in (cluster, cluster / "backup")]
        for directory in directories:
            directory.mkdir(parents=True)
        wait_until(lambda: not any(it.exists() for it in directories), "the directories to go")
