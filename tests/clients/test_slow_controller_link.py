"""A controller and its broker behind a link whose round trips take 300 to 450 ms."""

import secrets

import pytest

import hosts
from launcher import Launcher, wait_until
from millrace_command import output
from release_cluster import current_programs

pytestmark = pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))

NUMBERS = (1, 2, 3)


class Site(Launcher):
    """Each host has a controller and a broker."""

    programs = current_programs()

    def __init__(self, data, network):
        super().__init__(data, 9092, controllers=3, brokers=3)
        self.network = network
        self.secret_file = data / "secret"
        self.secret_file.touch(0o600)
        self.secret_file.write_text(secrets.token_hex(32))

    def host(self, kind, number):
        return self.network.address(f"h{number}")

    def start(self):
        for kind in ("controller", "broker"):
            for number in NUMBERS:
                self.spawn(kind, number, prefix=self.network.on(f"h{number}"))
            for number in NUMBERS:
                self.wait_ready(kind, number)


@pytest.fixture
def site(tmp_path):
    with hosts.Network([f"h{number}" for number in NUMBERS]) as network, network.entered():
        site = Site(tmp_path, network)
        try:
            site.start()
            yield site
        finally:
            site.kill_all()
            print(*site.log_tails(), sep="\n")
            site.remove()


def test_a_slow_host_that_had_the_active_controller_keeps_getting_the_metadata(site):
    slow = site.raft_leader()
    fast = slow % 3 + 1
    site.kill("controller", slow)
    site.network.late[f"h{slow}"] = 150
    site.network.apply()
    site.spawn("controller", slow, prefix=site.network.on(f"h{slow}"))
    output("topic", "create", "later", "-b", site.listen_address("broker", fast))
    index = site.metric("millrace_metadata_index", fast)
    has_topic = "millrace_controller_topics 1"
    wait_until(lambda: has_topic in (site.http("controller", slow, "/metrics") or ""), "the slow controller", every=0.5)
    wait_until(lambda: site.metric("millrace_metadata_index", slow) >= index, "the slow broker", every=0.5)
