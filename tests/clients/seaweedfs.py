"""SeaweedFS as an S3 server with one bucket and static keys. Start it only inside a network namespace of the test's own."""

import json
import os
import re
import subprocess
from pathlib import Path
from typing import Self

from cluster import ROOT
from launcher import Server, wait_until

PROGRAM = ROOT / ".tools/seaweedfs/bin/weed"
ENDPOINT, BUCKET = "http://127.0.0.1:18443", "records"
KEY_ID, SECRET = "millrace-test-key", "millrace-test-secret"
# SeaweedFS connects its parts through /tmp/seaweedfs-*-PORT.sock, whatever TMPDIR is. Servers with the same ports would take over each
# other's sockets across network namespaces, so each gets its working directory as /tmp. The mount may hide the program's path.
WITH_PRIVATE_TMP = ["unshare", "--mount", "sh", "-c", 'exec 3<"$0" && mount --bind . /tmp && cd /tmp && exec /proc/self/fd/3 "$@"']


def missing() -> str | None:
    return None if PROGRAM.exists() else "SeaweedFS is not installed; scripts/test installs it"


class SeaweedFS:
    """Leaving the `with` block kills the server."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.keys_file = directory, directory / "keys"
        directory.mkdir()
        self.keys_file.write_text(f"aws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}\n")
        identity = {"name": "test", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}
        # It keeps its keys in memory, and creates each at its first use.
        kms = {"default_provider": "local", "providers": {"local": {"type": "local", "enableOnDemandCreate": True}}}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity], "kms": kms}))

    def __enter__(self) -> Self:
        ports = ["-master.port=18440", "-volume.port=18441", "-filer.port=18442", "-s3.port=18443", "-s3.port.iceberg=0"]
        sizes = ["-master.volumeSizeLimitMB=64", "-volume.max=100"]
        command = [PROGRAM, "server", "-dir=.", "-ip=127.0.0.1", "-master.telemetry=false", "-s3", "-s3.config=s3.json", *ports, *sizes]
        environment = os.environ | {"TMPDIR": "/tmp"}
        self.server = Server(WITH_PRIVATE_TMP + command, self.directory / "weed.log", cwd=self.directory, env=environment)
        try:
            wait_until(lambda: self.request("PUT", "") is not None, "the bucket", 120, 0.5)
            wait_until(lambda: self.request("PUT", "/ready", "--data", "ready") is not None, "a writable volume", 120, 0.5)
        except BaseException:
            self.server.end()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.server.end()

    def flags(self) -> dict[str, object]:
        """For a broker."""
        return {"tiered_store": f"s3://{BUCKET}/some/prefix", "tiered_endpoint": ENDPOINT, "tiered_keys_file": self.keys_file}

    def objects(self) -> list[str]:
        """The first thousand objects of partitions below the brokers' prefix."""
        listing = self.request("GET", "?list-type=2")
        assert listing is not None, "the bucket cannot be listed"
        return re.findall(r"<Key>some/prefix/([^<]*\.(?:data|manifest|producers))</Key>", listing)

    def request(self, method: str, path: str, *options: str) -> str | None:
        """The body of the response, or None after a failure."""
        signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY_ID}:{SECRET}", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        command = ["curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "30", "-X", method, *signing, *options]
        done = subprocess.run([*command, f"{ENDPOINT}/{BUCKET}{path}"], capture_output=True, text=True, check=False)
        return done.stdout if done.returncode == 0 else None
