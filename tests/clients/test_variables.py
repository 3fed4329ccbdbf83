"""An environment variable that looks like a setting is applied or named in a warning."""

from secure import SecureCluster
from secure_keys import write_private
from test_tls_listeners import is_served


def test_a_variable_applies_to_one_listener(monkeypatch):
    for name in ("PUBLIC_SSL", "MY___APP", "FLAG"):
        monkeypatch.setenv(f"MILLRACE_LISTENER_NAME_{name}_SSL_CLIENT_AUTH", "required")
    is_open = {"PUBLIC": True, "PUBLIC_SSL": False, "MY-APP": False, "FLAG": True}
    cluster = SecureCluster(dict.fromkeys(is_open, "SSL"), listener_config="flag.ssl.client.auth=none")
    cluster.settings[1]["config"] = write_private(cluster.data / "broker.toml", b'listener.name.my-app.ssl.client.auth = "none"')
    with cluster:
        assert {name: is_served(cluster, name) for name in is_open} == is_open
        assert "MILLRACE_LISTENER_NAME" not in cluster.log()


def test_unknown_and_overriding_empty_variables_are_named(monkeypatch):
    named = {
        "MILLRACE_AUTHORIZER_CLASS_NAME": "",
        "MILLRACE_SSL_CLIENTAUTH": "hidden",
        "MILLRACE_LISTENER_NAME_MISSING_SSL_CLIENT_AUTH": "hidden",
        "MILLRACE_LISTENER_NAME_OPEN_SSL_CLIENT_AUTH": "required",
        "MILLRACE_LISTENER_NAME_OPEN_PLAIN_SASL_JAAS_CONFIG": "hidden",
        "KAFKA_SUPER_USERS": "hidden",
    }
    quiet = {"MILLRACE_SERVICE_HOST": "127.0.0.1", "MILLRACE_PORT_9092_TCP_PROTO": "tcp", "MILLRACE_CONTROLLER_ID": "1"}
    for name, value in (named | quiet).items():
        monkeypatch.setenv(name, value)
    cluster = SecureCluster({"OPEN": "PLAINTEXT"})
    cluster.settings[1]["config"] = write_private(cluster.data / "broker.toml", b'authorizer_class_name = "standard"')
    with cluster:
        assert [name for name in named | quiet if name in cluster.log()] == list(named)
        assert "hidden" not in cluster.log()
        assert "did you mean MILLRACE_SSL_CLIENT_AUTH?" in cluster.log("controller")
