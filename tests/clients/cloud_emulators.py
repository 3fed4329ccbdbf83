"""Tiered storage on Azurite, Microsoft's emulator of Azure Blob Storage, in a network namespace without a route out.

It is slow to install, so the suite does not collect this file. Run it as root:

    npm install --prefix .tools/azurite azurite@3.37.0
    PATH=$PWD/.tools/azurite/node_modules/.bin:$PATH tests/.venv/bin/python -m pytest tests/clients/cloud_emulators.py
"""

import base64
import contextlib
import hmac
import os
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

import hosts
from launcher import Launcher, Server, wait_until
from millrace_command import output
from test_tiered_s3 import check
from test_tiered_s3_faults import TOPIC, ProxiedCluster

ACCOUNT, CONTAINER = "account", "records"
KEY = base64.b64encode(b"the key of the emulator's account").decode()
ENDPOINT = f"http://127.0.0.1:18444/{ACCOUNT}"
EXPIRY, VERSION = "2100-01-01T00:00:00Z", "2019-12-12"


def token(fields: dict[str, str], signed: list[str]) -> str:
    """A shared access signature."""
    signature = hmac.digest(base64.b64decode(KEY), "\n".join(signed).encode(), "sha256")
    return urlencode(fields | {"se": EXPIRY, "sv": VERSION, "sig": base64.b64encode(signature).decode()})


ACCOUNT_TOKEN = token({"sp": "rwdlc", "ss": "b", "srt": "sco"}, [ACCOUNT, "rwdlc", "b", "sco", "", EXPIRY, "", "", VERSION, ""])
# Azurite fails on a batch of deletions with an account's token.
CONTAINER_TOKEN = token(
    {"sp": "rcwdl", "sr": "c"}, ["rcwdl", "", EXPIRY, f"/blob/{ACCOUNT}/{CONTAINER}", "", "", "", VERSION, "c", *[""] * 6]
)


def request(method: str, query: str = "") -> str | None:
    """The response to a request for the container, or None after a failure."""
    sent = urllib.request.Request(f"{ENDPOINT}/{CONTAINER}?restype=container&{ACCOUNT_TOKEN}{query}", method=method)
    with contextlib.suppress(OSError), urllib.request.build_opener(urllib.request.ProxyHandler({})).open(sent, timeout=30) as response:
        return str(response.read().decode())
    return None


def data_objects(prefix: str) -> list[str]:
    listing = request("GET", f"&comp=list&prefix={prefix}")
    assert listing is not None, "the container cannot be listed"
    return re.findall(r"<Name>([^<]*\.data)</Name>", listing)


class AzureCluster(ProxiedCluster):
    def __init__(self, data: Path, store: dict[str, Any]) -> None:
        Launcher.__init__(self, data, 9092, controllers=1, brokers=1)
        self.settings = store | {"tiered_delete_delay": "1s", "tiered_snapshot_interval": "1s", "tiered_restore_window": "0s"}

    def flags(self, kind: str, number: int) -> dict[str, Any]:
        return Launcher.flags(self, kind, number) | (self.settings if kind == "broker" else {})


@pytest.fixture(scope="module", autouse=True)
def azurite(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    command = ["azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", 18444, "--inMemoryPersistence", "--disableTelemetry"]
    environment = os.environ | {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    log = tmp_path_factory.mktemp("azurite") / "azurite.log"
    with hosts.Network([]) as network, network.entered(), Server(command, log, env=environment):
        wait_until(lambda: request("PUT") is not None, "the container", 120, 0.5)
        yield


@pytest.mark.parametrize("keys", [f"azure_storage_key={KEY}", f"azure_storage_sas_token={CONTAINER_TOKEN}"], ids=["key", "token"])
def test_records_are_uploaded_read_and_deleted(tmp_path: Path, keys: str) -> None:
    (tmp_path / "keys").write_text(keys)
    location = f"az://{ACCOUNT}/{CONTAINER}/{tmp_path.name}"
    store = {"tiered_store": location, "tiered_endpoint": ENDPOINT, "tiered_keys_file": tmp_path / "keys"}
    assert check(store).startswith("ok")
    assert check(store | {"tiered_store": f"az://{ACCOUNT}/missing"}).startswith("!!")
    cluster = AzureCluster(tmp_path / "cluster", store)
    cluster.data.mkdir()
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        stack.callback(lambda: print(*cluster.log_tails(), sep="\n"))
        stack.callback(cluster.kill_all)
        cluster.start()
        cluster.wait_for_uploads()
        cluster.assert_all_records_are_read()
        assert data_objects(tmp_path.name)
        output("topic", "delete", TOPIC, "-b", cluster.bootstrap)
        wait_until(lambda: not data_objects(tmp_path.name), "the objects of the deleted topic to go", every=0.5)
        assert cluster.metric("millrace_tiered_errors_total") == 0
