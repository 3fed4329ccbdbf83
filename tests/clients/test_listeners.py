"""Named listeners: their settings as Kafka users write them, and what a connection may do before it has logged in."""

import contextlib
import resource
import socket

import pytest
from secure import ADMIN, Closed, SecureCluster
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


def test_silent_connections_do_not_keep_a_user_out(secured):
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", secured.listener_port("CLIENT"))
        silent = [stack.enter_context(socket.create_connection(address, timeout=60)) for _ in range(LOGINS_MAX + 50)]
        with secured.connect("CLIENT", user=ADMIN) as client:
            assert client.call("Metadata", 12, topics=None)["brokers"]
        assert silent[0].recv(1) == b""
        assert closed_for(secured, "evicted") + closed_for(secured, "timeout") >= 50
