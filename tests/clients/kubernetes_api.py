"""A real Kubernetes control plane on loopback, without nodes."""

import contextlib
import functools
import http.client
import json
import secrets
import ssl
from pathlib import Path
from typing import Any

from cluster import ROOT, free_port
from launcher import Server, as_flags, wait_until
from secure_keys import Authority, write_private
from skips import require

PROGRAMS = ROOT / ".tools/kubernetes/bin"
SECONDS_MAX = 240
CONTROLLERS = "statefulset,disruption,serviceaccount"


class Kubernetes:
    """The servers end with the stack."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        require(PROGRAMS / "kube-apiserver", PROGRAMS / "kube-controller-manager", PROGRAMS / "etcd")
        self.stack = stack
        self.directory = directory
        self.port = free_port(controllers=0, brokers=1)
        self.token = secrets.token_hex()
        self.authority = Authority(directory / "keys")
        self.tls = ssl.create_default_context(cafile=self.authority.cert)
        self.config = self.write_config()
        # etcd wants a port even in the name of a Unix socket.
        etcd = "unix://etcd:1"
        self.start("etcd", listen_client_urls=etcd, advertise_client_urls=etcd, listen_peer_urls="unix://etcd:2", unsafe_no_fsync=True)
        certificate = self.authority.issue("kubernetes")
        start_api_server = functools.partial(
            self.start,
            "kube-apiserver",
            etcd_servers=etcd,
            bind_address="127.0.0.1",
            advertise_address="127.0.0.1",
            secure_port=self.port,
            endpoint_reconciler_type="none",
            tls_cert_file=certificate.cert,
            tls_private_key_file=certificate.key,
            service_account_key_file=certificate.cert,
            service_account_signing_key_file=certificate.key,
            service_account_issuer="test",
            token_auth_file=write_private(directory / "tokens", f"{self.token},admin,1,system:masters\n".encode()),
            authorization_mode="RBAC",
        )
        # The API server exits if its start takes too long, as it may on a busy machine.
        is_started = any(self.becomes_ready(start_api_server()) for _ in range(3))
        assert is_started, (directory / "kube-apiserver.log").read_text()[-2000:]
        self.start(
            "kube-controller-manager", kubeconfig=self.config, controllers=CONTROLLERS, leader_elect=False, secure_port=0, kube_api_qps=200
        )

    def write_config(self) -> Path:
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.authority.cert)}
        config = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "clusters": [{"name": "test", "cluster": cluster}],
        }
        return write_private(self.directory / "config", json.dumps(config).encode())

    def start(self, program: str, **flags: object) -> Server:
        server = Server([PROGRAMS / program, *as_flags(flags)], self.directory / f"{program}.log", cwd=self.directory, env={})
        return self.stack.enter_context(server)

    def becomes_ready(self, server: Server) -> bool:
        wait_until(lambda: server.poll() is not None or self.is_ready(), "the API server", SECONDS_MAX, every=0.2)
        return server.poll() is None

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError, http.client.HTTPException):
            return self.request("GET", "/readyz") == b"ok"
        return False

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Returns None if the object does not exist, or has changed since the version in `body`."""
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", self.port, context=self.tls, timeout=SECONDS_MAX)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
        if response.status in (http.client.NOT_FOUND, http.client.CONFLICT):
            return None
        if response.status >= http.client.BAD_REQUEST:
            raise http.client.HTTPException(f"{method} {path}: {content!r}")
        return json.loads(content) if response.headers["Content-Type"] == "application/json" else content
