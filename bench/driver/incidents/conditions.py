"""Applies a profile to the network and the processes of one cluster. The cluster applies it to its disks."""

import contextlib
import os
import signal
import time
from pathlib import Path

import container
from chaos_nodes import BROKERS, CONTROLLERS
from hosts import Network, do
from launcher import Server

from driver.incidents.profiles import Profile
from driver.options import ROOT

SITES = list(zip(BROKERS, CONTROLLERS, strict=True))
# Connections that were last used at the start of the idle time must have expired at its end.
IDLE_MARGIN_SECONDS = 5


class LogReader:
    """Copies a named pipe to a log file, as journald or a container's log driver does."""

    def __init__(self, stack: contextlib.ExitStack, pipe: Path, log: Path) -> None:
        os.mkfifo(pipe)
        # This also keeps the pipe open while its server restarts.
        self.descriptor = os.open(pipe, os.O_RDWR | os.O_NONBLOCK)
        stack.callback(os.close, self.descriptor)
        self.process = stack.enter_context(Server(["grep", "--line-buffered", "--text", ".", pipe], log))
        self.prefix = ["sh", "-c", 'exec "$@" >"$0" 2>&1', str(pipe)]

    def stall(self) -> None:
        """Fills the pipe with empty lines, so that the server's next write blocks."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WNOWAIT)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(self.descriptor, b"\n")

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)


class Conditions:
    """Closing `stack` removes what this made. The servers must have exited by then."""

    def __init__(self, stack: contextlib.ExitStack, profile: Profile, network: Network, folder: Path) -> None:
        self.profile = profile
        # By node, the words that its command begins with.
        self.prefixes = {node: network.on(node) for node in network.hosts}
        self.readers: list[LogReader] = []
        self.dns_state = folder / "dns-state"
        if profile.round_trip_ms:
            network.spread(SITES, profile.round_trip_ms, profile.loss_percent)
        if profile.idle_seconds:
            network.drop_idle_connections(profile.idle_seconds)
        if profile.dns:
            self.replace_resolver(folder / "slow_dns.so")
        if profile.memory_mib:
            self.limit_memory(stack, profile.memory_mib, network.name)
        if profile.stalls_logs:
            self.pipe_logs(stack, folder)

    def replace_resolver(self, library: Path) -> None:
        do("cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/clients/slow_dns.c")
        for prefix in self.prefixes.values():
            prefix += ["env", f"LD_PRELOAD={library}", f"SLOW_DNS_STATE={self.dns_state}"]
        if self.profile.dns == "slow":
            self.dns_state.symlink_to("slow")

    def limit_memory(self, stack: contextlib.ExitStack, mebibytes: int, name: str) -> None:
        controller, file = ("memory", "memory.limit_in_bytes") if container.IS_V1 else ("", "memory.max")
        for node, prefix in self.prefixes.items():
            group = stack.enter_context(container.cgroup(controller, f"{name}-{node}", {file: mebibytes << 20}))
            prefix += ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]

    def pipe_logs(self, stack: contextlib.ExitStack, folder: Path) -> None:
        (folder / "logs").mkdir(exist_ok=True)
        for node, prefix in self.prefixes.items():
            self.readers.append(LogReader(stack, folder / f"{node}.pipe", folder / "logs" / f"{node}.log"))
            prefix += self.readers[-1].prefix

    def degrade(self) -> None:
        """Begins the conditions that hit a running cluster."""
        if self.profile.dns == "dead" and not self.dns_state.is_symlink():
            self.dns_state.symlink_to("dead")
        for reader in self.readers:
            reader.stall()

    def revive_dns(self) -> None:
        """A server that starts cannot find its peers without DNS."""
        if self.profile.dns == "dead":
            self.dns_state.unlink(missing_ok=True)

    def resume_logs(self) -> None:
        for reader in self.readers:
            reader.resume()

    def wait_for_firewall(self) -> None:
        if self.profile.idle_seconds:
            time.sleep(self.profile.idle_seconds + IDLE_MARGIN_SECONDS)
