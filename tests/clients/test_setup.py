"""`millrace setup` and `millrace convert` write settings that the servers accept. test_deployment.py runs a cluster from them."""

import json
import stat
import subprocess
import tomllib

import pytest

from millrace_command import error, output, program, result, run
from skips import needs

HOSTS = ["a.example.com", "b.example.com", "10.0.0.3"]
PROPERTIES = r"""
process.roles=broker,controller
node.id=2
controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093
listeners=SASL_SSL://:9092,CONTROLLER://:9093
advertised.listeners=SASL_SSL://b:9092
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,\
  SASL_SSL:SASL_SSL
log.dirs=/disk1,/disk2
log.retention.hours=168
log.roll.hours=1
log.roll.ms=5000
num.partitions=six
num.io.threads=8
offsets.retention.minutes=60
super.users=User:a;User:b
listener.name.sasl_ssl.ssl.client.auth=required
ssl.keystore.location=/etc/kafka/server.jks
sasl.jaas.config=a.B required password="s3cret";
my.plugin.password=s3cret
broker.rack=01
listener.name.controller.ssl.client.auth=required
"""


def contents(directory):
    return {str(it.relative_to(directory)): it.read_bytes() for it in directory.rglob("*") if it.is_file()}


@needs("promtool")
def test_a_host_is_added_and_certificates_are_renewed_without_other_changes(tmp_path):
    directory = tmp_path / "cluster"
    assert "name its hosts" in error("setup", "--dir", directory)
    for name in ("a:9092", "../a", "a,b", "10.0.0.300"):
        assert "expected one host name" in error("setup", name, "--dir", directory)
    assert result("setup", *HOSTS, "--dir", directory)["controllers"] == HOSTS
    assert all(stat.S_IMODE(it.stat().st_mode) & 0o077 == 0 for it in [directory, *directory.rglob("*")])
    assert not list(directory.glob("*/*-ca.key"))
    (directory / "alerts.yml").write_text("groups: []\n")
    subprocess.run(["promtool", "check", "config", "prometheus.yml"], cwd=directory, capture_output=True, check=True)
    with (directory / HOSTS[0] / "broker.toml").open("a") as settings:
        settings.write('rack = "a"\n')

    before = contents(directory)
    assert result("setup", "D.example.com", HOSTS[1], "--dir", directory)["hosts"] == [*HOSTS, "d.example.com"]
    added = contents(directory)
    assert {name for name in before if before[name] != added[name]} == {"hosts", "profile.toml", "prometheus.yml"}
    assert tomllib.loads(added["d.example.com/broker.toml"].decode())["id"] == 4
    assert "d.example.com/controller.toml" not in added

    output("setup", "--renew", "--dir", directory)
    changed = {name.rpartition("/")[2] for name, text in contents(directory).items() if text != added[name]}
    assert changed == {"cluster.pem", "cluster.key", "listener.pem", "listener.key"}
    assert "secured cluster" in error("setup", "--plaintext", "--dir", directory)
    hosts = (directory / "hosts").read_text()
    (directory / "hosts").write_text(hosts.replace("2 b.example.com controller\n", ""))
    assert "lacks its line for id 2" in error("setup", "e.example.com", "--dir", directory)
    (directory / "hosts").write_text(hosts)
    (directory / "cluster-ca.pem").write_bytes(added["listener-ca.pem"])
    assert "with your own CA" in error("setup", "--renew", "--dir", directory)
    (directory / "cluster-ca.key").unlink()
    assert "cluster-ca.key is missing" in error("setup", "--renew", "--dir", directory)


def test_a_cluster_from_an_earlier_release_gets_the_registry_only_if_asked(tmp_path):
    def has_registry():
        texts = [(tmp_path / name).read_text() for name in ("profile.toml", "prometheus.yml", f"{HOSTS[0]}/variables")]
        return [f"{HOSTS[0]}:8081" in it for it in texts] + [(tmp_path / HOSTS[0] / "registry.env").exists()]

    output("setup", *HOSTS, "--dir", tmp_path)
    assert has_registry() == [True] * 4
    (tmp_path / HOSTS[0] / "variables").write_text("ID=1\n")
    for file in [tmp_path / "has-registry", *tmp_path.rglob("registry.*")]:
        file.unlink()
    output("setup", "--renew", "--dir", tmp_path)
    assert has_registry() == [False] * 4
    output("setup", "--with-registry", "--dir", tmp_path)
    assert has_registry() == [True] * 4


def test_only_a_comment_may_be_latin_1():
    assert b"num.partitions=6" in output("convert", "-", stdin="# Größe\nnum.partitions=6\n".encode("latin-1"))
    assert "`broker.rack` is not UTF-8" in error("convert", "-", stdin="broker.rack=Köln\n".encode("latin-1"))


def test_renewing_the_secrets_of_a_release_changes_only_its_certificates(tmp_path):
    def data():
        items = json.loads((tmp_path / "secrets.json").read_text())["items"]
        return {(it["metadata"]["name"], key, value) for it in items for key, value in it["data"].items()}

    assert "no cluster to renew" in error("setup", "--kubernetes", "shop", "--renew", "--dir", tmp_path)
    output("setup", "--kubernetes", "shop", "--dir", tmp_path)
    before = data()
    assert "shop/millrace" in error("setup", "--kubernetes", "other", "--dir", tmp_path)
    output("setup", "--kubernetes", "shop", "--renew", "--dir", tmp_path)
    assert sorted(key for _, key, _ in data() - before) == ["tls.crt", "tls.crt", "tls.key", "tls.key"]


def test_plaintext_is_a_choice_that_stays(tmp_path):
    output("setup", "a", "b", "--plaintext", "--dir", tmp_path)
    added = result("setup", "c", "--dir", tmp_path)
    assert (added["hosts"], added["controllers"], added["secured"]) == (["a", "b", "c"], ["a"], False)
    assert sorted(it.name for it in (tmp_path / "c").iterdir()) == ["broker.toml", "registry.env", "secret", "variables"]
    assert "no certificates" in error("setup", "--renew", "--dir", tmp_path)


def test_a_server_properties_is_converted_whole(tmp_path):
    file = tmp_path / "server.properties"
    file.write_bytes(PROPERTIES.replace("\n", "\r\n").encode("utf-8-sig"))
    converted = result("convert", file)
    assert converted["broker"] == {
        "id": "2",
        "rack": "01",
        "controllers": "a:9093,b:9093,c:9093",
        "listeners": "SASL_SSL://:9092",
        "advertised_listeners": "SASL_SSL://b:9092",
        "listener_security_protocol_map": "SASL_SSL:SASL_SSL",
        "super_users": "User:a;User:b",
        "listener.name.sasl_ssl.ssl.client.auth": "required",
    }
    peers = "1=a:9093,2=b:9093,3=c:9093"
    assert converted["controller"] == {"id": "2", "peers": peers, "listen": "0.0.0.0:9093", "offsets_retention_minutes": "60"}
    assert converted["cluster_configs"] == {"log.retention.ms": "604800000", "log.roll.ms": "5000"}
    left = "log.dirs log.roll.hours my.plugin.password num.io.threads num.partitions process.roles sasl.jaas.config ssl.keystore.location"
    assert sorted(converted["not_converted"]) == ["listener.name.controller.ssl.client.auth", *left.split()]
    text = output("convert", file).decode()
    assert "s3cret" not in text and 'rack = "01"' in text
    (tmp_path / "broker.toml").write_text(text.partition("# controller.toml")[0])
    check = [program().with_name("millrace-broker"), "check", "--config", tmp_path / "broker.toml"]
    assert "broker.toml" not in subprocess.run(check, capture_output=True, text=True, check=False).stderr


# Lines of server.properties. Those with `!` must be listed as not converted, and no others.
CONVERSIONS = [
    "authorizer.class.name=kafka.security.authorizer.AclAuthorizer !broker.session.timeout.ms=9,000 !super.users=admin",
    "!authorizer.class.name=com.example.Ranger !ssl.enabled.protocols=TLSv1.1 !ssl.principal.mapping.rules=RULE:( !node.id=0",
    "!sasl.enabled.mechanisms=GSSAPI !ssl.endpoint.identification.algorithm=ldaps !ssl.keystore.type=BCFKS !offsets.retention.minutes=0",
    "!controller.quorum.election.timeout.ms=1000 !leader.imbalance.check.interval.seconds=-1 !controller.quorum.voters=1@a:1,2@b:1",
    "controller.quorum.election.timeout.ms=1000 broker.session.timeout.ms=9000",
    "!listeners=PLAINTEXT://:9092 !listener.name.outside.ssl.client.auth=required",
    "!listeners=SASL_SSL://${env:HOST}:9093",
    "!inter.broker.listener.name=PLAINTEXT !security.inter.broker.protocol=PLAINTEXT",
    "listeners=SASL_PLAINTEXT://kafka.invalid:9092 !sasl.enabled.mechanisms=OAUTHBEARER !listener.name.sasl_plaintext.broker.rack=a",
    "listeners=SASL_PLAINTEXT://kafka.invalid:9092 sasl.enabled.mechanisms=OAUTHBEARER sasl.oauthbearer.expected.issuer=a"
    " sasl.oauthbearer.expected.audience=b sasl.oauthbearer.jwks.endpoint.url=file:///elsewhere/keys.json",
]


@pytest.mark.parametrize("lines", CONVERSIONS, ids=range(len(CONVERSIONS)))
def test_a_value_that_a_server_would_refuse_is_not_converted(lines):
    properties = "\n".join(it.lstrip("!") for it in lines.split())
    done = run("convert", "-", "--json", stdin=properties.encode())
    # A broker without its listeners would lose their security.
    assert done.returncode == int("!listeners=" in lines), done
    converted = json.loads(done.stdout)
    assert set(converted["not_converted"]) == {it[1:].partition("=")[0] for it in lines.split() if it.startswith("!")}
    assert converted["broker"].get("authorizer_class_name") == ("standard" if "authorizer.class.name" in lines else None)


def test_commands_that_reach_no_cluster_read_no_profile(tmp_path, monkeypatch):
    monkeypatch.setenv("MILLRACE_CLIENT_PROFILE", str(tmp_path / "missing.toml"))
    assert b"id = 4" in output("convert", "-", stdin=b"node.id=4\n")
    assert result("setup", *HOSTS, "--dir", tmp_path / "cluster")["hosts"] == HOSTS
    assert "cannot read the profile" in error("topic", "list")


def test_the_id_of_a_pure_broker_is_not_given_to_a_controller():
    converted = json.loads(output("convert", "-", "--json", stdin=b"node.id=4\ncontroller.quorum.voters=1@a:9093\n"))
    assert (converted["broker"]["id"], converted["controller"]) == ("4", {"peers": "1=a:9093"})
