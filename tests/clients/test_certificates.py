"""What a truststore's entries are trusted for, the kinds of certificates and stores, and a broker's test of its own certificate."""

import itertools
import shutil
import ssl
import subprocess
import textwrap

import pytest

from cluster import wait_until
from millrace_command import error, output
from secure import Authority, Certificate, Client, SecureCluster, tls_context
from secure_keys import LOOPBACK, openssl, write_private
from test_tls_listeners import RELOADS, is_served, wait_for_line

CA, LEAF = "basicConstraints=critical,CA:TRUE", f"basicConstraints=CA:FALSE\nsubjectAltName={LOOPBACK}"
VERSIONS = ("TLSv1.2", "TLSv1.3")
PASSWORD = "s3cret store"
NON_ISSUERS = {
    "leaf": LEAF,
    "without-constraints": "subjectKeyIdentifier=hash",
    "without-cert-sign": f"{CA}\nkeyUsage=digitalSignature",
}


@pytest.fixture(scope="module")
def secured():
    """`listed` has the entries of the truststore besides the cluster's CA."""
    cluster = SecureCluster({"OPEN": "PLAINTEXT", "MUTUAL": "SSL"}, ssl_client_auth="required")
    other = Authority(cluster.data / "other", "other")
    cluster.listed = {name: other.sign(name, extensions, None) for name, extensions in NON_ISSUERS.items()} | {
        "version-1": other.sign("version-1", "", other),
        "policy": other.sign("policy", "certificatePolicies=critical,1.2.3.4", other),
        "p521-ca": other.sign("p521-ca", CA, None, "p521"),
        "expired": other.issue("expired", days=-1),
        "server": other.issue("server", usage="serverAuth"),
    }
    entries = b"".join(it.cert.read_bytes() for it in (cluster.ca, *cluster.listed.values()))
    cluster.removed = other.issue("removed")
    entries += textwrap.indent(cluster.removed.cert.read_text(), "# ").encode()
    cluster.settings[1]["ssl_truststore_location"] = write_private(cluster.data / "trust.pem", entries)
    with cluster:
        yield cluster


@pytest.fixture
def unstarted():
    cluster = SecureCluster({"BROKERS": "SSL"}, ssl_client_auth="required", tail_dir="none")
    yield cluster
    cluster.remove()


def with_chain(leaf, issuer):
    leaf.cert.write_bytes(leaf.cert.read_bytes() + issuer.cert.read_bytes())
    return leaf


def pkcs12(source, *flags):
    return openssl("pkcs12", "-export", "-in", source, "-passout", f"pass:{PASSWORD}", *flags)


def check(cluster, **settings):
    program, *flags = cluster.command("broker", **settings)
    return subprocess.run([program, "check", *flags], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60)


def client_flags(cluster, listener, *lines, end="\n"):
    text = end.join(["# A client", "security.protocol=SSL", *lines])
    return ["-b", cluster.address(listener), "--command-config", write_private(cluster.data / "client.properties", text.encode())]


@pytest.mark.parametrize("name", [*NON_ISSUERS, "version-1", "policy"])
def test_an_entry_that_is_no_ca_is_trusted_only_as_itself(secured, name):
    entry = secured.listed[name]
    for version in VERSIONS:
        assert is_served(secured, "MUTUAL", certificate=entry, tls_version=version)
        issued = secured.ca.sign("admin", LEAF, entry)
        assert not is_served(secured, "MUTUAL", certificate=issued, tls_version=version)
        assert not is_served(secured, "MUTUAL", certificate=with_chain(issued, entry), tls_version=version)
    wait_for_line(secured, "signed by one that is not a CA")


def test_a_client_whose_own_certificate_is_an_issuer_is_named(secured):
    assert is_served(secured, "MUTUAL", certificate=secured.listed["p521-ca"])
    wait_for_line(secured, "in the truststore counts as a CA")


def test_the_controllers_ca_file_follows_the_same_rule(unstarted):
    entry = unstarted.ca.sign("entry", LEAF, None)
    issued = unstarted.ca.sign("broker", LEAF, entry)
    assert check(unstarted, tls_cert=entry.cert, tls_key=entry.key, tls_ca=entry.cert).returncode == 0
    assert "not a CA" in check(unstarted, tls_cert=issued.cert, tls_key=issued.key, tls_ca=entry.cert).stdout


def test_the_algorithms_of_java_are_accepted(secured):
    ca, p521 = secured.ca, secured.listed["p521-ca"]
    intermediate = ca.sign("intermediate", CA, ca, "p384")
    certificates = [
        p521,
        ca.sign("sha512", LEAF, ca, "ec", "-sha512"),
        with_chain(ca.sign("p384", LEAF, intermediate, "ec", "-sha512"), intermediate),
        *(ca.sign("p521", LEAF, p521, "ec", digest) for digest in ("-sha256", "-sha384", "-sha512")),
    ]
    for certificate, version in itertools.product(certificates, VERSIONS):
        assert is_served(secured, "MUTUAL", certificate=certificate, tls_version=version), (certificate, version)
    # rustls does not offer the schemes for such a key in TLS 1.2.
    assert is_served(secured, "MUTUAL", certificate=ca.sign("pss", LEAF, ca, "rsa-pss"), tls_version="TLSv1.3")


def test_a_refused_kind_is_logged_with_its_cause(secured):
    ca = secured.ca
    without_cert_sign = ca.sign("intermediate", NON_ISSUERS["without-cert-sign"], ca)
    constrained = ca.sign("constrained", f"{CA}\nnameConstraints=critical,permitted;dirName:names\n[names]\nO=Shop", ca)
    same_name = ca.sign("p521-ca", CA, None, "p521")
    for certificate, cause in [
        (ca.sign("a", f"{LEAF}\nkeyUsage=keyAgreement", ca), "keyUsage lacks digitalSignature"),
        (with_chain(ca.sign("a", LEAF, without_cert_sign), without_cert_sign), "keyCertSign"),
        (with_chain(ca.sign("a", LEAF, constrained), constrained), "nameConstraints"),
        (ca.sign("a", "certificatePolicies=critical,1.2.3.4", ca), "unsupported critical extension"),
        (ca.sign("a", LEAF, same_name), "not signed by a CA"),
        (secured.removed, "not signed by a CA"),
        (secured.listed["expired"], "has expired"),
        (secured.listed["server"], "needs clientAuth"),
    ]:

        def is_logged(certificate=certificate, cause=cause):
            assert not is_served(secured, "MUTUAL", certificate=certificate), cause
            return cause in secured.log()

        # The broker limits the rate of these lines.
        wait_until(is_logged, cause)


def test_each_kind_of_store_works_in_the_broker_and_the_client():
    kinds = ["PKCS12", "LEGACY", "AES", "DES", "INDENTED", "REVERSED", "P256", "P384", "P521"]
    passwords = {f"ssl_{store}_password": PASSWORD for store in ("keystore", "key", "truststore")}
    cluster = SecureCluster(dict.fromkeys(kinds, "SSL"), ssl_client_auth="required", **passwords)
    own, ca = cluster.certificate, cluster.ca

    def encrypted(*flags):
        return openssl("pkcs8", "-topk8", "-in", own.key, "-passout", f"pass:{PASSWORD}", *flags) + own.cert.read_bytes()

    def without_public_point(issued):
        return openssl("ec", "-in", issued.key, "-no_public") + issued.cert.read_bytes()

    stores = [
        pkcs12(own.keystore, "-certfile", ca.cert),
        pkcs12(own.keystore, "-legacy"),
        encrypted(),
        encrypted("-v1", "PBE-SHA1-3DES"),
        textwrap.indent(own.keystore.read_text(), " \t").replace("\n", " \r").encode(),
        ca.cert.read_bytes() + own.keystore.read_bytes(),
        *(without_public_point(ca.issue("broker", key_type)) for key_type in ("ec", "p384", "p521")),
    ]
    files = {kind: write_private(cluster.data / kind, content) for kind, content in zip(kinds, stores, strict=True)}
    trust = write_private(cluster.data / "trust.p12", pkcs12(ca.cert, "-nokeys"))
    cluster.settings[1]["listener_config"] = [f"{kind}.ssl.keystore.location={file}" for kind, file in files.items()]
    cluster.settings[1]["ssl_truststore_location"] = trust
    common = [f"ssl.truststore.location={trust}", *(f"{key.replace('_', '.')}={PASSWORD}" for key in passwords)]
    with cluster:
        for kind, file in files.items():
            assert all(is_served(cluster, kind, certificate=own, tls_version=version) for version in VERSIONS), kind
            output("topic", "list", *client_flags(cluster, kind, f"ssl.keystore.location={file}", *common))
        assert PASSWORD not in cluster.log()


@pytest.mark.skipif(not shutil.which("keytool"), reason="needs keytool")
def test_a_store_from_keytool_serves_as_keystore_and_truststore(unstarted):
    store = unstarted.data / "server.jks"
    flags = ["-genkeypair", "-keyalg", "EC", "-groupname", "secp256r1", "-dname", "CN=broker", "-ext", "SAN=ip:127.0.0.1"]
    subprocess.run(["keytool", *flags, "-keystore", store, "-storepass", PASSWORD], check=True, capture_output=True, timeout=120)
    for name in ("keystore", "truststore"):
        unstarted.settings[1] |= {f"ssl_{name}_location": store, f"ssl_{name}_password": PASSWORD, f"ssl_{name}_type": "PKCS12"}
    done = check(unstarted)
    assert done.returncode == 0, done.stdout
    said = check(unstarted, ssl_keystore_password="wrong-s3cret").stdout
    assert "password is missing or wrong" in said and "s3cret" not in said


def test_the_file_modes_of_kubernetes_are_accepted(unstarted):
    for directory, mode, is_accepted in [("own", 0o660, True), ("..2026_01", 0o644, True), ("..2026_02", 0o646, False)]:
        (unstarted.data / directory).mkdir()
        file, link = unstarted.data / directory / "tls.pem", unstarted.data / f"{mode}.pem"
        write_private(file, unstarted.certificate.keystore.read_bytes()).chmod(mode)
        link.symlink_to(file)
        done = check(unstarted, ssl_keystore_location=link, secret_file=link)
        assert (done.returncode == 0) == is_accepted, done.stdout


def test_a_certificate_that_other_brokers_refuse_is_not_used():
    rules = r"RULE:^\QCN=\E(\p{Alnum}[\p{Lower}-]+)$/$1/"
    cluster = SecureCluster({"BROKERS": "SSL"}, ssl_client_auth="required", ssl_principal_mapping_rules=rules)
    ca, own = cluster.ca, cluster.certificate
    refused: dict[str, Certificate] = {
        "not signed by a CA": Authority(cluster.data / "other", "other").issue("broker"),
        "needs clientAuth": ca.issue("broker", usage="serverAuth"),
        "needs serverAuth": ca.issue("broker", usage="clientAuth"),
        "advertised host 127.0.0.1": ca.issue("broker", names="DNS:other.test"),
        "no rule of ssl.principal.mapping.rules": ca.issue("bröker"),
    }
    with cluster:
        for count, (cause, certificate) in enumerate(refused.items(), 1):
            settings = {"ssl_keystore_location": certificate.keystore, "data": cluster.data / "unused"}
            checked = check(cluster, **settings)
            assert checked.returncode and cause in checked.stdout, checked.stdout
            started = subprocess.run(cluster.command("broker", **settings), capture_output=True, text=True, timeout=60)
            assert started.returncode and cause in started.stderr, started.stderr
            certificate.keystore.replace(own.keystore)
            wait_until(lambda count=count: cluster.metric(RELOADS, result="failed") == 2 * count, "both sides to refuse the file")
            with Client(cluster.listener_port("BROKERS"), tls_context(ca.cert, own)) as client:
                assert client.socket.getpeercert(True) == ssl.PEM_cert_to_DER_cert(own.cert.read_text())


def test_client_properties_do_not_fall_back_to_plaintext(secured):
    lines = f"ssl.ca.location={secured.ca.cert}", f"ssl.keystore.location={secured.admin_certificate.keystore}"
    output("topic", "list", *client_flags(secured, "MUTUAL", *lines, end="\r"))
    for content, cause in [(b"Security_Protocol=SSL", "misspelled"), ("security.protocol=SSL".encode("utf-16-le"), "UTF-8")]:
        file = write_private(secured.data / "wrong.properties", content)
        assert cause in error("topic", "list", "-b", secured.address("OPEN"), "--command-config", file)
