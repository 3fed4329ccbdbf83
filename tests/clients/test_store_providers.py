"""The requests of `millrace-broker check` to each kind of object store, which a mock on loopback receives.

`cloud_emulators.py` runs a broker against Azurite."""

import json
import os
import subprocess

import pytest

from launcher import as_flags
from release_cluster import current_programs
from s3_proxy import Handler, Reply, S3Proxy, error

SECRET = "c2VjcmV0LXZhbHVl"
S3_KEYS = f"aws_access_key_id=id\naws_secret_access_key={SECRET}"
AZURE_KEY, AZURE_TOKEN = f"azure_storage_key={SECRET}", f"azure_storage_sas_token=sv=1&sig={SECRET}"
# With `disable_oauth` the client needs no real key.
GOOGLE_KEY = json.dumps({"private_key": SECRET, "private_key_id": "", "client_email": "", "disable_oauth": True})
DENIED = error(403, "Denied")


@pytest.fixture
def server():
    # Every request gets a reply from the rule, so none is forwarded.
    with S3Proxy("http://127.0.0.1:1") as started:
        started.rule = lambda *_: DENIED
        yield started


@pytest.fixture
def check(server, tmp_path):
    def run(store, keys, variables=(), **flags):
        """The line about the store, or the error."""
        (tmp_path / "keys").write_text(keys)
        flags = {"tiered_store": store, "tiered_endpoint": server.endpoint, "tiered_keys_file": tmp_path / "keys", **flags}
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")} | dict(variables)
        command = [current_programs() / "millrace-broker", "check", *as_flags(flags)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment)
        assert done.returncode >= 0 and SECRET not in done.stdout + done.stderr
        return next((line for line in done.stdout.splitlines() if "object store" in line), done.stderr)

    return run


@pytest.mark.parametrize(
    ("store", "keys", "path", "condition"),
    [
        ("az://account/records/a", AZURE_KEY, "/records/a/", ("If-None-Match", "*")),
        ("az://account/records/a", AZURE_TOKEN, "/records/a/", ("If-None-Match", "*")),
        ("gs://records/a", GOOGLE_KEY, "/records/a%2F", ("x-goog-if-generation-match", "0")),
    ],
    ids=["azure-key", "azure-token", "google"],
)
def test_each_cloud_gets_its_own_conditional_write(check, server, store, keys, path, condition):
    assert f"{store}: denied" in check(store, keys)
    (request,) = server.requests("put", DENIED)
    assert request.target.startswith(path) and request.headers[condition[0]] == condition[1]


def test_the_bucket_can_be_in_the_host_name(check, server):
    """The mock is the HTTP proxy, so the name is never looked up."""
    flags = {"tiered_endpoint": "http://s3.test:9000", "tiered_virtual_hosted": True}
    assert "denied" in check("s3://records/a", S3_KEYS, {"HTTP_PROXY": server.endpoint}, **flags)
    (request,) = server.requests("put", DENIED)
    assert request.target.startswith("http://records.s3.test:9000/a/")


def test_a_response_with_a_part_that_the_batch_lacks_is_an_error(check, server, monkeypatch):
    part = "--end\r\nContent-ID: 7\r\n\r\nHTTP/1.1 404 Not Found\r\n\r\n--end--\r\n"
    headers = [("Content-Type", "multipart/mixed; boundary=end"), ("ETag", "1")]
    respond = Handler.respond
    monkeypatch.setattr(Handler, "respond", lambda self, status, _, body: respond(self, status, headers, body))
    server.rule = lambda request, _: {"PUT": Reply(201, ""), "POST": Reply(202, part)}.get(request.method, DENIED)
    assert "has the wrong parts" in check("az://account/records", AZURE_TOKEN)


def test_wrong_settings_are_named(check, server):
    for store, keys, flags, expected in [
        ("az://account", AZURE_KEY, {}, "az://ACCOUNT/CONTAINER"),
        ("az://account/records", S3_KEYS, {}, "either azure_storage_key or"),
        ("az://account/records", f"{AZURE_KEY}!", {}, "is not Base64"),
        ("gs://records", f'"{SECRET}"', {}, "is not the JSON key"),
        ("gs://records", GOOGLE_KEY, {"tiered_kms_key": "key"}, "--tiered-kms-key applies only to an s3:// store"),
        ("s3://records", S3_KEYS, {"tiered_virtual_hosted": True}, "not an IP address"),
    ]:
        assert expected in check(store, keys, **flags)
    assert not server.requests("put", DENIED)
