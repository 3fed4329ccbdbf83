"""Runs schema registries, and calls their REST API."""

import base64
import contextlib
import http.client
import json
import re
import ssl
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import millrace_command
from launcher import Server, wait_until

SECONDS_MAX = 60


class Refused(Exception):
    def __init__(self, status: int, body: dict[str, Any]) -> None:
        super().__init__(status, body)
        self.status = status
        self.code = body["error_code"]
        self.message = body["message"]


class Api:
    def __init__(self, url: str, login: str | None = None, ca: Path | None = None, source: str | None = None) -> None:
        self.url = url
        self.source = (source, 0) if source else None
        self.headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        self.tls = ca and ssl.create_default_context(cafile=ca)
        if login:
            self.headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()

    def exchange(self, method: str, path: str, body: Any = None) -> tuple[int, bytes]:
        address = urllib.parse.urlsplit(self.url).netloc
        connection: http.client.HTTPConnection
        if self.tls:
            connection = http.client.HTTPSConnection(address, timeout=SECONDS_MAX, source_address=self.source, context=self.tls)
        else:
            connection = http.client.HTTPConnection(address, timeout=SECONDS_MAX, source_address=self.source)
        with contextlib.closing(connection):
            sent = body if body is None or isinstance(body, bytes) else json.dumps(body)
            connection.request(method, path, sent, self.headers)
            response = connection.getresponse()
            return response.status, response.read()

    def call(self, method: str, path: str, body: Any = None) -> Any:
        status, content = self.exchange(method, path, body)
        if status != 200:
            raise Refused(status, json.loads(content))
        return json.loads(content)

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def get_without_guids(self, path: str) -> Any:
        """As Karapace and version 0.5.0 respond."""
        text = json.dumps(self.get(path))
        return json.loads(text, object_hook=lambda members: {name: it for name, it in members.items() if name != "guid"})

    def refusal(self, method: str, path: str, body: Any = None) -> Refused:
        try:
            response = self.call(method, path, body)
        except Refused as refused:
            return refused
        raise AssertionError(f"{method} {path} has succeeded with {response}")

    def register(self, subject: str, schema: Any, kind: str = "AVRO", **members: Any) -> int:
        return self.call("POST", f"/subjects/{subject}/versions", definition(schema, kind, **members))["id"]

    def is_ready(self) -> bool:
        with contextlib.suppress(OSError):
            return self.exchange("GET", "/readyz")[0] == 200
        return False


def definition(schema: Any, kind: str = "AVRO", **members: Any) -> dict[str, Any]:
    return {"schema": schema if isinstance(schema, str) else json.dumps(schema), "schemaType": kind, **members}


def record(name: str = "Order", *fields: dict[str, Any]) -> dict[str, Any]:
    """An Avro schema."""
    return {"type": "record", "name": name, "fields": [{"name": "id", "type": "long"}, *fields]}


class Instance(Api):
    """A `millrace registry serve` on a free port. It keeps the port when it is started again."""

    def __init__(self, bootstrap: str, log: Path, *flags: object) -> None:
        self.command = [millrace_command.program(), "registry", "serve", "--bootstrap", bootstrap, *flags]
        self.process = Server([*self.command, "--listen", "127.0.0.1:0"], log)
        started = wait_until(
            lambda: re.search(r"registry started.*(127\.0\.0\.1:\d+)", log.read_text()), "the registry's port", every=0.005
        )
        self.address = started[1]
        super().__init__(f"http://{self.address}")

    def restart(self) -> None:
        self.process.end()
        self.process = Server([*self.command, "--listen", self.address], self.process.log)


@contextlib.contextmanager
def serving(bootstrap: str, log: Path, *flags: object) -> Iterator[Instance]:
    instance = Instance(bootstrap, log, *flags)
    try:
        wait_until(instance.is_ready, "the registry to be ready", every=0.005)
        yield instance
        assert instance.process.poll() is None, log.read_text()[-2000:]
    finally:
        instance.process.end()
