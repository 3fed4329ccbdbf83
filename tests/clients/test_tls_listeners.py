"""TLS listeners of real brokers: frames, client certificates, connection moves, replication, reloads and unusable files."""

import itertools
import os
import random
import socket
import ssl
import subprocess

import pytest

from cluster import wait_until
from secure import Authority, Certificate, Client, Closed, SecureCluster, acl, records, tls_context
from secure_keys import openssl, write_private

FAILURES = "millrace_tls_handshake_failures_total"
RELOADS = "millrace_tls_reloads_total"
EXPIRY = "millrace_tls_certificate_expiry_timestamp_seconds"
TOPIC_AUTHORIZATION_FAILED = 29
SIZES = (1, 4_000, 5_000, 16_384, 40_000, 250_000, 300_000, 1_000_000, 10, 900_000, 900_000, 5_000)


@pytest.fixture(scope="module")
def secured():
    listeners = {"ANY": "SSL", "MUTUAL": "SSL", "MAPPED": "SSL", "OPEN": "PLAINTEXT"}
    overrides = [
        "any.ssl.client.auth=requested",
        "mapped.ssl.enabled.protocols=TLSv1.3",
        "mapped.ssl.principal.mapping.rules=RULE:^CN=([^,]*),OU=Services$/$1/L",
    ]
    settings = {"ssl_client_auth": "required", "allow_everyone_if_no_acl_found": True, "listener_config": overrides, "shards": 2}
    with SecureCluster(listeners, authorizer=True, **settings) as cluster:
        yield cluster


def send_produce(client, topic, value, partition=0):
    data = [{"name": topic, "partition_data": [{"index": partition, "records": records.batch(value)}]}]
    return client.send("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=data)


def produce_pipelined(client, topic, values, partition=0):
    """The offsets of the values."""
    sent = [send_produce(client, topic, value, partition) for value in values]
    results = [client.receive("Produce", 9, it)["responses"][0]["partition_responses"][0] for it in sent]
    assert not any(result["error_code"] for result in results), results
    return [result["base_offset"] for result in results]


def assert_stored(client, topic, values, partition=0):
    stored = wait_until(lambda: client.fetch(topic, partition=partition, max_bytes=16 << 20)["records"], "records")
    position = 0
    for value in values:
        position = stored.index(value, position) + len(value)


def is_served(cluster, listener, **options):
    try:
        with cluster.connect(listener, **options) as client:
            return client.call("ApiVersions", 0)["error_code"] == 0
    except (Closed, ssl.SSLError, ConnectionError):
        return False


def wait_for_line(cluster, text, broker=1):
    wait_until(lambda: text in cluster.log("broker", broker), f"the log line `{text}`")


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
def test_small_and_large_frames_arrive_intact_on_both_shards(secured, topic, version):
    values = [random.randbytes(size) for size in SIZES]
    with secured.connect("ANY", tls_version=version) as client:
        assert "AES128GCM" in client.socket.cipher()[0].replace("_", "").replace("-", "")
        client.create_topic(topic, partitions=2)
        for partition in range(2):
            assert produce_pipelined(client, topic, values, partition) == list(range(len(values)))
            assert_stored(client, topic, values, partition)


def test_a_connection_moves_between_shards_with_requests_in_flight(secured, topic):
    def moves():
        return secured.metric("millrace_connection_moves_total", result="moved")

    before, sent = moves(), [0, 0]
    with secured.admin() as admin:
        admin.create_topic(topic, partitions=2)
    with secured.connect("ANY") as client:

        def produce(partition):
            values = [b"x" * size for size in (10, 5_000, 200) * 20]
            assert produce_pipelined(client, topic, values, partition) == list(range(sent[partition], sent[partition] + len(values)))
            sent[partition] += len(values)
            return moves() > before

        # The partitions are on different shards, so the connection is on the wrong shard for one of them.
        wait_until(lambda: produce(sum(sent) // 2400 % 2), "the connection to move")
        produce(0)
        produce(1)


def test_a_certificate_names_the_principal(secured, topic):
    service = secured.ca.issue("/OU=Services/CN=Orders")
    person = secured.ca.issue("/O=Shop, Inc./CN=Jörg=1/emailAddress=j@b", key_type="rsa")
    subject = r"1.2.840.113549.1.9.1=#16036a4062,CN=Jörg\=1,O=Shop\, Inc."
    with secured.admin() as admin:
        admin.create_topic(topic)
    secured.create_acls(acl("orders", "Write", "Topic", topic), acl(subject, "Write", "Topic", topic))
    for listener, certificate, error in [
        ("MAPPED", service, 0),
        ("MUTUAL", service, TOPIC_AUTHORIZATION_FAILED),
        ("MUTUAL", person, 0),
        ("ANY", person, 0),
        ("ANY", None, TOPIC_AUTHORIZATION_FAILED),
    ]:
        with secured.connect(listener, certificate=certificate) as client:
            assert client.produce(topic, b"value")["error_code"] == error, (listener, certificate)


def test_a_failed_handshake_is_logged_and_counted(secured):
    stranger = Authority(secured.data / "stranger", "stranger").issue("admin")
    authority = Certificate(secured.ca.cert, secured.ca.key, secured.ca.key)
    for listener, options, reason, line in [
        ("MUTUAL", {}, "certificate", "presented no certificate"),
        ("ANY", {"certificate": stranger}, "certificate", "not signed by a CA in ssl.truststore.location"),
        ("MUTUAL", {"certificate": secured.ca.issue("old", days=-1), "tls_version": "TLSv1.2"}, "certificate", "certificate has expired"),
        # A warning about the truststore gives the same advice, before the handshake has ended.
        ("MUTUAL", {"certificate": authority}, "certificate", "lacks digitalSignature: issue it with basicConstraints=CA:FALSE"),
        ("MAPPED", {"certificate": secured.admin_certificate}, "principal", "matches the certificate subject CN=admin"),
        ("MAPPED", {"tls_version": "TLSv1.2"}, "incompatible", "supports none of this broker's TLS versions"),
    ]:
        before = secured.metric(FAILURES, reason=reason)
        assert not is_served(secured, listener, **options)
        wait_for_line(secured, line)
        assert secured.metric(FAILURES, reason=reason) == before + 1


def test_a_client_with_the_wrong_security_protocol_is_named_in_the_log(secured):
    with Client(secured.listener_port("ANY")) as client, pytest.raises(Closed):
        client.call("ApiVersions", 0)
    wait_for_line(secured, "set its security.protocol to SSL or SASL_SSL")
    assert secured.metric(FAILURES, reason="plaintext") == 1
    with pytest.raises((ssl.SSLError, ConnectionError)):
        Client(secured.listener_port("OPEN"), tls_context(secured.ca.cert))
    wait_for_line(secured, "set its security.protocol to PLAINTEXT or SASL_PLAINTEXT")


def test_the_broker_ends_a_session_with_close_notify(secured):
    with secured.connect("ANY") as client:
        client.socket.suppress_ragged_eofs = False
        client.socket.sendall(b"\xff" * 4)
        assert client.socket.recv(1) == b""


def test_replication_uses_tls_and_says_why_a_follower_cannot_be_reached(topic):
    def in_sync(client):
        return sorted(client.call("Metadata", 12, topics=[{"name": topic}])["topics"][0]["partitions"][0]["isr_nodes"])

    values = [random.randbytes(size) for size in SIZES]
    with SecureCluster({"BROKERS": "SSL"}, brokers=2, ssl_client_auth="required", shards=2) as cluster:
        with cluster.admin() as leader:
            assignments = [{"partition_index": 0, "broker_ids": [1, 2]}]
            topics = [{"name": topic, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}]
            assert leader.call("CreateTopics", 7, topics=topics, timeout_ms=30_000)["topics"][0]["error_code"] == 0
            wait_until(lambda: leader.fetch(topic)["error_code"] == 0, "the leader")
            produce_pipelined(leader, topic, values[:8])

            misnamed = cluster.ca.issue("broker", names="DNS:other.test").keystore
            cluster.restart_broker(2, ssl_keystore_location=misnamed, ssl_endpoint_identification_algorithm="none")
            produce_pipelined(leader, topic, values[8:])
            wait_for_line(cluster, 'not valid for name "127.0.0.1"')
            cluster.restart_broker(2, listeners={"OTHER": "SSL"}, ssl_keystore_location=cluster.certificate.keystore)
            wait_for_line(cluster, "does not advertise the inter-broker listener BROKERS")
            assert in_sync(leader) == [1]

            # It returns on another port.
            cluster.ports["BROKERS", 2] = cluster.listener_port("MOVED", 2)
            cluster.restart_broker(2, listeners={"BROKERS": "SSL"})
            wait_until(lambda: in_sync(leader) == [1, 2], "the follower to catch up")
        assert cluster.metric("millrace_tls_handshakes_total", broker=2) > 0
        cluster.restart_broker(1)
        with cluster.admin(2) as follower:
            assert_stored(follower, topic, values)


def test_files_are_reloaded_after_a_symlink_swap_and_bad_ones_are_not():
    cluster = SecureCluster({"CLIENT": "SSL"}, ssl_client_auth="required")
    mount, numbers = cluster.data / "mount", itertools.count()

    def publish(certificate, key, trusted):
        """Replaces all files at once, as the kubelet does."""
        version = mount / f"..{next(numbers)}"
        version.mkdir(parents=True)
        for name, source in {"tls.crt": certificate, "tls.key": key, "ca.crt": trusted}.items():
            (version / name).write_bytes(source.read_bytes())
            (version / name).chmod(0o440)
            if not (mount / name).is_symlink():
                (mount / name).symlink_to(f"..data/{name}")
        (mount / "..new").symlink_to(version.name)
        os.replace(mount / "..new", mount / "..data")

    def presented(client_certificate):
        with cluster.connect(certificate=client_certificate) as client:
            assert client.call("ApiVersions", 0)["error_code"] == 0
            return client.socket.getpeercert()

    publish(cluster.certificate.cert, cluster.certificate.key, cluster.ca.cert)
    files = {"ssl_keystore_location": "tls.crt", "ssl_key_location": "tls.key", "ssl_truststore_location": "ca.crt"}
    cluster.settings[1] |= {setting: mount / name for setting, name in files.items()}
    renewed, new_ca = cluster.ca.issue("renewed", days=60), Authority(cluster.data / "new", "new-ca")
    old_client, new_client = cluster.admin_certificate, new_ca.issue("admin")
    context = tls_context(cluster.ca.cert, old_client, "TLSv1.2")
    with cluster, Client(cluster.listener_port("CLIENT"), context) as connected:
        first = presented(old_client)
        assert cluster.metric(EXPIRY, listener="CLIENT", store="keystore") == ssl.cert_time_to_seconds(first["notAfter"])

        publish(renewed.cert, cluster.certificate.key, new_ca.cert)
        wait_until(lambda: cluster.metric(RELOADS, listener="CLIENT", result="failed"), "the failed reload")
        cluster.wait_for_log("does not belong to the first certificate")
        assert presented(old_client) == first

        trusted = write_private(cluster.data / "trusted.pem", new_ca.cert.read_bytes() + renewed.cert.read_bytes())
        publish(renewed.cert, renewed.key, trusted)
        for listener in ("CLIENT", "replication"):
            wait_until(lambda name=listener: cluster.metric(RELOADS, listener=name, result="reloaded"), "the reload")
        second = presented(new_client)
        assert second["subject"] == ((("commonName", "renewed"),),)
        assert cluster.metric(EXPIRY, listener="CLIENT", store="keystore") == ssl.cert_time_to_seconds(second["notAfter"])
        assert cluster.metric(RELOADS, listener="CLIENT", result="failed") == 1

        assert connected.call("ApiVersions", 0)["error_code"] == 0
        with socket.create_connection(connected.socket.getpeername()) as plain, pytest.raises(ssl.SSLError, match="UNKNOWN_CA"):
            context.wrap_socket(plain, server_hostname="127.0.0.1", session=connected.socket.session)


def test_every_pem_key_format_is_served():
    cluster = SecureCluster({"PKCS1": "SSL", "SEC1": "SSL", "WINDOWS": "SSL"})
    rsa, ec = cluster.ca.issue("rsa", key_type="rsa"), cluster.certificate
    stores = {
        "PKCS1": rsa.cert.read_bytes() + openssl("pkey", "-traditional", "-in", rsa.key),
        "SEC1": openssl("ecparam", "-name", "prime256v1") + openssl("pkey", "-traditional", "-in", ec.key) + ec.cert.read_bytes(),
        "WINDOWS": b"".join(b"\xef\xbb\xbf" + it.read_bytes().replace(b"\n", b"\r\n") for it in (ec.key, ec.cert, cluster.ca.cert)),
    }
    overrides = [f"{name}.ssl.keystore.location={write_private(cluster.data / name, content)}" for name, content in stores.items()]
    cluster.settings[1]["listener_config"] = overrides
    with cluster:
        for name, version in itertools.product(stores, ("TLSv1.2", "TLSv1.3")):
            assert is_served(cluster, name, tls_version=version), (name, version)


def test_an_unusable_file_or_setting_is_one_line_at_the_start(secured):
    good, numbers = secured.certificate, itertools.count()

    def file(content, mode=0o600):
        path = write_private(secured.data / f"unusable-{next(numbers)}", content)
        path.chmod(mode)
        return path

    encrypt = ("pkey", "-in", good.key, "-aes128", "-passout", "pass:secret")
    pkcs12 = openssl("pkcs12", "-export", "-in", good.keystore, "-passout", "pass:secret")
    weak = openssl("genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:1024")
    for setting, value, text in [
        ("keystore_location", None, "needs --ssl-keystore-location"),
        ("keystore_location", secured.data / "missing", "missing: No such file"),
        ("keystore_location", good.cert, "holds no private key"),
        ("keystore_location", good.key, "holds no certificate"),
        ("keystore_location", file(good.keystore.read_bytes(), 0o644), "chmod 600"),
        ("keystore_location", secured.ca.issue("old", days=-1).keystore, "expired on"),
        ("keystore_location", file(pkcs12), "password is missing or wrong: set ssl.keystore.password"),
        ("keystore_location", file(openssl("x509", "-in", good.cert, "-outform", "DER")), "openssl x509 -inform DER"),
        ("truststore_location", file(bytes.fromhex("feedfeed0000000200000000")), "keytool -importkeystore"),
        ("truststore_location", None, "--ssl-client-auth needs --ssl-truststore-location"),
        ("key_location", secured.admin_certificate.key, "does not belong to the first certificate"),
        ("key_location", file(openssl(*encrypt)), "decrypt it with `openssl pkey"),
        ("key_location", file(openssl(*encrypt, "-traditional")), "decrypt it with `openssl pkey"),
        ("key_location", file(weak), "use RSA with 2048 to 4096 bits"),
        ("keystore_type", "BCFKS", "keytool -importkeystore"),
        ("enabled_protocols", "TLSv1.1", "only TLSv1.2 and TLSv1.3"),
        ("principal_mapping_rules", "RULE:(/x/", "unclosed group"),
        ("endpoint_identification_algorithm", "ldaps", "must be https, none or empty"),
    ]:
        command = secured.command("broker", data=secured.data / "unused", **{f"ssl_{setting}": value})
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.returncode != 0 and text in done.stderr and len(done.stderr.splitlines()) == 1, done
