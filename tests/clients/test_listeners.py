"""Named listeners: their settings as Kafka users write them, and what a connection may do before it has logged in."""

import contextlib
import signal
import socket

import pytest
from bursts import raise_open_files_limit
from secure import ADMIN, Closed, SecureCluster, password_of
from test_configuration import BROKER, SECRET, error_of, run, write_private

REQUIRED = [*BROKER, "--id=1", "--controllers=127.0.0.1:1", "--data=data"]
LOGINS_MAX = 1024
TWO = "--listeners=A://127.0.0.1:1,B://127.0.0.1:2"
MAPPED = "--listener-security-protocol-map=A:PLAINTEXT,B:SASL_PLAINTEXT"


@pytest.mark.parametrize(
    "flags, expected",
    [
        (["--listeners=127.0.0.1:1"], "NAME://HOST:PORT"),
        (["--listeners=SSL://a:1,ssl://a:2"], "SSL is named twice"),
        (["--listeners=PLAINTEXT://127.0.0.1:1,SSL://:1"], "the same port"),
        (["--listeners=PLAINTEXT://:1"], "PLAINTEXT in --advertised-listeners is missing"),
        (["--listeners=PLAINTEXT://127.0.0.1:1,CONTROLLER://127.0.0.1:2"], "remove CONTROLLER"),
        (["--advertised-listeners=SSL://a:1"], "names SSL"),
        ([TWO], "A has no protocol"),
        ([TWO, "--listener-security-protocol-map=A:TLS"], "`TLS` is none of"),
        ([TWO, MAPPED], "--inter-broker-listener-name is missing"),
        ([TWO, MAPPED, "--inter-broker-listener-name=C"], "C is not in --listeners"),
        ([TWO, MAPPED, "--inter-broker-listener-name=a"], "--secret-file or --tls-cert is required"),
        (["--authorizer-class-name=standard"], "--secret-file or --tls-cert is required"),
        (["--listener-config=other.ssl.client.auth=required"], "not in --listeners"),
        (["--listener-config=plaintext.ssl.client.auth=always"], "always"),
        (["--listener-config=plaintext.sasl.jaas.config=hidden"], "`sasl.jaas.config` is not a TLS or SASL setting"),
    ],
)
def test_a_mistake_is_named_on_one_line(tmp_path, flags, expected):
    error = error_of([*REQUIRED, *flags], tmp_path)
    assert expected in error and "hidden" not in error


def test_the_file_takes_kafkas_keys_and_settings_for_one_listener(tmp_path):
    write_private(tmp_path / "secret", SECRET)
    lines = [
        'listeners = ["internal://127.0.0.1:1", "EXTERNAL://127.0.0.1:2"]',
        'listener.security.protocol.map = "INTERNAL:SASL_PLAINTEXT, EXTERNAL:sasl_plaintext"',
        '"inter.broker.listener.name" = "INTERNAL"',
        'secret_file = "secret"',
        'listener.name.internal.sasl.enabled.mechanisms = ["PLAIN", "SCRAM-SHA-512"]',
    ]
    (tmp_path / "broker.toml").write_text("\r\n".join(lines))
    assert "settings       valid" in run([*REQUIRED, "--config=broker.toml", "check"], tmp_path).stdout
    lines.append('listener.name.external.sasl.enabled.mechanisms = "OAUTHBEARER"')
    (tmp_path / "broker.toml").write_text("\n".join(lines))
    assert "listener EXTERNAL: " in error_of([*REQUIRED, "--config=broker.toml"], tmp_path)


def test_listener_settings_of_the_file_the_variable_and_the_flags_add_up(tmp_path):
    write_private(tmp_path / "secret", SECRET)
    (tmp_path / "broker.toml").write_text('listener.name.b.sasl.enabled.mechanisms = "FROM-FILE"')
    command = [*REQUIRED, TWO, MAPPED, "--inter-broker-listener-name=a", "--secret-file=secret", "--config=broker.toml", "check"]
    other, same = "b.connections.max.reauth.ms=1000", "b.sasl.enabled.mechanisms="
    for flag, variable, expected in [
        (other, None, "FROM-FILE"),
        (None, other, "FROM-FILE"),
        (other, f"{same}FROM-VARIABLE", "FROM-VARIABLE"),
        (f"{same}FROM-FLAG", f"{same}FROM-VARIABLE", "FROM-FLAG"),
    ]:
        flags = [f"--listener-config={flag}"] if flag else []
        variables = {"MILLRACE_LISTENER_CONFIG": variable} if variable else {}
        for words in ([*command, *flags], [*command[:-1], *flags, "check"]):
            assert f"{expected} is not supported" in error_of(words, tmp_path, **variables)


@pytest.mark.parametrize(
    "flags, expected",
    [
        (["--ssl-keystore-location=unread"], "--ssl-keystore-location has no effect"),
        (["--ssl-client-auth=required"], "--ssl-client-auth has no effect"),
        (["--sasl-enabled-mechanisms=PLAIN"], "--sasl-enabled-mechanisms has no effect"),
        (["--super-users=User:admin"], "--super-users has no effect"),
        (["--listener-config=plaintext.ssl.client.auth=required"], "listener PLAINTEXT, which does not use TLS"),
        (["--listeners=PLAINTEXT://127.0.0.1:1", "--advertise=broker:1"], "--advertise has no effect"),
    ],
)
def test_a_setting_without_effect_gets_a_warning(tmp_path, flags, expected):
    findings = run([*REQUIRED, *flags, "check"], tmp_path).stdout
    assert expected in findings and findings.count("has no effect") == 1


@pytest.fixture(scope="module")
def secured():
    override = "strict.sasl.enabled.mechanisms=SCRAM-SHA-512"
    with SecureCluster({"CLIENT": "SASL_PLAINTEXT", "STRICT": "SASL_PLAINTEXT"}, listener_config=override) as cluster:
        yield cluster


def closed_for(cluster, cause):
    return cluster.metric("millrace_unauthenticated_connections_closed_total", cause=cause)


def test_a_setting_of_one_listener_leaves_the_other_alone(secured):
    for listener, count in [("CLIENT", 4), ("STRICT", 1)]:
        with secured.connect(listener) as client:
            assert len(client.call("SaslHandshake", 1, mechanism="SCRAM-SHA-512")["mechanisms"]) == count


def test_a_request_before_the_login_is_refused_and_counted(secured):
    before = closed_for(secured, "refused_request")
    with secured.connect("CLIENT") as client, pytest.raises(Closed):
        client.call("Metadata", 12, topics=None)
    assert closed_for(secured, "refused_request") == before + 1


def test_a_large_request_before_the_login_is_counted_and_logged_briefly(secured):
    before = closed_for(secured, "refused_request")
    with secured.connect("CLIENT") as client, pytest.raises(Closed):
        client.call("ApiVersions", 3, client_software_name="x" * 30_000, client_software_version="1")
        client.call("SaslHandshake", 1, mechanism="OAUTHBEARER")
        client.authenticate(bytes(70_000))
    assert closed_for(secured, "refused_request") == before + 1
    assert "too large" in secured.log() and "x" * 100 not in secured.log()
    assert "has no effect" not in secured.log()


def test_clients_that_connect_at_once_all_log_in(secured):
    raise_open_files_limit()
    secured.admin().close()
    broker = secured.processes["broker", 1]
    with contextlib.ExitStack() as stack:
        broker.send_signal(signal.SIGSTOP)
        try:
            clients = [stack.enter_context(secured.connect("CLIENT")) for _ in range(LOGINS_MAX + 200)]
            for client in clients:
                client.send("SaslHandshake", 1, mechanism="PLAIN")
                client.send("SaslAuthenticate", 2, auth_bytes=f"\0{ADMIN}\0{password_of(ADMIN)}".encode())
        finally:
            broker.send_signal(signal.SIGCONT)
        for client in clients:
            assert client.receive("SaslHandshake", 1, 1)["error_code"] == 0
            assert client.receive("SaslAuthenticate", 2, 2)["error_code"] == 0


def test_silent_connections_do_not_keep_a_user_out(secured):
    raise_open_files_limit()
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", secured.listener_port("CLIENT"))
        silent = [stack.enter_context(socket.create_connection(address, timeout=60)) for _ in range(LOGINS_MAX + 50)]
        with secured.connect("CLIENT", user=ADMIN) as client:
            assert client.call("Metadata", 12, topics=None)["brokers"]
        assert silent[0].recv(1) == b""
        assert closed_for(secured, "evicted") + closed_for(secured, "timeout") >= 50
