"""Each client library produces and consumes over every security protocol, SASL mechanism and TLS version.

One process runs all cases of a library, four at a time. It reads a case from each line of its input, as the tab-separated fields of
`secure_libraries.Case`. A case's name is also its user, its topic and its group. The program produces the records 0, 1, 2 and so on, and
consumes each one before it produces the next. After the third record it stops as soon as the file `until` exists, commits its offset,
and prints the name and the number of records.
"""

import subprocess
import sys
from pathlib import Path

import confluent_kafka
import pytest

import java_clients
from cluster import wait_until
from secure import MECHANISMS, SecureCluster, acl, records
from secure_libraries import Case
from skips import needs

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import clients  # noqa: E402

PYTHON = [sys.executable, Path(__file__).with_name("secure_libraries.py")]
SECONDS_MAX = 240
# Kafka's clients re-authenticate at 85% or more of this time, and some of them a second before its end.
SESSION_MS = 3000

# The protocol, the TLS version, and the key types of the server's and the client's certificate.
LISTENERS = {
    "PLAINTEXT": ("PLAINTEXT", None, None, None),
    "TLS12": ("SSL", "TLSv1.2", "rsa", None),
    "TLS13": ("SSL", "TLSv1.3", "ec", None),
    "MUTUAL12": ("SSL", "TLSv1.2", "ec", "rsa"),
    "MUTUAL13": ("SSL", "TLSv1.3", "rsa", "ec"),
    "SASL": ("SASL_PLAINTEXT", None, None, None),
    "SASL12": ("SASL_SSL", "TLSv1.2", "ec", None),
    "SASL13": ("SASL_SSL", "TLSv1.3", "rsa", None),
    "EXPIRING": ("SASL_SSL", "TLSv1.3", "ec", "ec"),
}


def bundled_librdkafka():
    return next(Path(confluent_kafka.__file__).parents[1].glob("confluent_kafka.libs/librdkafka*"))


COMMANDS = {
    "java": lambda: java_clients.command("SecureClient", heap="256m"),
    "franz-go": lambda: clients.go_program("secure"),
    "librdkafka": lambda: [*PYTHON, bundled_librdkafka()],
    # The one that kcat uses: 2.0.2 in Debian 12.
    "system-librdkafka": lambda: [*PYTHON, "librdkafka.so.1"],
    "kafka-python": lambda: [*PYTHON, "kafka-python"],
}
TOOLS = {"java": ["javac", "mvn"], "franz-go": ["go"], "system-librdkafka": ["librdkafka"]}


@pytest.fixture
def secured():
    cluster = SecureCluster({name: protocol for name, (protocol, *_) in LISTENERS.items()}, authorizer=True)
    keystores = {"ec": cluster.certificate.keystore, "rsa": cluster.ca.issue("broker", "rsa").keystore}
    overrides = [f"EXPIRING.connections.max.reauth.ms={SESSION_MS}"]
    for name, (_, version, server_key, client_key) in LISTENERS.items():
        if version:
            overrides += [f"{name}.ssl.enabled.protocols={version}", f"{name}.ssl.keystore.location={keystores[server_key]}"]
        if client_key:
            overrides.append(f"{name}.ssl.client.auth=required")
    cluster.settings[1]["listener_config"] = overrides
    with cluster:
        cluster.operate("configs", "set", "group.initial.rebalance.delay.ms=0")
        yield cluster


def prepare(cluster):
    """The cases, with sessions that expire first. Only a case's own principal has ACLs for its topic and group."""
    cases, acls = [], []
    for listener, (protocol, version, _, client_key) in reversed(LISTENERS.items()):
        for mechanism in MECHANISMS if protocol.startswith("SASL") else [""]:
            name = f"{listener}-{mechanism}".lower().rstrip("-")
            secret = cluster.secret_of(name, mechanism) if mechanism else ""
            ca = str(cluster.ca.cert) if version else ""
            keystore = str(cluster.ca.issue(name, client_key).keystore) if client_key else ""
            until = cluster.data / "expired" if listener == "EXPIRING" else cluster.data
            cases.append(Case(name, cluster.address(listener), protocol, mechanism, secret, ca, keystore, str(until)))
            user = name if mechanism else f"CN={name}" if client_key else "ANONYMOUS"
            acls += [acl(user, "Write", "Topic", name), acl(user, "Read", "Topic", name), acl(user, "Read", "Group", name)]
    cluster.add_users(*(case.name for case in cases if case.mechanism not in ("", "OAUTHBEARER")))
    cluster.create_acls(*acls)
    with cluster.admin() as admin:
        for case in cases:
            admin.create_topic(case.name)
    return cases


def sessions_were_renewed(cluster, client_log):
    if client_log.startswith(("librdkafka 1.", "librdkafka 2.0.", "librdkafka 2.1.")):
        # These versions cannot re-authenticate. The broker closes the connection, and the client logs in on a new one.
        return cluster.metric("millrace_sasl_expired_sessions_total") >= 2 * len(MECHANISMS)
    return all(cluster.metric("millrace_sasl_reauthentications_total", mechanism=it, result="success") >= 2 for it in MECHANISMS)


def test_each_listener_has_only_its_tls_version(secured):
    for listener, (_, version, _, _) in LISTENERS.items():
        if version:
            with secured.connect(listener, certificate=secured.admin_certificate) as client:
                assert client.socket.version() == version
            with pytest.raises(OSError):
                secured.connect(listener, tls_version="TLSv1.2" if version == "TLSv1.3" else "TLSv1.3")


# The first run also fetches and compiles the Java and Go programs.
@pytest.mark.timeout(900)
@pytest.mark.parametrize("library", [pytest.param(name, marks=needs(*TOOLS.get(name, []))) for name in COMMANDS])
def test_a_library_produces_and_consumes(secured, library, tmp_path):
    command, cases = COMMANDS[library](), prepare(secured)
    given, printed, logged = tmp_path / "cases", tmp_path / "stdout", tmp_path / "stderr"
    given.write_text("".join("\t".join(case) + "\n" for case in cases))
    with given.open() as stdin, printed.open("w") as stdout, logged.open("w") as stderr:
        process = subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr)

    try:
        # The first four cases print something only if they fail, until the file exists.
        def can_stop():
            return process.poll() is not None or printed.read_text() or sessions_were_renewed(secured, logged.read_text())

        wait_until(can_stop, "sessions to be renewed", SECONDS_MAX, every=0.25)
        (secured.data / "expired").touch()
        assert process.wait(SECONDS_MAX) == 0
    finally:
        process.kill()
        process.wait()
        print(printed.read_text(), logged.read_text()[-10_000:], sep="\n")

    outcomes = dict(line.split(" ", 1) for line in printed.read_text().splitlines() if " " in line)
    assert {case.name: outcomes.get(case.name) for case in cases if not outcomes.get(case.name, "").isdigit()} == {}
    with secured.admin() as admin:
        for case in cases:
            count = int(outcomes[case.name])
            assert sum(batch["count"] for batch in records.read_batches(admin.fetch(case.name)["records"])) == count, case.name
            committed = admin.call("OffsetFetch", 7, group_id=case.name, topics=None)["topics"]
            assert [topic["partitions"][0]["committed_offset"] for topic in committed] == [count], case.name
    assert sessions_were_renewed(secured, logged.read_text())
    assert secured.metric("millrace_sasl_reauthentications_total", result="failure") == 0
