"""SASL on raw sockets: the four mechanisms, re-authentication, the key set of OAUTHBEARER, and the limits before a login."""

import base64
import contextlib
import hashlib
import hmac
import http.server
import json
import signal
import ssl
import struct
import subprocess
import threading
import time

import pytest
from cluster import wait_until
from secure import AUDIENCE, ISSUER, MECHANISMS, Closed, LoginFailed, SecureCluster, TokenSigner, password_of, protocol, records
from secure_keys import base64url, openssl

UNSUPPORTED_SASL_MECHANISM, ILLEGAL_SASL_STATE, SASL_AUTHENTICATION_FAILED = 33, 34, 58
SESSION_MS, DELAY_MS = 7_200_000, 20
INVALID_TOKEN = '{"status":"invalid_token"}'
INVALID_SCRAM = "Authentication failed during authentication due to invalid credentials with SASL mechanism SCRAM-SHA-256"
LOGINS, JWKS_FETCHES = "millrace_sasl_authentications_total", "millrace_sasl_jwks_fetches_total"
RSA_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")


@pytest.fixture(scope="module")
def secured():
    settings = {
        "connections_max_reauth_ms": SESSION_MS,
        "connection_failed_authentication_delay_ms": DELAY_MS,
        "sasl_oauthbearer_clock_skew_seconds": 600,
    }
    with SecureCluster({"CLIENT": "SASL_PLAINTEXT", "OPEN": "PLAINTEXT"}, **settings) as cluster:
        cluster.add_users("alice", "bob", "a,b=c")
        # Opened now, so that their login deadline passes while other tests run.
        with cluster.connect() as silent, cluster.connect() as stalled, cluster.connect(user="alice") as idle:
            stalled.call("SaslHandshake", 1, mechanism="PLAIN")
            stalled.socket.sendall(struct.pack(">i", 1000) + b"part")
            cluster.early_connections = silent, stalled, idle
            yield cluster


@pytest.fixture
def unstarted():
    cluster = SecureCluster({"CLIENT": "SASL_PLAINTEXT"})
    yield cluster
    cluster.remove()


def is_served(client):
    return bool(client.call("Metadata", 12, topics=[])["brokers"])


def assert_closed(client):
    with pytest.raises(Closed):
        client.receive_frame()


def refusal(client, mechanism, user, secret):
    """The error message of a login that must fail and close the connection."""
    with client:
        with pytest.raises(LoginFailed) as failed:
            client.login(mechanism, user, secret)
        assert_closed(client)
    assert failed.value.code == SASL_AUTHENTICATION_FAILED
    return failed.value.message


def accepts(cluster, token):
    with cluster.connect() as client:
        try:
            client.login("OAUTHBEARER", "", token)
        except LoginFailed as failed:
            assert (failed.code, failed.message) == (SASL_AUTHENTICATION_FAILED, INVALID_TOKEN)
            assert_closed(client)
            return False
        return is_served(client)


def scram_challenge(client, user):
    """Starts SCRAM-SHA-256 with the nonce `mine`."""
    assert client.call("SaslHandshake", 1, mechanism="SCRAM-SHA-256")["error_code"] == 0
    return client.authenticate(f"n,,n={user},r=mine".encode())["auth_bytes"].decode()


def attributes(challenge):
    return dict(part.split("=", 1) for part in challenge.split(","))


def scram_final(user, challenge, nonce=None):
    """A final message whose proof is right for the nonce that it names."""
    fields = attributes(challenge)
    salted = hashlib.pbkdf2_hmac("sha256", password_of(user).encode(), base64.b64decode(fields["s"]), int(fields["i"]))
    key, final = hmac.digest(salted, b"Client Key", "sha256"), f"c=biws,r={nonce or fields['r']}"
    signature = hmac.digest(hashlib.sha256(key).digest(), f"n={user},r=mine,{challenge},{final}".encode(), "sha256")
    return f"{final},p=".encode() + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))


def start_error(cluster, **settings):
    done = subprocess.run(cluster.command("broker", **settings), capture_output=True, text=True, timeout=60)
    assert done.returncode != 0, done
    return done.stderr.strip().splitlines()[-1]


@contextlib.contextmanager
def key_server(certificate=None):
    """Serves `server.response`, a status and a body, on loopback. A redirect leads to `server.redirected`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            server.paths.append(self.path)
            status, body = (200, server.redirected) if self.path == "/redirected" else server.response
            self.send_response(status)
            self.send_header("Location", "/redirected")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            with contextlib.suppress(OSError):
                self.wfile.write(body)

        def log_message(self, *_):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate.cert, certificate.key)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        server.paths, server.url = [], f"{'https' if certificate else 'http'}://127.0.0.1:{server.server_port}/keys"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def key_set(*keys):
    return json.dumps({"keys": keys}).encode()


# --- Logins


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_each_mechanism_logs_in_and_renews_its_session(secured, mechanism):
    labels = {"listener": "CLIENT", "mechanism": mechanism, "result": "success"}
    renewals = "millrace_sasl_reauthentications_total"
    before = [secured.metric(name, **labels) for name in (LOGINS, renewals)]
    with secured.connect() as client:
        for _ in range(2):
            lifetime_ms = client.login(mechanism, "a,b=c", secured.secret_of("a,b=c", mechanism))["session_lifetime_ms"]
            # A token lasts an hour, which is less than the configured limit.
            assert 0 < lifetime_ms <= 3_600_000 if mechanism == "OAUTHBEARER" else lifetime_ms == SESSION_MS
            assert is_served(client)
    assert [secured.metric(name, **labels) for name in (LOGINS, renewals)] == [count + 1 for count in before]


@pytest.mark.parametrize(
    ("mechanism", "message"), [("PLAIN", "Authentication failed: Invalid username or password"), ("SCRAM-SHA-256", INVALID_SCRAM)]
)
def test_a_wrong_password_and_an_unknown_user_fail_alike_and_are_delayed_and_counted(secured, mechanism, message):
    before = secured.metric(LOGINS, mechanism=mechanism, result="failure")
    for user in ("alice", "nobody"):
        client, start = secured.connect(), time.monotonic()
        assert refusal(client, mechanism, user, password_of("bob")) == message
        assert time.monotonic() - start >= DELAY_MS / 1000
    assert secured.metric(LOGINS, mechanism=mechanism, result="failure") == before + 2


def test_an_unknown_user_gets_a_stable_salt_that_looks_real(secured):
    def challenge(user):
        with secured.connect() as client:
            return attributes(scram_challenge(client, user))

    first, again, other, real = map(challenge, ("nobody", "nobody", "nobody-else", "alice"))
    assert first["s"] == again["s"] != other["s"]
    assert first["r"] != again["r"]
    assert (len(first["s"]), first["i"]) == (len(real["s"]), real["i"])


def test_a_user_cannot_act_as_another(secured):
    for mechanism, message in [
        ("PLAIN", f"bob\0alice\0{password_of('alice')}"),
        ("SCRAM-SHA-512", "n,a=bob,n=alice,r=mine"),
        ("OAUTHBEARER", f"n,a=bob,\x01auth=Bearer {secured.signer.token('alice')}\x01\x01"),
    ]:
        with secured.connect() as client:
            client.call("SaslHandshake", 1, mechanism=mechanism)
            with pytest.raises(LoginFailed, match="Client requested an authorization id"):
                client.authenticate(message.encode())


def test_a_user_who_is_deleted_during_the_exchange_does_not_log_in(secured):
    secured.add_users("leaving")
    with secured.admin() as admin, secured.connect() as client:
        # This is a first login, because the deletion would close a connection that has logged in.
        challenge = scram_challenge(client, "leaving")
        admin.call("AlterUserScramCredentials", 0, deletions=[{"name": "leaving", "mechanism": 1}])

        def credentials():
            return admin.call("DescribeUserScramCredentials", 0, users=[{"name": "leaving"}])["results"][0]["credential_infos"]

        wait_until(lambda: len(credentials()) == 1, "the deletion")
        with pytest.raises(LoginFailed, match="during authentication"):
            client.authenticate(scram_final("leaving", challenge))


def test_an_unsupported_mechanism_is_answered_with_the_supported_ones(secured):
    with secured.connect() as client:
        response = client.call("SaslHandshake", 1, mechanism="GSSAPI")
        assert (response["error_code"], response["mechanisms"]) == (UNSUPPORTED_SASL_MECHANISM, list(MECHANISMS))
        assert_closed(client)


def test_handshake_v0_is_followed_by_raw_messages(secured):
    def exchange(client, message):
        client.send_frame(message)
        return client.receive_frame()

    with secured.connect() as plain, secured.connect() as scram, secured.connect() as wrong:
        for client, mechanism in ((plain, "PLAIN"), (scram, "SCRAM-SHA-256"), (wrong, "PLAIN")):
            assert client.call("SaslHandshake", 0, mechanism=mechanism)["error_code"] == 0
        assert exchange(plain, f"\0alice\0{password_of('alice')}".encode()) == b""
        challenge = exchange(scram, b"n,,n=alice,r=mine").decode()
        assert exchange(scram, scram_final("alice", challenge)).startswith(b"v=")
        assert is_served(plain) and is_served(scram)
        with pytest.raises(Closed):
            exchange(wrong, b"\0alice\0wrong")


def test_sasl_requests_outside_an_exchange_are_an_illegal_state(secured):
    with secured.connect("OPEN") as unsecured, secured.connect(user="alice") as logged_in:
        response = unsecured.call("SaslHandshake", 1, mechanism="PLAIN")
        assert (response["error_code"], response["mechanisms"]) == (ILLEGAL_SASL_STATE, [])
        for client in (unsecured, logged_in):
            assert client.call("SaslAuthenticate", 2, auth_bytes=b"x")["error_code"] == ILLEGAL_SASL_STATE
            assert is_served(client)


# --- Sessions


def test_reauthentication_keeps_the_principal_and_the_mechanism(secured):
    message = refusal(secured.connect(user="alice"), "SCRAM-SHA-256", "bob", password_of("bob"))
    assert message == "Cannot change principals during re-authentication from User.alice: User.bob"
    message = refusal(secured.connect(user="alice"), "PLAIN", "alice", password_of("alice"))
    assert message == "SASL mechanism 'PLAIN' requested by client is not supported for re-authentication of mechanism 'SCRAM-SHA-256'"


def test_an_expired_session_serves_nothing_until_it_is_renewed(secured):
    # The clock skew lets this token in, but its session is over at once.
    login = {"user": "alice", "mechanism": "OAUTHBEARER", "secret": secured.signer.token("alice", seconds=-5)}
    before = secured.metric("millrace_sasl_expired_sessions_total")
    with secured.connect(**login) as late, secured.connect(**login) as halfway, secured.connect(**login) as renewed:
        assert halfway.call("SaslHandshake", 1, mechanism="OAUTHBEARER")["error_code"] == 0
        for client in (late, halfway):
            with pytest.raises(Closed):
                client.produce("any", b"value")
        renewed.login("OAUTHBEARER", "", secured.signer.token("alice"))
        assert is_served(renewed)
    assert secured.metric("millrace_sasl_expired_sessions_total") == before + 1


# --- Kafka's vulnerabilities


def test_cve_2024_56128_a_wrong_scram_nonce_is_refused(secured):
    def logs_in(form):
        with secured.connect() as client:
            challenge = scram_challenge(client, "alice")
            final = scram_final("alice", challenge, form.format(attributes(challenge)["r"]))
            return client.call("SaslAuthenticate", 2, auth_bytes=final)["error_code"] == 0

    # librdkafka before 2.6.1 sends the second form.
    assert [form for form in ("{}", "mine{}", "x{}", "{}x", "minemine{}", "mine") if logs_in(form)] == ["{}", "mine{}"]


def test_cve_2026_33557_unsigned_and_forged_tokens_are_refused(secured, tmp_path):
    signer, untrusted = secured.signer, TokenSigner(tmp_path)

    def unsigned(**header):
        return signer.token("admin", header=header).rsplit(".", 1)[0]

    public_key = openssl("pkey", "-in", signer.key, "-pubout")
    symmetric, genuine = unsigned(alg="HS256"), signer.token("alice")
    assert accepts(secured, genuine)
    for token in [
        unsigned(alg="none") + ".",
        unsigned(alg="none"),
        unsigned() + ".",
        unsigned() + "." + genuine.rsplit(".", 1)[1],
        symmetric + "." + base64url(hmac.digest(public_key, symmetric.encode(), "sha256")),
        untrusted.token("admin"),
        untrusted.token("admin", header={"kid": None, "jwk": untrusted.jwk()}),
    ]:
        assert not accepts(secured, token), token


def test_cve_2026_110985_a_broker_without_keys_does_not_start(unstarted, tmp_path):
    def error(url, **settings):
        short_retries = {"sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms": 100}
        return start_error(unstarted, sasl_oauthbearer_jwks_endpoint_url=url, **short_retries, **settings)

    assert "needs --sasl-oauthbearer-jwks-endpoint-url" in error(None)
    assert "cannot load the OAuth signing keys" in error((tmp_path / "missing").as_uri())
    assert "HS256 is not a supported" in error(unstarted.signer.jwks.as_uri(), sasl_oauthbearer_algorithms="HS256")
    keys = unstarted.signer.jwks.read_bytes()
    with key_server() as server:
        server.redirected = keys
        for server.response, expected in [
            ((200, key_set()), "no public signing key"),
            ((200, key_set({"kty": "oct", "k": "c2VjcmV0"})), "no public signing key"),
            ((200, keys + b" " * (1 << 20)), "larger than"),
            ((500, keys), "HTTP status 500"),
            ((302, b""), "redirects are not followed"),
        ]:
            line = error(server.url + "?access=hidden")
            assert expected in line and "hidden" not in line
        assert "/redirected" not in server.paths
    with key_server(unstarted.certificate) as server:
        server.response = (200, keys)
        other_ca = type(unstarted.ca)(tmp_path, "other-ca")
        assert "certificate" in error(server.url, sasl_oauthbearer_jwks_endpoint_ca_location=other_ca.cert)
        assert not server.paths


def test_cve_2026_110952_issuer_audience_and_expiry_are_required(secured, unstarted):
    for setting in ("issuer", "audience"):
        for value in (None, " "):
            assert f"needs --sasl-oauthbearer-expected-{setting}" in start_error(
                unstarted, **{f"sasl_oauthbearer_expected_{setting}": value}
            )
    assert accepts(secured, secured.signer.token("alice", aud=["other", AUDIENCE]))
    wrong = {
        "iss": [None, "other", [ISSUER], 1],
        "aud": [None, "other", [], ["other"], 1],
        "exp": [None, "never", int(time.time()) - 3600],
        "nbf": [int(time.time()) + 3600],
        "sub": [None, "", 1],
    }
    for claim, values in wrong.items():
        for value in values:
            assert not accepts(secured, secured.signer.token("alice", **{claim: value})), (claim, value)


def test_cve_2025_27817_a_token_cannot_name_a_file_or_url_for_its_keys(secured, tmp_path):
    untrusted = TokenSigner(tmp_path)
    with key_server() as server:
        server.response = (200, untrusted.jwks.read_bytes())
        for url in (server.url, untrusted.jwks.as_uri()):
            assert not accepts(secured, untrusted.token("admin", header={"jku": url, "x5u": url}))
        assert not server.paths


def test_cve_2022_34917_frames_arrays_and_tags_are_bounded_before_login(secured):
    def header(api_key, version):
        return struct.pack(">hhih", api_key, version, 1, -1)

    most = b"\xff\xff\xff\xff\x07"
    for size in (65 * 1024, 100 << 20, 2**31 - 1, -1):
        with secured.connect() as client:
            client.socket.sendall(struct.pack(">i", size))
            assert_closed(client)
    for handshake, frame in [
        (False, header(18, 3) + most),  # Tagged fields in the header of ApiVersions.
        (False, header(18, 3) + b"\0\2a\2a" + most),  # Tagged fields in its body.
        (False, header(18, 3) + b"\0\2a\2a\1\x09" + most),  # The size of one tagged field.
        (False, header(3, 1) + struct.pack(">i", 2**31 - 1)),  # The topics of Metadata.
        (True, header(36, 2) + b"\0" + most),  # The message of SaslAuthenticate.
    ]:
        with secured.connect() as client:
            if handshake:
                client.call("SaslHandshake", 1, mechanism="PLAIN")
            client.send_frame(frame)
            assert_closed(client)
    # The frame limit ends with the login.
    with secured.admin() as admin:
        admin.create_topic("large")
        assert admin.produce("large", bytes(200_000))["error_code"] == 0


def test_cve_2026_111108_only_api_versions_and_sasl_are_reachable_before_login(secured):
    with secured.admin() as admin:
        admin.create_topic("untouched")
        served = [api["api_key"] for api in admin.call("ApiVersions", 0)["api_keys"]]
        data = [{"name": "untouched", "partition_data": [{"index": 0, "records": records.batch(b"value")}]}]
        produce = protocol.encode_request("Produce", 9, 2, {"acks": 1, "timeout_ms": 1000, "topic_data": data}, "test")
        metadata = protocol.encode_request("Metadata", 12, 2, {"topics": None}, "test")
        # These bodies are valid for some APIs and malformed for others. Neither kind may get a response.
        others = [struct.pack(">hhih", key, 0, 2, -1) + bytes(32) for key in served if key not in (17, 18, 36)]
        for frame in (produce, metadata, *others):
            with secured.connect() as client:
                client.send_frame(frame)
                assert_closed(client)
        for frame in (produce, metadata):
            with secured.connect() as during, secured.connect() as after_failure:
                scram_challenge(during, "alice")
                during.send_frame(frame)
                assert_closed(during)
                after_failure.call("SaslHandshake", 1, mechanism="PLAIN")
                correlation = after_failure.send("SaslAuthenticate", 2, auth_bytes=b"\0alice\0wrong")
                with contextlib.suppress(Closed):
                    after_failure.send_frame(frame)
                    assert after_failure.receive("SaslAuthenticate", 2, correlation)["error_code"] == SASL_AUTHENTICATION_FAILED
                assert_closed(after_failure)
        assert admin.produce("untouched", b"first")["base_offset"] == 0
    with secured.connect() as client, pytest.raises(Closed):
        for _ in range(10):
            client.call("ApiVersions", 0)


# --- Keys and logs


def test_keys_are_fetched_over_https_rotated_and_kept_after_a_failure(tmp_path):
    cluster = SecureCluster({"CLIENT": "SASL_PLAINTEXT"})
    old, new = cluster.signer, TokenSigner(tmp_path, "key-2", "ES256")
    with key_server(cluster.certificate) as server:
        server.response = (200, key_set({name: value for name, value in old.jwk().items() if name != "alg"}))
        cluster.settings[1] |= {
            "sasl_oauthbearer_jwks_endpoint_url": server.url,
            "sasl_oauthbearer_jwks_endpoint_ca_location": cluster.ca.cert,
            "sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms": 100,
            "sasl_oauthbearer_algorithms": ",".join((*RSA_ALGORITHMS, "ES256")),
            "sasl_oauthbearer_sub_claim_name": "client",
            "connection_failed_authentication_delay_ms": 0,
        }
        with cluster:
            for algorithm in RSA_ALGORITHMS:
                signed = old.token(None, client="alice", header={"alg": algorithm}).rsplit(".", 1)[0]
                padding = ("-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest") if algorithm[0] == "P" else ()
                signature = openssl("dgst", f"-sha{algorithm[2:]}", *padding, "-sign", old.key, stdin=signed.encode())
                assert accepts(cluster, f"{signed}.{base64url(signature)}"), algorithm
            assert not accepts(cluster, old.token("alice"))
            assert len(server.paths) == 1

            old_token, new_token = old.token(None, client="alice"), new.token(None, client="alice")
            server.response = (503, b"")
            assert not accepts(cluster, new_token)
            wait_until(lambda: cluster.metric(JWKS_FETCHES, result="failure"), "a failed fetch")
            assert accepts(cluster, old_token)
            server.response = (200, key_set(new.jwk()))
            wait_until(lambda: accepts(cluster, new_token), "the new key")
            assert not accepts(cluster, old_token)


def test_failures_are_rate_limited_and_no_secret_reaches_logs_or_metrics(monkeypatch):
    monkeypatch.setenv("MILLRACE_LOG", "debug")
    settings = {"sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms": "1h", "connection_failed_authentication_delay_ms": 0}
    with SecureCluster({"CLIENT": "SASL_PLAINTEXT"}, **settings) as cluster:
        cluster.add_users("alice")
        good, bad = cluster.signer.token("alice"), cluster.signer.token("alice", aud="other")
        assert accepts(cluster, good) and not accepts(cluster, bad)
        refusal(cluster.connect(), "PLAIN", "mallory\nforged line", "guessed-password")
        refusal(cluster.connect(), "PLAIN", "alice", "guessed-password\0")
        with cluster.connect(user="alice", mechanism="PLAIN"), cluster.connect() as client:
            challenge = scram_challenge(client, "alice")
            final = scram_final("alice", challenge)
            client.authenticate(final)
        for _ in range(50):
            refusal(cluster.connect(), "PLAIN", "", "guessed-password")

        # Many tokens with unknown key ids cause one fetch, after the one at the start.
        tokens = [cluster.signer.token("alice", header={"kid": f"unknown-{number}"}) for number in range(5)]
        assert not accepts(cluster, tokens[0])
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(cluster.connect()) for _ in tokens]
            for client, token in zip(clients, tokens, strict=True):
                client.call("SaslHandshake", 1, mechanism="OAUTHBEARER")
                client.send("SaslAuthenticate", 2, auth_bytes=f"n,,\x01auth=Bearer {token}\x01\x01".encode())
            assert all(INVALID_TOKEN.encode() in client.receive_frame() for client in clients)
        assert cluster.metric(JWKS_FETCHES) == 2

        log = wait_until(lambda: "mallory\\nforged line" in cluster.log() and cluster.log(), "the escaped name in the log")
        assert log.count("authentication failed") < 50 < cluster.metric(LOGINS, result="failure")
        metrics = cluster.http("broker", 1, "/metrics")
        assert "mallory" not in metrics and "alice" not in metrics
        secrets = [password_of("alice"), password_of("admin"), "guessed-password", attributes(challenge)["s"]]
        secrets += [final.decode().split(",p=")[1], *good.split(".")[1:], *bad.split(".")[1:]]
        assert [secret for secret in secrets if secret in log + cluster.log("controller") + metrics] == []


def test_a_peer_that_does_not_log_in_is_disconnected(secured):
    silent, stalled, idle = secured.early_connections
    assert_closed(silent)
    assert_closed(stalled)
    assert is_served(idle)


@pytest.mark.parametrize(("setting", "claim", "other_claim"), [("audience", "aud", "iss"), ("issuer", "iss", "aud")])
def test_a_claim_is_unverified_only_after_the_opt_in(setting, claim, other_claim):
    cluster = SecureCluster({"CLIENT": "SASL_PLAINTEXT"}, **{f"sasl_oauthbearer_expected_{setting}": None})
    cluster.settings[1]["listener_config"] = f"client.oauthbearer.sasl.oauthbearer.allow.unverified.{setting}=true"
    with cluster:
        assert f"allow-unverified-{setting}" in start_error(cluster, listener_config=None)
        for value in (None, "other"):
            assert accepts(cluster, cluster.signer.token("alice", **{claim: value}))
            assert not accepts(cluster, cluster.signer.token("alice", **{other_claim: value}))


def test_a_starting_broker_retries_the_key_server_and_reads_padded_numbers(tmp_path):
    def padded(key):
        numbers = {name: base64.urlsafe_b64decode(key[name] + "==") for name in "nexy" if name in key}
        return key | {name: base64.b64encode(b"\0" + number).decode() for name, number in numbers.items()}

    signers = TokenSigner(tmp_path, "rsa"), TokenSigner(tmp_path, "ec", "ES256")
    keys = key_set(*(padded(signer.jwk()) for signer in signers))
    with key_server() as server, SecureCluster({"CLIENT": "SASL_PLAINTEXT"}) as cluster:
        server.response = (503, b"")
        cluster.kill("broker", how=signal.SIGTERM)
        cluster.settings[1]["sasl_oauthbearer_jwks_endpoint_url"] = server.url
        cluster.start("broker", wait=False)
        wait_until(lambda: len(server.paths) > 1 or not cluster.is_running(), "a retry")
        server.response = (200, keys)
        cluster.wait_ready()
        cluster.wait_for_log("HTTP status 503")
        assert all(accepts(cluster, signer.token("alice")) for signer in signers)
