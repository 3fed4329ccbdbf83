"""Runs the archive of d2308648 that has every kind of state up to feature level 10.

Its processes were killed, and it has no shared memory. Most state exists twice: names that start
with `early` are in snapshots and checkpoints, and those with `late` only in Raft logs and journals.
"""

import contextlib
import json
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cluster import free_port
from launcher import wait_until
from release_cluster import SECONDS_MAX, ReleaseCluster, unpack
from secure_client import Client

# The throwaway secret with which the archive was written.
SECRET = "only-for-this-case-" * 3
# The archived clusters have ACLs.
AUTHORIZER = {"authorizer_class_name": "standard", "super_users": "User:ANONYMOUS"}


class ArchivedCluster(ReleaseCluster):
    """One controller, three brokers and an object store. `expected` has what was acknowledged."""

    archive = "d2308648-level-10"

    def __init__(self, programs: Path, data: Path) -> None:
        # The ports leave room for a fourth broker, or for a second listener on each.
        super().__init__(programs, data, free_port(1, 6), controllers=1, brokers=3)
        self.expected = unpack(self.archive, data)
        self.secret_file = data / "secret"
        self.secret_file.touch(0o600)
        self.secret_file.write_text(SECRET)

    def flags(self, kind: str, number: int) -> dict[str, Any]:
        flags = super().flags(kind, number)
        if kind == "controller":
            return flags | {"data": self.data / "controller", "session_ms": 6000}
        return flags | AUTHORIZER | {"rack": f"rack-{number}", "tiered_store": self.data / "objects"}

    def millrace(self, *arguments: object, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Runs `millrace` against this cluster, without the user's profiles. It may fail."""
        environment = os.environ | {
            "MILLRACE_BOOTSTRAP": self.bootstrap,
            "MILLRACE_CONTROLLERS": self.listen_address("controller"),
            "MILLRACE_SECRET_FILE": str(self.secret_file),
            "XDG_CONFIG_HOME": str(self.data / "config"),
        }
        command = [str(self.binary("millrace")), *map(str, arguments)]
        return subprocess.run(command, input=stdin, capture_output=True, env=environment, timeout=2 * SECONDS_MAX)

    def show(self, *arguments: object) -> Any:
        """A command's JSON. The archive has failures, so status commands exit with 1."""
        done = self.millrace(*arguments, "--json")
        assert done.stdout, done
        return json.loads(done.stdout)

    def wait_in_sync(self) -> None:
        """The balancer's moves are throttled to 200 bytes a second, so they stay in progress."""

        def is_in_sync(port: int) -> bool:
            with Client(port) as client:
                topics = client.call("Metadata", 12, topics=None)["topics"]
            return all(
                it["leader_id"] > 0 and (topic["name"].endswith("-moving") or set(it["isr_nodes"]) == set(it["replica_nodes"]))
                for topic in topics
                for it in topic["partitions"]
            )

        wait_until(lambda: all(map(is_in_sync, range(self.port, self.port + self.brokers))), "all replicas to be in sync", every=0.2)


class MirrorSource(ReleaseCluster):
    """The source of the archive's mirrors. They store its loopback address, which cannot change."""

    def __init__(self, target: ArchivedCluster) -> None:
        host, port = target.expected["source_address"].split(":")
        super().__init__(target.programs, target.data / "source", int(port), controllers=1, brokers=1)
        self.stored_host = host
        self.secret_file = target.secret_file

    def host(self, kind: str, number: int) -> str:
        return self.stored_host

    def flags(self, kind: str, number: int) -> dict[str, Any]:
        own = {"data": self.data / "controller", "session_ms": 6000} if kind == "controller" else AUTHORIZER
        return super().flags(kind, number) | own

    def is_address_free(self) -> bool:
        with contextlib.suppress(OSError), socket.create_server((self.stored_host, self.port)):
            return True
        return False

    def start_when_free(self) -> None:
        """Does not wait until the processes are ready."""
        wait_until(self.is_address_free, f"another run to release {self.bootstrap}", seconds=3 * SECONDS_MAX)
        self.start("controller", 1)
        self.start("broker", 1)


@contextlib.contextmanager
def running_archive(programs: Path, data: Path) -> Iterator[ArchivedCluster]:
    with ArchivedCluster(programs, data) as cluster, MirrorSource(cluster) as source:
        source.start_when_free()
        cluster.start_all()
        source.wait_ready()
        cluster.wait_in_sync()
        yield cluster
