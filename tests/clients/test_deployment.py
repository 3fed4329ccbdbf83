"""Builds the packages and runs every command of the deployment and backup pages on hosts with a real systemd and the units' sandbox."""

import contextlib
import json
import re
import shutil
import subprocess
import textwrap

import hosts
import pytest
import systemd_hosts
from cluster import ROOT
from skips import needs

pytestmark = [
    pytest.mark.skipif(systemd_hosts.missing() is not None, reason=str(systemd_hosts.missing())),
    needs("kcat", "curl", "jq", "dpkg-shlibdeps"),
]

VARIABLES = "2. Set the variables"
HEALTHY = "Wait until the cluster is healthy"
READY = "curl -fs --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:10092/readyz"
RECORDS = [str(number) for number in range(1, 101)]


class Deployment:
    """The pages' shell commands by heading, and the hosts that run them."""

    def __init__(self, network, directory, packages, cleanup):
        self.network, self.directory, self.packages, self.cleanup = network, directory, packages, cleanup
        self.commands = {}
        pages = "".join((ROOT / "docs" / page).read_text() for page in ("deployment.md", "backup-and-restore.md"))
        for section in re.split(r"^#+ ", pages, flags=re.MULTILINE):
            if blocks := re.findall(r"```sh\n(.*?) *```", section, flags=re.DOTALL):
                self.commands[section.partition("\n")[0]] = [textwrap.dedent(block) for block in blocks]
        self.unused = set(self.commands) - {VARIABLES}
        self.hosts, self.variables = {}, {}

    def boot(self, name, number):
        """Starts an empty host, points the name of host `number` at it, and gives it the packages."""
        host = self.hosts[number] = systemd_hosts.Host(self.network, name, self.directory / name, self.packages)
        self.cleanup.callback(host.destroy)
        host.wait_booted()
        host.number = number
        names = [f"{each.address} millrace-{each.number}.example.com\n" for each in self.hosts.values()]
        (self.packages / "hosts.new").write_text("127.0.0.1 localhost\n" + "".join(names))
        (self.packages / "hosts.new").chmod(0o644)
        (self.packages / "hosts.new").rename(self.packages / "hosts")
        host.run("ln -s /packages/millrace* .")
        return host

    def shell(self, host, script):
        return host.run(self.variables.get(host, "") + script)

    def follow(self, heading, *targets, between=""):
        """`between` stands for what the page describes in words between two blocks of commands."""
        self.unused.discard(heading)
        return "".join(self.shell(host, between.join(self.commands[heading])) for host in targets)

    def configure(self, secret, *targets):
        for host in targets:
            (host.home / "millrace.secret").write_text(secret)
            self.variables[host] = self.commands[VARIABLES][0].replace("ID=1\n", f"ID={host.number}\n")
        self.follow("3. Write the settings", *targets)

    def in_sync(self, host):
        """The ISR of each partition of the page's topic, once the cluster is healthy."""
        self.follow(HEALTHY, host)
        described = json.loads(self.shell(host, "millrace-controller topics describe orders --json"))
        return [sorted(partition["in_sync"]) for partition in described["partitions"]]

    def records(self, host):
        return sorted(self.shell(host, 'kcat -C -b "$MILLRACE_BOOTSTRAP" -t orders -o beginning -e').split(), key=int)


@pytest.fixture
def deployment(tmp_path, request):
    packages = tmp_path / "packages"
    failed_before = request.session.testsfailed
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(shutil.rmtree, tmp_path)
        subprocess.run([ROOT / "scripts/package", "--fast", "--output", packages], check=True)
        network = cleanup.enter_context(hosts.Network(["one", "two", "three", "spare", "four"]))
        deployment = Deployment(network, tmp_path, packages, cleanup)
        yield deployment
        if request.session.testsfailed > failed_before:
            for host in deployment.hosts.values():
                if host.is_running:
                    print(f"--- {host.name}\n{host.run('journalctl --lines 40')}")


def check_installed_files(host):
    assert host.run("systemd-analyze verify millrace-broker.service millrace-controller.service run-millrace.mount 2>&1") == ""
    host.run("! systemctl is-active millrace-broker millrace-controller")
    for program in ("millrace", "millrace-broker", "millrace-controller", "millrace-bench"):
        host.run(f"test -s /usr/share/man/man1/{program}.1.gz")
    assert "complete " in host.run("source /usr/share/bash-completion/completions/millrace && complete -p millrace")
    notices = host.run("cat /usr/share/doc/millrace/THIRD-PARTY-NOTICES")
    assert re.search(r"^openraft \S+: ", notices, flags=re.MULTILINE) and "Permission is hereby granted" in notices
    assert ".invalid" not in host.run("dpkg-query --show --showformat='${Maintainer}' millrace")
    manual = host.directory / "upper/usr/share/doc/millrace"
    for page in manual.glob("**/*.md"):
        for target in re.findall(r"\]\(([\w./-]+)[#)]", page.read_text()):
            assert (page.parent / target).exists(), f"the installed {page.name} links to {target}"
    for kind, command in (("broker", "millrace-broker"), ("controller", "millrace-controller serve")):
        flags = set(re.findall(r"^ {2,6}--([a-z-]+)", host.run(f"{command} --help"), flags=re.MULTILINE)) - {"config"}
        keys = re.findall(r"^#?(\w+) = ", host.run(f"cat /etc/millrace/{kind}.toml"), flags=re.MULTILINE)
        assert {key.replace("_", "-") for key in keys} == flags, f"the sample {kind}.toml has every setting"


def broker_pid(host):
    return int(host.run("systemctl show --value --property MainPID millrace-broker"))


def check_sandbox_and_crash(host):
    """The broker is confined, and its shared memory is still there for the process that systemd starts after a crash."""
    pid = broker_pid(host)
    assert host.run(f"stat -c %U /proc/{pid}") == "millrace\n"
    status = host.run(f"cat /proc/{pid}/status")
    assert "Seccomp:\t2\n" in status and "CapEff:\t0000000000000000\n" in status
    assert host.run("systemctl show --value --property LimitMEMLOCK millrace-broker") == "infinity\n"
    assert host.run(f"findmnt --task {pid} --noheadings --output VFS-OPTIONS /").startswith("ro,")
    assert host.run("ls /run/millrace").startswith("millrace-")
    host.run(f"kill -KILL {pid}; while test -e /proc/{pid}; do sleep 0.1; done; {READY}")
    log = host.run("journalctl --sync; journalctl --unit millrace-broker")
    assert log.count("broker started") == 2
    assert not re.search(r"shared memory|cannot pin|not permitted", log.partition("Started")[2], flags=re.IGNORECASE), log
    assert host.run("kcat -C -b 127.0.0.1:9092 -t greetings -o beginning -e") == "hello\n"


def check_backup_and_restore(deployment, targets):
    """A topic that is newer than the backups is still there after every controller is lost."""
    for host in targets:
        deployment.follow("Back up the controllers", host)
        deployment.follow(HEALTHY, host)
    deployment.shell(targets[0], "millrace topic create newer")
    for service in ("broker", "controller"):
        for host in targets:
            host.run(f"systemctl stop millrace-{service}")
    for host in targets:
        host.run("rm -r /var/lib/millrace/controller")
        shutil.copy(host.directory / "root/var/lib/millrace/broker/metadata.image", deployment.packages / f"{host.number}.image")
    shutil.copy(targets[-1].home / f"controller-{targets[-1].number}.tar.gz", deployment.packages / "newest.tar.gz")
    collect = "mkdir images newest-backup; cp /packages/*.image images; tar -xzf /packages/newest.tar.gz -C newest-backup\n"
    deployment.follow("All controllers are lost", *targets, between=collect)
    for host in targets:
        host.run("systemctl start millrace-controller millrace-broker")
    assert deployment.in_sync(targets[0]) == [[1, 2, 3]] * 3
    deployment.shell(targets[0], "millrace topic describe newer")


@pytest.mark.timeout(900)
def test_the_deployment_page_works_as_written(deployment):
    one = deployment.boot("one", 1)
    deployment.follow("Install", one)
    check_installed_files(one)
    assert deployment.follow("One host", one).endswith("hello\n")
    check_sandbox_and_crash(one)
    deployment.follow("Erase a host", one)

    two, three = deployment.boot("two", 2), deployment.boot("three", 3)
    deployment.follow("Install", two, three)
    deployment.follow("1. Create the secret", one)
    secret = (one.home / "millrace.secret").read_text()
    deployment.configure(secret, one, two, three)
    deployment.follow("4. Start the controllers", one, two, three)
    deployment.follow("5. Set the replication defaults", two)
    deployment.follow("6. Start the brokers", one, two, three)
    deployment.follow("7. Try the cluster", three)
    assert deployment.in_sync(one) == [[1, 2, 3]] * 3

    # The lowest id is the one that forms new clusters, so it is the hardest to replace.
    one.destroy()
    assert deployment.records(two) == RECORDS
    spare = deployment.boot("spare", 1)
    deployment.follow("Install", spare)
    deployment.configure(secret, spare)
    deployment.follow("Replace a failed host", spare)
    assert deployment.in_sync(spare) == [[1, 2, 3]] * 3

    left_behind = two.run("systemctl kill --signal KILL millrace-broker; ls /run/millrace").split()
    deployment.follow("Replace a broker's disk", two, between="rm -r /var/lib/millrace/*\n")
    assert deployment.in_sync(two) == [[1, 2, 3]] * 3
    assert left_behind and not set(left_behind) & set(two.run("ls /run/millrace").split())

    check_backup_and_restore(deployment, [spare, two, three])

    before = broker_pid(three)
    deployment.follow("Upgrade the package", three)
    assert broker_pid(three) not in (0, before)
    deployment.follow(HEALTHY, three)

    four = deployment.boot("four", 4)
    deployment.follow("Install from the tarball", four)
    deployment.configure(secret, four)
    deployment.follow("6. Start the brokers", four)
    deployment.follow("Retire a broker", three)
    assert deployment.in_sync(four) == [[1, 2, 4]] * 3

    # No disk that the records were produced to is left, and the quorum now depends on the replaced controller.
    deployment.follow("Remove the package", three)
    three.run(
        'test -z "$(pgrep millrace)"; test ! -e /usr/bin/millrace; test -s /etc/millrace/secret; test -d /var/lib/millrace/broker/topics'
    )
    assert deployment.records(four) == RECORDS
    deployment.shell(four, "millrace-controller configs set num.partitions=2")
    assert deployment.unused == set()
