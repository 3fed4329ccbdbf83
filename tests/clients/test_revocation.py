"""Access that must end, or never begin: a deleted user's connections, a broker without an authorizer, and other users of the host."""

import os
import signal

import pytest

from cluster import wait_until
from secure import SecureCluster
from secure_client import Closed, acl, scram_upsertion

LISTENERS = {"CLIENT": "SASL_PLAINTEXT"}


def is_served(connection):
    try:
        connection.call("Metadata", 12, topics=[])
    except (Closed, ConnectionError):
        return False
    return True


def test_deleting_a_user_closes_its_connections_and_changing_a_password_does_not():
    with SecureCluster(LISTENERS, shards=2) as cluster:
        cluster.add_users("leaver", "stayer")
        leavers = [cluster.connect(user="leaver", mechanism=it) for it in ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN")]
        stayers = [cluster.connect(user="stayer"), cluster.connect(user="leaver", mechanism="OAUTHBEARER")]
        with cluster.admin() as admin:
            admin.call("AlterUserScramCredentials", 0, upsertions=[scram_upsertion("stayer", "another password", "SCRAM-SHA-256")])
        cluster.operate("user", "delete", "leaver")
        wait_until(lambda: not any(map(is_served, leavers)), "the deleted user's connections to close")
        assert all(map(is_served, stayers))
        for connection in leavers + stayers:
            connection.close()


def test_a_broker_without_an_authorizer_leaves_a_cluster_with_acls_unless_it_is_told_to_ignore_them():
    def check_stops():
        assert cluster.processes.pop(("broker", 2)).wait(60) != 0
        assert "has no authorizer" in cluster.log("broker", 2).splitlines()[-1]

    with SecureCluster(LISTENERS, brokers=2, authorizer=True) as cluster:
        cluster.restart_broker(2, authorizer_class_name="")
        with cluster.admin(2) as connected, cluster.admin(1) as admin:

            def create_acl():
                return admin.call("CreateAcls", 3, creations=[acl("shop", "Read", "Topic", "orders")])["results"][0]

            admin.create_topic("unreplicated", 2, replicas=1)
            assert "an ACL would stop them: 2" in create_acl()["error_message"]
            admin.call("DeleteTopics", 5, topic_names=["unreplicated"], timeout_ms=30_000)
            assert create_acl()["error_code"] == 0
            check_stops()
            assert not is_served(connected)
        cluster.start("broker", 2, wait=False)
        check_stops()
        cluster.settings[2]["authorizer_class_name"] = "none"
        cluster.start("broker", 2)
        with cluster.admin(2) as connected:
            assert is_served(connected)


@pytest.fixture
def usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.mark.usefixtures("usual_umask")
def test_other_users_can_read_no_data_file_whichever_release_wrote_it(tmp_path):
    store, journals = tmp_path / "store", tmp_path / "journals"
    store.mkdir()

    def readable(path):
        if not path.stat().st_mode & 0o007:
            return []
        return [it for entry in path.iterdir() for it in readable(entry)] if path.is_dir() else [path]

    with SecureCluster({}, tiered_store=store, journal_dir=journals) as cluster:
        broker, controller = cluster.data / "broker-1", cluster.data / "controller-1"
        with cluster.admin() as admin:
            admin.create_topic("salaries", 1, configs={"remote.storage.enable": "true"})
            assert admin.produce("salaries", b"confidential")["error_code"] == 0
        wait_until(lambda: any(store.glob("*/claims/*")) and any(broker.glob("topics/*/0/*.log")), "the files")
        cluster.kill("broker", how=signal.SIGTERM)
        cluster.kill("controller", how=signal.SIGTERM)
        paths = [path for top in (broker, controller, store, journals) for path in top.rglob("*")]
        assert not [path for path in paths if path.stat().st_mode & 0o077]

        # As earlier releases left them.
        for path in [broker, controller, journals, *paths]:
            path.chmod(0o755 if path.is_dir() else 0o644)
        cluster.start("controller")
        cluster.start("broker")
        wait_until(lambda: readable(store) == [store / "owner"], "the store to be restricted")
        assert {path.parent for top in (broker, controller, journals) for path in readable(top)} <= {broker, controller}
