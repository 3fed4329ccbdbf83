"""Builds the packages and runs the manual's procedures for packaged hosts, on hosts with a real systemd and the units' sandbox."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import textwrap

import hosts
import pytest
import systemd_hosts
from cluster import ROOT, wait_until
from millrace_command import program
from skips import needs

pytestmark = [
    pytest.mark.skipif(systemd_hosts.missing() is not None, reason=str(systemd_hosts.missing())),
    needs("kcat", "curl", "jq", "dpkg-shlibdeps"),
]

FILES = "2. Install the files"
HEALTHY = "Wait until the cluster is healthy"
READY = "curl -fs --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:10092/readyz"
RECORDS = [str(number) for number in range(1, 101)]
# Every command of deploy/linux.md runs, and those under these headings of other pages.
OPERATIONS = {
    "operate/cluster.md": ["Replace a failed host", "Replace a broker's disk", "Add a broker", "Retire a broker"],
    "use/schemas.md": ["Deploy"],
    "operate/backup.md": ["Back up the controllers", "All controllers are lost"],
}


def commands_of(page):
    """The `sh` blocks of a page, by heading."""
    commands = {}
    for section in re.split(r"^#+ ", (ROOT / "docs" / page).read_text(), flags=re.MULTILINE):
        if blocks := re.findall(r"```sh\n(.*?) *```", section, flags=re.DOTALL):
            commands[section.partition("\n")[0]] = [textwrap.dedent(block) for block in blocks]
    return commands


class Deployment:
    """The pages' shell commands by heading, and the hosts that run them."""

    def __init__(self, network, directory, packages, cleanup):
        self.network, self.directory, self.packages, self.cleanup = network, directory, packages, cleanup
        self.commands = commands_of("deploy/linux.md")
        for page, headings in OPERATIONS.items():
            self.commands |= {heading: commands_of(page)[heading] for heading in headings}
        self.unused = set(self.commands)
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
        return host.run("export HOME=/srv\n" + self.variables.get(host, "") + script)

    def follow(self, heading, *targets, between=""):
        """`between` stands for what the page describes in words between two blocks of commands."""
        self.unused.discard(heading)
        return "".join(self.shell(host, between.join(self.commands[heading])) for host in targets)

    def set_up(self, arguments=None):
        """Runs `millrace setup` on the operator's machine: as the page prints it, or with these arguments."""
        heading = "1. Create the files"
        self.unused.discard(heading)
        script = self.commands[heading][0] if arguments is None else f"millrace setup {arguments}"
        environment = {"PATH": f"{program().parent}:{os.environ['PATH']}"}
        subprocess.run(["bash", "-euc", script], cwd=self.directory, env=environment, capture_output=True, check=True)

    def configure(self, *targets):
        for host in targets:
            shutil.copytree(self.directory / f"millrace-cluster/millrace-{host.number}.example.com", host.home / "host-files")
            self.follow(FILES, host)
            self.variables[host] = self.commands[FILES][0].splitlines(keepends=True)[-1]

    def form_cluster(self, one, two, three):
        """Follows "Three hosts" from its second step on, on hosts that have the package."""
        self.configure(one, two, three)
        self.follow("3. Start the servers", one, two, three)
        self.follow("4. Form the cluster", two)
        for host in (one, two, three):
            host.run(READY)
        self.follow("5. Try the cluster", three)

    def in_sync(self, host):
        """The ISR of each partition of the page's topic, once the cluster is healthy."""
        self.follow(HEALTHY, host)
        described = json.loads(self.shell(host, "millrace replicas orders --json"))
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
    units = "millrace-broker.service millrace-controller.service millrace-registry.service run-millrace.mount"
    assert host.run(f"systemd-analyze verify {units} 2>&1") == ""
    host.run("! systemctl is-active millrace-broker millrace-controller")
    for name in ("millrace", "millrace-broker", "millrace-controller", "millrace-bench"):
        host.run(f"test -s /usr/share/man/man1/{name}.1.gz")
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
    """A topic that is newer than the backup is still there after every controller is lost."""
    first = targets[0]
    deployment.follow("Back up the controllers", first)
    deployment.shell(first, "millrace topic create newer")
    for service in ("broker", "controller"):
        for host in targets:
            host.run(f"systemctl stop millrace-{service}")
    for host in targets:
        host.run("rm -r /var/lib/millrace/controller; systemctl start millrace-controller")
        shutil.copy(host.directory / "root/var/lib/millrace/broker/metadata.image", deployment.packages / f"{host.number}.image")
    deployment.shell(first, "mkdir images; cp /packages/*.image images")
    deployment.follow("All controllers are lost", first)
    for host in targets:
        host.run("systemctl start millrace-broker")
    assert deployment.in_sync(first) == [[1, 2, 3]] * 3
    deployment.shell(first, "millrace topic describe newer")


@pytest.mark.timeout(900)
def test_the_deployment_page_works_as_written(deployment):
    one = deployment.boot("one", 1)
    deployment.follow("Install", one)
    one.run("millrace-broker check")
    check_installed_files(one)
    assert deployment.follow("One host", one).endswith("hello\n")
    check_sandbox_and_crash(one)
    deployment.follow("Erase a host", one)

    two, three = deployment.boot("two", 2), deployment.boot("three", 3)
    deployment.follow("Install", two, three)
    deployment.set_up()
    deployment.form_cluster(one, two, three)
    deployment.shell(one, "millrace topic alter orders --partitions 3")
    assert deployment.in_sync(one) == [[1, 2, 3]] * 3

    # The lowest id is the one that forms new clusters, so it is the hardest to replace.
    one.destroy()
    assert deployment.records(two) == RECORDS
    spare = deployment.boot("spare", 1)
    deployment.follow("Install", spare)
    deployment.configure(spare)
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
    deployment.set_up("millrace-4.example.com")
    deployment.configure(four)
    deployment.follow("Add a broker", four)
    four.run(READY)
    deployment.follow("Retire a broker", three)
    assert deployment.in_sync(four) == [[1, 2, 4]] * 3

    # No disk that the records were produced to is left, and the quorum now depends on the replaced controller.
    deployment.follow("Remove the package", three)
    three.run(
        'test -z "$(pgrep millrace)"; test ! -e /usr/bin/millrace; test -s /etc/millrace/secret; test -d /var/lib/millrace/broker/topics'
    )
    assert deployment.records(four) == RECORDS
    deployment.shell(four, "millrace cluster config --set num.partitions=2")
    assert deployment.unused == {"Deploy"}, "the next test follows that one"


@pytest.mark.timeout(900)
def test_a_new_cluster_serves_nothing_without_credentials_and_renews_them(deployment):
    (admit,) = commands_of("secure/overview.md")["Admit an application"]
    servers = one, two, three = [deployment.boot(name, number) for number, name in enumerate(["one", "two", "three"], 1)]
    deployment.follow("Install", *servers)
    deployment.set_up()
    deployment.form_cluster(*servers)
    deployment.shell(two, "exec <<<shop-password\n" + admit)

    # The application may produce and nothing else.
    admin = two.run("cat /etc/millrace/admin.properties")
    (two.home / "shop.properties").write_text(re.sub(r"username=.*\n(.*)=.*", r"username=shop\n\1=shop-password", admin))
    as_shop = '--bootstrap "$HOST:9093" --command-config shop.properties'
    deployment.shell(two, f"echo 101 | millrace topic produce orders {as_shop}")
    assert "authoriz" in deployment.shell(two, f"! millrace topic consume orders --until-end {as_shop} 2>&1").lower()

    ports = re.findall(r"0\.0\.0\.0:(\d+)", two.run("ss -Hltn"))
    assert sorted(ports, key=int) == ["9093", "10092", "11092", "12092"]
    name = "millrace-2.example.com"
    assert "TLS" in two.run(f"! millrace topic list --bootstrap {name}:9093 2>&1")
    assert "TLS" in two.run(f"! millrace quorum status --controllers {name}:12092 --secret-file /etc/millrace/secret 2>&1")

    def http_status(url, *options):
        return two.run(f"curl -s -o /dev/null -w '%{{http_code}}' --cacert /etc/millrace/cluster-ca.pem {' '.join(options)} {url}")

    token = '-H "Authorization: Bearer $(cat /etc/millrace/metrics.token)"'
    for address in (f"{name}:10092", f"{name}:11092"):
        assert [http_status(f"{scheme}://{address}/healthz") for scheme in ("http", "https")] == ["200", "200"]
        assert http_status(f"http://{address}/metrics", token) == "403"
        assert http_status(f"https://{address}/metrics") == "401"
        assert http_status(f"https://{address}/metrics", '-H "Authorization: Bearer wrong"') == "401"
        assert http_status(f"https://{address}/metrics", token) == "200"

    deployment.follow("Deploy", *servers)
    for host in servers:
        host.run(READY.replace("10092", "8081"))
    deployment.shell(two, "".join(commands_of("use/schemas.md")["Register and use a schema"]).replace("orders", "carts"))
    assert http_status(f"https://{name}:8081/metrics", token, "--cacert /etc/millrace/listener-ca.pem") == "200"
    one.run("systemctl stop millrace-registry")
    assert "registry: https://millrace-1.example.com:8081 does not respond" in deployment.shell(two, "millrace status")
    assert deployment.shell(three, "millrace topic consume carts --decode --count 1") == '{"id":7}\n'

    deployment.set_up("--renew")
    deployment.configure(*servers)
    for host in servers:
        wait_until(lambda host=host: "reloaded the TLS files" in host.run("journalctl --unit millrace-broker"), "the reload", every=0.5)
    deployment.follow(HEALTHY, one)
    assert deployment.records(three) == [*RECORDS, "101"]
