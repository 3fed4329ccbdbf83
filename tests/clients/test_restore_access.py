"""A restore from the store takes its settings from the profile of `millrace setup`, and the newest users and ACLs."""

import shutil
import subprocess
import time
import tomllib

import pytest

import hosts
from millrace_command import error, output, result
from test_backup import BackupSite

pytestmark = pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))


@pytest.fixture
def site(tmp_path):
    (tmp_path / "store").mkdir()
    store = {"tiered_store": tmp_path / "store"}
    with hosts.Network([]) as network, network.entered(), BackupSite(tmp_path / "cluster", 9092, 1, store) as cluster:
        cluster.start_with_backup()
        yield cluster


def grant(site, user, topic="events"):
    output("user", "create", user, "-b", site.bootstrap, stdin=b"a password")
    output("acl", "create", "--allow-principal", f"User:{user}", "--operation", "read", "--topic", topic, "-b", site.bootstrap)


def wait_for_two_cuts(site):
    site.wait_for_backup()
    site.wait_for_backup()


def test_a_restore_to_a_time_takes_the_newest_users_and_acls(site, tmp_path):
    site.create_topic("events", 1, [])
    site.create_topic("reused", 1, [])
    grant(site, "former")
    wait_for_two_cuts(site)
    before = int(time.time() * 1000)
    output("user", "delete", "former", "-b", site.bootstrap)
    output("acl", "delete", "--matching", "--principal", "User:former", "-b", site.bootstrap)
    grant(site, "current")
    output("topic", "delete", "reused", "-b", site.bootstrap)
    grant(site, "next-owner", "reused")
    wait_for_two_cuts(site)
    assert b"topic reused was deleted since" in site.restore_running("--dry-run", "--at", before).stderr
    assert "1 ACLs, 1 SCRAM users" in site.restore_running("--dry-run", "--at", before, "--earlier-access").stdout.decode()

    files = tmp_path / "files"
    files.mkdir()
    shutil.copy(site.secret_file, files / "secret")
    output("setup", "127.0.0.1", "--plaintext", "--dir", files, "--tiered-store", tmp_path / "store")
    site.erase()
    site.start_empty("controller", "broker")
    output("--profile", files / "profile.toml", "restore", "--from-bucket", "--at", before, "--allow-new-readers", "--no-wait", "--yes")
    for kind in ("user", "acl"):
        listed = output(kind, "list", "-b", site.bootstrap).decode()
        assert "current" in listed and "former" not in listed, listed


def test_setup_gives_the_store_to_the_profile_and_to_every_host(tmp_path):
    files, keys = tmp_path / "files", tmp_path / "keys"
    keys.write_text("aws_access_key_id=a\naws_secret_access_key=b\n")
    output("setup", "a", "--dir", files)
    assert "needs either" in error("setup", "--dir", files, "--tiered-store", "s3://bucket")
    output("setup", "--dir", files, "--tiered-store", "s3://old", "--tiered-keys-file", keys, "--tiered-region", "north")
    output("setup", "--dir", files, "--tiered-store", "s3://bucket/it's", "--tiered-keys-file", keys, "--tiered-checksums")
    assert result("setup", "b", "--dir", files)["hosts"] == ["a", "b"]

    store = {"tiered_store": "s3://bucket/it's", "tiered_checksums": "true"}
    installed = "/etc/millrace/store.keys"
    for path, keys_file in (("profile.toml", "store.keys"), ("a/broker.toml", installed), ("b/broker.toml", installed)):
        settings = tomllib.loads((files / path).read_text())
        assert {key: it for key, it in settings.items() if key.startswith("tiered")} == store | {"tiered_keys_file": keys_file}
        assert (files / path).with_name("store.keys").read_text() == keys.read_text()
    shown = subprocess.run(["sh", "-c", '. ./variables && echo "$MILLRACE_TIERED_STORE"'], cwd=files / "b", capture_output=True, check=True)
    assert shown.stdout == b"s3://bucket/it's\n"

    (files / "b/store.keys").write_text("rotated")
    output("setup", "--renew", "--dir", files)
    assert (files / "b/store.keys").read_text() == "rotated"

    # The profile's keys are not used for another store.
    assert "needs either" in error("--profile", files / "profile.toml", "restore", "--from-bucket", "--dry-run", "--tiered-store", "s3://other")
