"""The table of profiles: conditions of real hosts under which a cluster runs with its default timers."""

from typing import NamedTuple

# Writes should resume within this time, plus as many round trips and flushes.
RESUME_SECONDS = 2
RESUME_STEPS = 10


class Profile(NamedTuple):
    # Between sites. Broker N and controller N are at site N, and clients are close to all sites.
    round_trip_ms: int = 0
    loss_percent: float = 0
    flush_ms: int = 0
    shards: int = 1
    ipv6: bool = False
    # A firewall between the servers drops each TCP connection that has been idle for this long.
    idle_seconds: int = 0
    # With "slow" or "dead", servers know each other by name. slow_dns.c has the timing.
    dns: str | None = None
    # The limit of each server's cgroup.
    memory_mib: int | None = None
    stalls_logs: bool = False

    @property
    def resume_seconds_max(self) -> float:
        return RESUME_SECONDS + RESUME_STEPS * (self.round_trip_ms + self.flush_ms) / 1000


PLAIN = Profile()
PROFILES = {
    "plain": PLAIN,
    **{f"link-{ms}ms": Profile(round_trip_ms=ms, loss_percent=0.5) for ms in (2, 20, 70, 150, 400)},
    "flush-200ms": Profile(flush_ms=200),
    "shards-32": Profile(shards=32),
    "ipv6-only": Profile(ipv6=True),
    # The default of Azure's NAT gateways and load balancers.
    "idle-firewall": Profile(idle_seconds=240),
    # With many shards, a failover needs replication streams that did not exist before.
    "slow-dns": Profile(dns="slow", shards=16),
    "dead-dns": Profile(dns="dead", shards=16),
    "memory-256mib": Profile(memory_mib=256),
    "stalled-log": Profile(stalls_logs=True),
    "combined": Profile(round_trip_ms=70, loss_percent=0.5, dns="dead", shards=4, stalls_logs=True),
}
