"""`millrace` over TLS and SASL, its `user` and `acl` commands, and `millrace dev --secure`."""

import os
import pty
import select
import stat
import subprocess
import tempfile
import termios
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

from cluster import RUN_SECONDS_MAX, Cluster, free_port, script, wait_until
from millrace_command import SECONDS_MAX, error, output, program, result, run
from secure import ADMIN, MECHANISMS, Authority, LoginFailed, SecureCluster, acl, password_of
from skips import needs
from test_tls import issue_as_documented

LISTENERS = {"SECURE": "SASL_SSL", "LOGIN": "SASL_PLAINTEXT", "MUTUAL": "SSL", "OPEN": "PLAINTEXT", "SHORT": "SASL_SSL"}
OVERRIDES = [
    "MUTUAL.ssl.client.auth=required",
    "SHORT.connections.max.reauth.ms=1500",
    "SHORT.sasl.enabled.mechanisms=SCRAM-SHA-256,OAUTHBEARER",
]


@pytest.fixture(scope="module")
def secured():
    with SecureCluster(LISTENERS, authorizer=True, listener_config=OVERRIDES, connection_failed_authentication_delay_ms=0) as cluster:
        cluster.admin().close()
        yield cluster


def write(cluster, text):
    descriptor, name = tempfile.mkstemp(dir=cluster.data)
    with open(descriptor, "w") as file:
        file.write(text)
    return Path(name)


def client(cluster, listener="SECURE", user=ADMIN, **changes):
    """The flags for a listener, with a file in librdkafka's keys. `changes` have underscores for dots, and None removes a key."""
    settings = {
        "bootstrap_servers": cluster.address(listener),
        "security_protocol": LISTENERS[listener].lower(),
        "ssl_ca_location": cluster.ca.cert,
        "sasl_mechanisms": "SCRAM-SHA-256",
        "sasl_username": user,
        "sasl_password": password_of(user),
    } | changes
    lines = [f"{key.replace('_', '.')}={value}\n" for key, value in settings.items() if value is not None]
    return ["--command-config", write(cluster, "".join(lines))]


def bearer(file):
    return {"sasl_mechanisms": "OAUTHBEARER", "sasl_oauthbearer_token_endpoint_url": file.as_uri()}


def check_round_trip(topic, flags):
    # Several TLS records and several reads.
    records = b"first\n" + b"x" * 600_000 + b"\nlast\n"
    output("topic", "create", topic, *flags)
    output("topic", "produce", topic, *flags, stdin=records)
    assert output("topic", "consume", topic, "--until-end", *flags) == records


@pytest.mark.parametrize("mechanism", MECHANISMS)
@pytest.mark.parametrize("listener", ["SECURE", "LOGIN"])
def test_each_mechanism_logs_in(secured, topic, listener, mechanism):
    token = write(secured, secured.signer.token(ADMIN) + "\n")
    check_round_trip(topic, client(secured, listener, **(bearer(token) | {"sasl_mechanisms": mechanism})))


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
@pytest.mark.parametrize("form", ["keystore", "files", "inline"])
def test_a_client_certificate_authenticates(secured, topic, form, version):
    own = secured.admin_certificate
    cert, key, ca = (" \\\n  ".join(path.read_text().splitlines()) for path in (own.cert, own.key, secured.ca.cert))
    settings = {
        "keystore": {"ssl_keystore_location": own.keystore, "ssl_truststore_location": secured.ca.cert, "ssl_ca_location": None},
        "files": {"ssl_certificate_location": own.cert, "ssl_key_location": own.key},
        "inline": {
            "ssl_keystore_certificate_chain": cert,
            "ssl_keystore_key": key,
            "ssl_truststore_certificates": ca,
            "ssl_ca_location": None,
        },
    }
    check_round_trip(topic, client(secured, "MUTUAL", ssl_enabled_protocols=version, **settings[form]))


def test_a_java_file_is_found_through_the_environment(secured, monkeypatch):
    name, password = "a,b=c", 'p"a\\ss; é'
    output("user", "create", name, *client(secured), stdin=password.encode() + b"\r\n")
    text = rf"""
        # An application's file.
        acks = all
        security.protocol : SASL_SSL
        sasl.mechanism SCRAM-SHA-512
        sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
            username='{name}' \
            password="p\\"a\\\\ss; \u00e9";
        ssl.truststore.type=PEM
        ssl.truststore.location={secured.ca.cert}
    """
    monkeypatch.setenv("MILLRACE_COMMAND_CONFIG", str(write(secured, text)))
    assert result("topic", "list", "-b", f"SASL_SSL://{secured.address('SECURE')}") == []


def test_each_mistake_has_its_own_message(secured):
    other = Authority(secured.data / "other", "other-ca")
    untrusted, own = other.issue(ADMIN), secured.admin_certificate
    encrypted = write(secured, own.key.read_text().replace("PRIVATE", "ENCRYPTED PRIVATE"))
    mistakes = [
        ("SECURE", {"sasl_password": "wrong-s3cret"}, "cannot log in as admin with SCRAM-SHA-256"),
        ("SECURE", {"sasl_password": "wrong-s3cret", "sasl_mechanisms": "PLAIN"}, "cannot log in as admin with PLAIN"),
        ("SECURE", bearer(write(secured, secured.signer.token(ADMIN, aud="other"))), "cannot log in with the token in"),
        ("SECURE", bearer(secured.data / "missing"), "cannot read"),
        ("SHORT", {"sasl_mechanisms": "PLAIN"}, "does not offer PLAIN; set sasl.mechanism to one of"),
        ("SECURE", {"security_protocol": "SSL"}, "set security.protocol=SASL_SSL"),
        ("LOGIN", {"security_protocol": None}, "set security.protocol=SASL_PLAINTEXT"),
        ("OPEN", {"security_protocol": "SASL_PLAINTEXT"}, "does not use SASL; set security.protocol=PLAINTEXT"),
        ("SECURE", {"security_protocol": "SASL_PLAINTEXT"}, "the listener uses TLS"),
        ("OPEN", {"security_protocol": "SSL"}, "the listener does not use TLS"),
        ("SECURE", {"ssl_ca_location": other.cert}, "not signed by a trusted CA"),
        ("SECURE", {"ssl_ca_location": other.cert, "ssl_endpoint_identification_algorithm": ""}, "not signed by a trusted CA"),
        ("MUTUAL", {}, "a client certificate"),
        ("MUTUAL", {"ssl_keystore_location": untrusted.keystore}, "client certificate"),
        ("MUTUAL", {"ssl_certificate_location": own.cert}, "needs a private key"),
        ("MUTUAL", {"ssl_certificate_location": own.cert, "ssl_key_location": untrusted.key}, "does not fit the certificate"),
        ("MUTUAL", {"ssl_certificate_location": own.cert, "ssl_key_location": encrypted}, "is encrypted"),
        ("SECURE", {"ssl_truststore_location": write(secured, "\xfe\xed")}, "holds no certificate in PEM or PKCS12 format"),
        ("SECURE", {"sasl_jaas_config": 'a.B required password="s3cret;'}, "sasl.jaas.config is invalid"),
        ("SECURE", {"sasl_password": None}, "SASL needs sasl.username and sasl.password"),
        ("SECURE", {"sasl_mechanisms": "GSSAPI"}, "sasl.mechanism must be"),
        ("SECURE", {"security_protocol": "TLS"}, "security.protocol must be"),
        ("OPEN", {"bootstrap_servers": f"SSL://{secured.address('OPEN')}"}, "does not match the security.protocol"),
    ]
    for listener, changes, expected in mistakes:
        said = error("topic", "list", *client(secured, listener, **changes))
        assert expected in said and said.count("\n") == 1 and "s3cret" not in said, (changes, said)


@needs("openssl")
def test_the_host_name_is_verified_unless_that_is_turned_off(tmp_path):
    # The manual's commands make a certificate for millrace-1.example.com.
    host = issue_as_documented(tmp_path)
    ca = host / "listener-ca.pem"
    stores = {"ssl_keystore_location": host / "listener.pem", "ssl_key_location": host / "listener.key", "ssl_truststore_location": ca}
    with SecureCluster({"SECURE": "SASL_SSL"}, ssl_endpoint_identification_algorithm="none", **stores) as cluster:
        assert "not valid for this host name" in error("topic", "list", *client(cluster, ssl_ca_location=ca))
        for value in ("", "none"):
            flags = client(cluster, ssl_ca_location=ca, ssl_endpoint_identification_algorithm=value)
            wait_until(lambda flags=flags: run("topic", "list", *flags).returncode == 0, "a login")
        assert "the broker has no authorizer" in error("acl", "list", *flags)


def test_a_consumer_outlives_its_session_and_reads_a_renewed_token(secured, topic):
    admin = client(secured)
    output("topic", "create", topic, *admin)
    token = write(secured, secured.signer.token(ADMIN))
    command = [program(), "topic", "consume", topic, "--group", topic, *client(secured, "SHORT", **bearer(token))]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as consumer:
        try:
            wait_until(
                lambda: secured.metric("millrace_sasl_authentications_total", listener="SHORT", result="success") >= 3, "three sessions"
            )
            output("topic", "produce", topic, *admin, stdin=b"late\n")
            assert consumer.stdout.readline() == b"late\n"
            write(secured, secured.signer.token(ADMIN, aud="other")).rename(token)
            assert consumer.wait(SECONDS_MAX) == 1
            assert b"cannot log in with the token" in consumer.stderr.read()
        finally:
            consumer.kill()


def can_log_in(cluster, user, password, mechanism):
    try:
        cluster.connect("LOGIN", user=user, mechanism=mechanism, secret=password).close()
    except LoginFailed:
        return False
    return True


def test_users_are_created_changed_and_deleted(secured):
    admin = client(secured)

    def accepted(password):
        return [it for it in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512") if can_log_in(secured, "carol", password, it)]

    def listed():
        return [user for user in result("user", "list", *admin) if user["user"] == "carol"]

    output("user", "create", "carol", "--password-file", write(secured, "one\n"), *admin)
    assert listed() == [{"user": "carol", "mechanisms": ["SCRAM-SHA-256", "SCRAM-SHA-512"], "iterations": [4096, 4096]}]
    assert len(accepted("one")) == 3

    output("user", "create", "carol", "--mechanism", "scram-sha-512", "--iterations", 8192, *admin, stdin=b"two")
    assert listed() == [{"user": "carol", "mechanisms": ["SCRAM-SHA-512"], "iterations": [8192]}]
    assert (accepted("one"), accepted("two")) == ([], ["PLAIN", "SCRAM-SHA-512"])

    for text, expected in [(b"\n", "is empty"), (b"a\nb\n", "one line"), (b"\xff", "UTF-8"), (b"x" * 5000, "longer than")]:
        assert expected in error("user", "create", "carol", *admin, stdin=text)
    assert "cannot delete user nobody: the user does not exist" in error("user", "delete", "nobody", "carol", *admin)
    assert (listed(), accepted("two")) == ([], [])


def test_a_prompt_does_not_echo_the_password(secured):
    terminal, device = pty.openpty()
    with subprocess.Popen([program(), "user", "create", "dave", *client(secured)], stdin=device, stdout=device, stderr=device) as command:
        try:
            shown = b""
            for cue, typed in [(b"Password: ", b"typed-s3cret\n"), (b"Repeat the password: ", b"typed-s3cret\n"), (b"password set", b"")]:
                while cue not in shown:
                    assert select.select([terminal], [], [], SECONDS_MAX)[0], shown
                    shown += os.read(terminal, 4096)
                os.write(terminal, typed)
            assert command.wait(SECONDS_MAX) == 0
            assert termios.tcgetattr(device)[3] & termios.ECHO
        finally:
            command.kill()
            os.close(terminal)
            os.close(device)
    assert b"s3cret" not in shown
    assert can_log_in(secured, "dave", "typed-s3cret", "PLAIN")


def test_a_deleted_topic_is_guarded_by_the_acls_of_its_name(secured, topic):
    secured.add_users("ursula")
    admin, ursula = client(secured), client(secured, user="ursula")
    undelete = ["topic", "undelete", topic, "--as", f"own-{topic}", *ursula]
    output("topic", "create", topic, *admin)
    output("topic", "delete", topic, *admin)
    secured.create_acls(acl("ursula", "All", "Topic", f"own-{topic}"))
    assert result("topic", "list", "--deleted", *ursula) == []
    secured.create_acls(acl("ursula", "Describe", "Topic", topic))
    assert [row["topic"] for row in result("topic", "list", "--deleted", *ursula)] == [topic]
    assert "Delete on the deleted topic" in error("topic", "delete", "--purge", "--yes", topic, *ursula)
    for operation in ("Delete", "Read"):
        assert f"{operation} on the deleted topic" in error(*undelete)
        secured.create_acls(acl("ursula", operation, "Topic", topic))
    assert "Create on the new name" in error("topic", "undelete", topic, *ursula)

    # She got her permissions only after the deletion, as a name's next owner does.
    secured.create_acls(acl("ursula", "Create", "Topic", topic))
    for command in (undelete, ["topic", "undelete", topic, *ursula], ["topic", "undelete", topic, *admin]):
        assert "User:ursula may read topic" in error(*command)
    assert "Alter on the cluster" in error(*undelete, "--allow-new-readers")
    output("topic", "undelete", topic, "--allow-new-readers", *admin)
    output("topic", "delete", topic, *ursula)
    output(*undelete)


def test_the_shorthands_grant_what_the_commands_need(secured, topic):
    secured.add_users("erin")
    admin, erin = client(secured), client(secured, user="erin")
    produce, consume = ["topic", "produce", topic, *erin], ["topic", "consume", topic, "--group", topic, "--until-end", *erin]
    output("topic", "create", topic, *admin)
    assert "Describe on the topic is required" in error(*produce, stdin=b"a\n")
    output("acl", "create", "--allow-principal", "erin", "--producer", "--topic", topic, *admin)
    output(*produce, stdin=b"a\n")
    assert "on the group is required" in error(*consume)
    output("acl", "create", "--allow-principal", "User:erin", "--consumer", "--topic", topic, "--group", topic, *admin)
    assert output(*consume) == b"a\n"

    secured.create_acls(acl("erin", "Write", "Topic", f"{topic}-other"))
    output("acl", "create", "--deny-principal", "erin", "--deny-host", "127.0.0.1", "--operation", "write,read", "--topic", topic, *admin)
    assert "Write on the topic is required" in error(*produce, stdin=b"b\n")
    for command, permission in [
        (["topic", "consume", topic, "--until-end"], "Read on the topic"),
        (["topic", "create", f"{topic}-new"], "Create on the topic"),
        (["topic", "delete", topic], "Delete on the topic"),
        (["topic", "describe", topic], "DescribeConfigs on the topic"),
        (["group", "delete", topic], "Delete on the group"),
        (["cluster", "status"], "Describe on the cluster"),
        (["user", "list"], "Describe on the cluster"),
        (["user", "delete", "erin"], "Alter on the cluster"),
        (["acl", "list"], "Describe on the cluster"),
        (["acl", "create", "--allow-principal", "erin", "--operation", "all", "--cluster"], "Alter on the cluster"),
    ]:
        assert f"{permission} is required: " in error(*command, *erin), command


def test_acls_are_listed_and_deleted_exactly_or_by_filter(secured):
    admin = client(secured)

    def acls(*arguments):
        return sorted(f"{it['permission']} {it['operation']} {it['resource_name']}" for it in result("acl", *arguments, *admin))

    prefixed = ["--allow-principal", "frank", "--operation", "describe-configs", "--topic", "shop-", "--resource-pattern-type", "PREFIXED"]
    assert result("acl", "create", *prefixed, *admin) == [
        {
            "principal": "User:frank",
            "host": "*",
            "permission": "ALLOW",
            "operation": "DESCRIBE_CONFIGS",
            "resource_type": "TOPIC",
            "pattern_type": "PREFIXED",
            "resource_name": "shop-",
        }
    ]
    consumer = ["--allow-principal", "frank", "--consumer", "--topic", "shop-a", "--group", "g"]
    granted = ["ALLOW DESCRIBE shop-a", "ALLOW READ g", "ALLOW READ shop-a"]
    assert acls("create", *consumer) == granted
    [denied] = result(
        "acl", "create", "--deny-principal", "frank", "--deny-host", "::1", "--operation", "read", "--topic", "shop-a", *admin
    )
    assert denied["host"] == "0:0:0:0:0:0:0:1"
    assert len(acls("list", "--principal", "frank")) == 5
    assert acls("list", "--deny-principal", "frank") == ["DENY READ shop-a"]
    assert acls("list", "--topic", "shop-a", "--operation", "read") == ["ALLOW READ shop-a", "DENY READ shop-a"]
    assert acls("list", "--topic", "shop-b", "--resource-pattern-type", "match") == ["ALLOW DESCRIBE_CONFIGS shop-"]
    assert output("acl", "list", "--group", "g", *admin).split()[-7:] == b"User:frank * ALLOW READ GROUP LITERAL g".split()

    for arguments, expected in [
        ("delete --allow-principal frank", "--matching"),
        ("delete --matching", "needs a principal or a resource"),
        ("create --allow-principal frank --topic t", "no operation"),
        ("create --allow-principal frank --operation write --group g", "not an operation on a GROUP"),
        ("create --allow-principal frank --allow-host localhost --operation read --topic t", "not an IP address"),
        ("create --allow-principal user:frank --operation read --topic t", "`User:`"),
        ("create --principal frank --operation read --topic t", "--allow-principal"),
    ]:
        assert expected in error("acl", *arguments.split(), *admin), arguments
    assert acls("delete", *consumer) == granted
    assert "no ACL matches" in error("acl", "delete", *consumer, *admin)
    assert acls("delete", "--matching", "--principal", "frank") == ["ALLOW DESCRIBE_CONFIGS shop-", "DENY READ shop-a"]
    assert acls("list", "--principal", "frank") == []


@pytest.fixture
def local():
    cluster = Cluster(controllers=1, brokers=2)
    yield cluster
    if (cluster.data / "cluster.env").exists():
        cluster.stop()
    cluster.remove()


def test_a_secure_local_cluster_keeps_its_credentials(local):
    size = ["--port", local.port, "--controllers", 1, "--brokers", 2, "--shards", 1]
    printed = script("run", "--secure", "--detach", "--data", local.data, *size, seconds=RUN_SECONDS_MAX)
    directory = local.data.resolve() / "security"
    files = {path: path.read_text() for path in directory.iterdir()}
    assert printed.startswith(f"bootstrap: {local.bootstrap}\n")
    assert f"export MILLRACE_COMMAND_CONFIG={directory}/client.properties\n" in printed
    assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    logs = "".join(path.read_text() for path in (local.data / "logs").iterdir())
    assert files[directory / "admin.password"].strip() not in printed + logs

    admin = ["--command-config", directory / "client.properties"]
    assert "the listener uses TLS" in error("topic", "list", "-b", local.bootstrap)
    output("topic", "create", "kept", *admin)
    output("topic", "produce", "kept", *admin, stdin=b"record\n")
    librdkafka = dict(line.split("=", 1) for line in files[directory / "librdkafka.properties"].splitlines())
    assert list(AdminClient(librdkafka).list_topics(timeout=SECONDS_MAX).topics) == ["kept"]
    local.restart("broker", 2)
    wait_until(lambda: run("cluster", "status", *admin).returncode == 0, "a healthy cluster")
    output("user", "create", "admin", *admin, stdin=b"forgotten")
    local.stop()

    assert output("dev", "--detach", "--data", local.data).decode() == printed
    assert {path: path.read_text() for path in directory.iterdir()} == files
    assert output("topic", "consume", "kept", "--count", 1, *admin) == b"record\n"


def test_a_plaintext_local_cluster_does_not_become_secure(tmp_path):
    (tmp_path / "cluster.env").write_text(f"port={free_port(3, 1)}\n")
    assert "was made without --secure" in error("dev", "--secure", "--detach", "--data", tmp_path)
