"""Hosts of a test's own on this machine: network namespaces whose links meet in one bridge, which drops, loses and delays what passes
between them.

The bridge has a namespace too, so the addresses exist inside this network alone, and several networks do not see each other. Whoever
looks after the hosts enters that namespace: what is done to the links between hosts does not reach it."""

import contextlib
import ctypes
import os
import shutil
import subprocess
import sys
from pathlib import Path

ADDRESSES = "10.77.0."
IPV6_ADDRESSES = "fd77::"
BRIDGE = "bridge"
CHAIN = "add chain bridge faults between { type filter hook forward priority 0 ; }"
# Of sched.h.
NEW_NETWORK = 0x40000000
DELAY = str(Path(__file__).with_name("delay.py"))


def missing():
    """Why there can be no hosts here; `None` if there can."""
    if os.geteuid() != 0:
        return "needs root"
    for program in ("ip", "nft", "nsenter"):
        if shutil.which(program) is None:
            return f"{program} is not installed"
    name = f"mr{os.getpid()}-probe"
    tried = subprocess.run(["ip", "netns", "add", name], capture_output=True, text=True, check=False)
    if tried.returncode:
        return "network namespaces are not allowed here: " + (tried.stderr.strip().splitlines() or ["no reason given"])[-1]
    do("ip", "netns", "delete", name)
    return None


def do(*command, **options):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{' '.join(map(str, command))} failed: {done.stderr.strip()}"
    return done.stdout


class Network:
    """Named hosts, each with an address."""

    def __init__(self, hosts, ipv6=False):
        """With `ipv6`, the links have no IPv4 addresses."""
        self.addresses = IPV6_ADDRESSES if ipv6 else ADDRESSES
        self.own_address = f"{self.addresses}254"
        self.ipv6 = ipv6
        self.name = f"mr{os.getpid()}"
        self.hosts = list(hosts)
        # Pairs of hosts of which the first does not reach the second; by host, the percent lost and the milliseconds added in each direction.
        self.cut, self.losing, self.late = set(), {}, {}
        # By host, what delays its frames.
        self.delays = {}
        # The rules and the delayed hosts of `spread`, which `heal` leaves alone.
        self.lasting_rules, self.distant = [], set()

    def __enter__(self):
        try:
            self.make()
        except BaseException:
            self.remove()
            raise
        return self

    def __exit__(self, *_):
        self.remove()

    def make(self):
        for host in [BRIDGE, *self.hosts]:
            do("ip", "netns", "add", self.namespace(host))
            do("ip", "-n", self.namespace(host), "link", "set", "lo", "up")
        self.link("add", BRIDGE, "type", "bridge")
        self.add_address(BRIDGE, self.own_address, BRIDGE)
        self.link("set", BRIDGE, "up")
        for host in self.hosts:
            own = self.namespace(host)
            self.link("add", host, "type", "veth", "peer", "name", "eth0", "netns", own)
            self.link("set", host, "master", BRIDGE, "up")
            self.add_address(host, self.address(host), "eth0")
            do("ip", "-n", own, "link", "set", "eth0", "up")

    def add_address(self, host, address, device):
        words = [f"{address}/64", "nodad"] if self.ipv6 else [f"{address}/24"]
        do("ip", "-n", self.namespace(host), "address", "add", *words, "dev", device)

    def remove(self):
        """With a namespace go its links; those that a process is still in go with the process."""
        for delay in self.delays.values():
            delay.kill()
            delay.wait()
        for host in [*self.hosts, BRIDGE]:
            subprocess.run(["ip", "netns", "delete", self.namespace(host)], capture_output=True, check=False)

    def namespace(self, host):
        return f"{self.name}-{host}"

    def address(self, host):
        return f"{self.addresses}{self.hosts.index(host) + 1}"

    def on(self, host):
        """What a command begins with to run on a host. It becomes the command, so the process id stays."""
        return ["nsenter", f"--net=/run/netns/{self.namespace(host)}", "--"]

    @contextlib.contextmanager
    def entered(self, host=BRIDGE):
        """This thread, and those that it begins, are in the namespace of a host, by default the bridge's."""
        before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        inside = os.open(Path("/run/netns") / self.namespace(host), os.O_RDONLY)
        try:
            enter(inside)
            yield
        finally:
            enter(before)
            os.close(before)
            os.close(inside)

    def apply(self):
        """Has the bridge do what `cut`, `losing` and `late` say."""
        rules = [f'iifname "{one}" oifname "{other}" drop' for one, other in sorted(self.cut)] + self.lasting_rules
        for host, percent in sorted(self.losing.items()):
            rules += [f'{way} "{host}" numgen random mod 100 < {percent} drop' for way in ("iifname", "oifname")]
        script = ["add table bridge faults", "flush table bridge faults", CHAIN, *(f"add rule bridge faults between {rule}" for rule in rules)]
        do(*self.on(BRIDGE), "nft", "-f", "-", input="\n".join(script))
        assert not self.distant & self.late.keys(), "a host has only one delay"
        for host in self.hosts:
            if host in self.delays and host not in self.distant:
                self.remove_delay(host)
            if host in self.late:
                self.insert_delay(host, self.late[host])

    def separate(self, these: list[str], those: list[str]) -> None:
        """Drops all packets between the two groups of hosts, in both directions, until `heal`."""
        self.cut |= {pair for one in these for other in those for pair in ((one, other), (other, one))}
        self.apply()

    def spread(self, sites, round_trip_ms, loss_percent):
        """Puts groups of hosts at a distance from each other for good. The loss applies to each direction. Needs IPv4."""
        assert not self.ipv6
        for site in sites:
            others = [host for other in sites if other != site for host in other]
            sources = [self.address(host) for host in others]
            for host in site:
                self.insert_delay(host, round_trip_ms / 2, sources)
                self.distant.add(host)
                lost = f"numgen random mod 10000 < {round(100 * loss_percent)}"
                self.lasting_rules.append(f'oifname "{host}" ip saddr {{ {", ".join(sources)} }} {lost} drop')
        self.apply()

    def drop_idle_connections(self, seconds):
        """Gives each host a stateful firewall that forgets idle TCP connections between hosts, and then drops their packets."""
        rule = f"iifname eth0 {'ip6' if self.ipv6 else 'ip'} saddr != {self.own_address} meta l4proto tcp ct state invalid drop"
        table = f"table inet firewall {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"
        for host in self.hosts:
            do(*self.on(host), "nft", "-f", "-", input=table)
            for name, value in {"loose": 0, "timeout_established": seconds}.items():
                do(*self.on(host), "tee", f"/proc/sys/net/netfilter/nf_conntrack_tcp_{name}", input=str(value))

    def insert_delay(self, host, milliseconds, sources=()):
        """What was the host's link to the bridge gets another name; a new one takes its place, and frames are carried between the two."""
        near, far = f"n-{host}", f"f-{host}"
        self.link("set", host, "down", "nomaster", "name", far)
        self.link("add", host, "type", "veth", "peer", "name", near)
        self.link("set", host, "master", BRIDGE, "up")
        for name in (near, far):
            self.link("set", name, "up")
        # The priority keeps a busy machine from adding to the delay.
        command = [*self.on(BRIDGE), "nice", "-n", "-15", sys.executable, DELAY, near, far, str(milliseconds), *sources]
        self.delays[host] = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
        with self.delays[host].stdout as output:
            assert output.readline(), f"the delay of {host} did not start"

    def remove_delay(self, host):
        delay = self.delays.pop(host)
        delay.kill()
        delay.wait()
        self.link("delete", host)
        self.link("set", f"f-{host}", "down", "name", host)
        self.link("set", host, "master", BRIDGE, "up")

    def link(self, *change):
        do("ip", "-n", self.namespace(BRIDGE), "link", *change)

    def heal(self):
        """Does away with all of it."""
        if self.cut or self.losing or self.late:
            self.cut.clear()
            self.losing.clear()
            self.late.clear()
            self.apply()


def enter(namespace):
    if ctypes.CDLL(None, use_errno=True).setns(namespace, NEW_NETWORK):
        raise OSError(ctypes.get_errno(), "cannot enter a network namespace")
