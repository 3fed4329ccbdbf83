"""Runs the commands, variables and probes of deploy/container, deploy/kubernetes and the Helm chart, without a container engine.

Each service or pod gets a network namespace, its volumes and its memory limit, and runs as the image's user with io_uring refused."""

import base64
import contextlib
import copy
import dataclasses
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import chart
import hosts
import pytest
import yaml
from cluster import ROOT, wait_until
from container import USER, WITHOUT_IO_URING, container
from secure_keys import Authority
from skips import needs

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    needs("kcat", "curl"),
]

FILES = ROOT / "deploy/container"
CLUSTER_SECRET = {"secret": "a cluster secret that is only for this test"}
RECORDS = [str(number) for number in range(1, 101)]


def root_prefix(box):
    """Runs a command as root in the container's mount namespace."""
    end = box.prefix.index("prlimit")
    return box.prefix[end - box.prefix[end::-1].index("nsenter") : end]


class Engine:
    """Stands in for a container engine. The output of the processes goes to pytest."""

    def __init__(self, stack, directory):
        self.stack, self.directory = stack, directory
        self.network = stack.enter_context(hosts.Network(f"host{number}" for number in range(10)))
        self.free_hosts, self.host_by_name = iter(self.network.hosts), {}
        self.hosts_file = directory / "hosts"
        self.hosts_file.write_text("127.0.0.1 localhost\n")
        self.hosts_file.chmod(0o644)

    def volume(self, name):
        """Returns the arguments of `mount`."""
        (self.directory / name).mkdir(exist_ok=True)
        os.chown(self.directory / name, USER, USER)
        return ["--bind", self.directory / name]

    def add_names(self, host, names):
        self.host_by_name |= dict.fromkeys(names, host)
        with self.hosts_file.open("a") as file:
            print(self.network.address(host), *names, file=file)

    def create(self, names, variables, mounts, **limits):
        host, box = next(self.free_hosts), self.stack.enter_context(container(**limits))
        self.add_names(host, names)
        as_root = root_prefix(box)
        hosts.do(*as_root, "mount", "--bind", self.hosts_file, "/etc/hosts")
        # This keeps the mount points off the machine's own file system.
        for parent in {Path(target).parent for target in mounts}:
            hosts.do(*as_root, "mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", parent)
        for target, source in mounts.items():
            hosts.do(*as_root, "mount", "-o", "X-mount.mkdir", *source, target)
        return dataclasses.replace(box, prefix=[*self.network.on(host), *box.prefix, *map("=".join, variables.items())])

    def make_slave(self, box, target):
        """The mount becomes the node's, and a copy that follows it covers it."""
        for arguments in (["--make-shared"], ["--bind", target], ["--make-slave"]):
            hosts.do(*root_prefix(box), "mount", *arguments, target)

    def start(self, box, command):
        process = self.stack.enter_context(subprocess.Popen([*box.prefix, *command], stdin=subprocess.DEVNULL))
        self.stack.callback(process.kill)
        return process


@pytest.fixture
def engine(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Engine(stack, tmp_path)
    shutil.rmtree(tmp_path)


def with_profile(box):
    """The same container with seccomp.json in place of the filter that refuses io_uring."""
    files = [shutil.copy(file, box.home) for file in (Path(__file__).with_name("seccomp_profile.py"), FILES / "seccomp.json")]
    return dataclasses.replace(box, prefix=[*(word for word in box.prefix if word not in WITHOUT_IO_URING), "python3", *files])


def wait_for(box, process, probe):
    def succeeds():
        assert process.poll() is None, f"exit status {process.returncode}: {process.args}"
        return box.run(*probe).returncode == 0

    wait_until(succeeds, " ".join(probe), every=0.2)


def produce(box):
    box.output("millrace", "topic", "create", "orders", "--partitions=3")
    box.output("sh", "-c", f"seq {len(RECORDS)} | millrace topic produce orders")


def consume(box):
    return sorted(box.output("millrace", "topic", "consume", "orders", f"--count={len(RECORDS)}").split(), key=int)


def metadata(box, bootstrap, *flags):
    return json.loads(box.output("kcat", "-LJ", "-m", 60, "-b", bootstrap, *flags))


def assert_replicated(box, bootstrap, *flags, replicas=3):
    def isr_sizes():
        return [len(partition["isrs"]) for topic in metadata(box, bootstrap, *flags)["topics"] for partition in topic["partitions"]]

    wait_until(lambda: isr_sizes() == [replicas] * 3, f"{replicas} replicas in sync", every=0.2)


def with_variables(box, **variables):
    return dataclasses.replace(box, prefix=[*box.prefix, *(f"{name}={value}" for name, value in variables.items())])


def stop(process):
    process.terminate()
    assert process.wait() == 0


def mib(size):
    return int(re.fullmatch(r"(\d+)(m|Mi)", size)[1])


def test_the_default_command_of_the_image(engine):
    instructions = dict(re.findall(r"^([A-Z]+) (.*)", (FILES / "Containerfile").read_text(), re.MULTILINE))
    assert instructions["USER"] == f"{USER}:{USER}"
    box = engine.create(["dev"], dict([instructions["ENV"].split("=")]), {instructions["VOLUME"]: engine.volume("data")})
    process = engine.start(box, ["env", f"--chdir={instructions['WORKDIR']}", *json.loads(instructions["CMD"])])
    wait_for(box, process, ["curl", "-f", "http://127.0.0.1:10092/readyz"])
    produce(box)
    assert consume(box) == RECORDS


def test_the_compose_file_with_one_broker_under_the_seccomp_profile(engine, tmp_path):
    services = yaml.safe_load((FILES / "compose.yml").read_text())["services"]
    prometheus = services.pop("prometheus")
    boxes, processes = {}, {}
    for name, service in services.items():
        volumes = [volume.split(":") for volume in service["volumes"]]
        mounts = {target: [*engine.volume(source), "-o", *(mode or ["rw"])] for source, target, *mode in volumes}
        limits = {"memory_mib": mib(service.get("mem_limit", "512m")), "shm_mib": mib(service.get("shm_size", "64m"))}
        boxes[name] = engine.create([name], service["environment"], mounts, **limits)
    for name in ("secret", "controller-3", "defaults", "broker-3"):
        boxes[name] = with_profile(boxes[name])

    def wait_until_healthy(name):
        wait_for(boxes[name], processes[name], services[name]["healthcheck"]["test"][1:])

    for name, service in services.items():
        for other, dependency in service.get("depends_on", {}).items():
            if dependency["condition"] == "service_healthy":
                wait_until_healthy(other)
            elif dependency["condition"] == "service_completed_successfully":
                assert processes[other].wait() == 0, other
        processes[name] = engine.start(boxes[name], service["command"])
    brokers = [name for name in services if name.startswith("broker")]
    for name in brokers:
        wait_until_healthy(name)
    wait_until_healthy("registry")

    client = boxes["broker-1"]
    produce(client)
    assert consume(boxes["broker-3"]) == RECORDS
    assert_replicated(client, "broker-1:19092")
    client.output("millrace", "schema", "compatibility", "--set=FULL", "--registry=http://registry:8081")
    published = dict(services[name]["ports"][0].rsplit(":", 1) for name in brokers)
    (port,) = set(published.values())
    assert {broker["name"] for broker in metadata(client, f"broker-1:{port}")["brokers"]} == set(published)

    for source, target, *_ in (volume.split(":") for volume in prometheus["volumes"] if volume.startswith(".")):
        shutil.copy(FILES / source, tmp_path / Path(target).name)
    hosts.do("promtool", "check", "config", tmp_path / "prometheus.yml")
    jobs = yaml.safe_load((tmp_path / "prometheus.yml").read_text())["scrape_configs"]
    targets = [target for job in jobs for target in job["static_configs"][0]["targets"]]
    pages = {target.split(":")[0]: client.output("curl", "-f", f"http://{target}/metrics") for target in targets}
    assert set(pages) == {name for name, service in services.items() if "healthcheck" in service}
    assert [re.search(r'millrace_io_backend_shards\{backend="(\w+)"', pages[name])[1] for name in brokers] == ["epoll", "epoll", "uring"]
    stop(processes["broker-3"])
    stop(processes["controller-3"])

    # After the first `up`, `init` asks no controller to form a cluster.
    without_controllers = with_variables(boxes["init"], MILLRACE_CONTROLLERS="127.0.0.1:1")
    without_controllers.output(*services["init"]["command"])
    # Nor does it after the loss of its own volume, while a broker has data.
    (engine.directory / "secret/formed").unlink()
    without_controllers.output(*services["init"]["command"])
    # Any broker's data counts.
    for name in ("broker-1", "broker-2"):
        stop(processes[name])
        (engine.directory / name / "broker/metadata.image").unlink()
    (engine.directory / "secret/formed").unlink()
    without_controllers.output(*services["init"]["command"])


class Pod:
    """Each pod is on a node of its own, which has the pod's address. `sources` has the files of each Secret and ConfigMap, by name."""

    def __init__(self, engine, workload, ordinal, sources):
        self.engine, self.sources = engine, sources
        self.name, self.ordinal = f"{workload['metadata']['name']}-{ordinal}", ordinal
        spec = workload["spec"]["template"]["spec"]
        assert spec["securityContext"]["runAsUser"] == USER
        volumes = {claim["metadata"]["name"]: engine.volume(self.name) for claim in workload["spec"].get("volumeClaimTemplates", [])}
        volumes |= {volume["name"]: self.volume(volume, spec["securityContext"]["fsGroup"]) for volume in spec["volumes"]}
        (only,) = spec["containers"]
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in only["volumeMounts"]}
        service, limits = workload["spec"].get("serviceName"), only["resources"]["limits"]
        names = [self.name, f"{self.name}.{service}", f"{self.name}.{service}.{chart.NAMESPACE}.svc"] if service else [self.name]
        self.sandbox = engine.create(names, {}, mounts, memory_mib=mib(limits["memory"]), cpus=int(limits.get("cpu", 1)))
        for mount in only["volumeMounts"]:
            if mount.get("mountPropagation") == "HostToContainer":
                engine.make_slave(self.sandbox, mount["mountPath"])
        self.host = engine.host_by_name[self.name]
        self.address = engine.network.address(self.host)
        self.update(workload)

    def update(self, workload):
        """Takes the command, variables and ports for the next start. The volumes stay."""
        (self.spec,) = workload["spec"]["template"]["spec"]["containers"]
        self.labels = workload["spec"]["template"]["metadata"]["labels"] | {"statefulset.kubernetes.io/pod-name": self.name}
        self.ports = {port["name"]: port["containerPort"] for port in self.spec.get("ports", [])}
        self.command, variables = chart.expand(self.spec, self.name, self.ordinal, self.address)
        self.box = with_variables(self.sandbox, **variables)

    def volume(self, volume, group):
        if "emptyDir" in volume:
            assert volume["emptyDir"]["medium"] == "Memory"
            return ["-t", "tmpfs", "-o", f"size={mib(volume['emptyDir']['sizeLimit'])}m", "tmpfs"]
        # Each pod gets its own copy, as from the kubelet. Rewriting a shared file would race with the pods that are starting.
        name, source = f"{self.name}-{volume['name']}", volume.get("secret") or volume["configMap"]
        mount = self.engine.volume(name)
        for key, text in self.sources[source.get("secretName") or source["name"]].items():
            file = self.engine.directory / name / key
            file.write_text(text)
            file.chmod(source.get("defaultMode", 0o644))
            os.chown(file, 0, group)
        return mount

    def start(self):
        self.process = self.engine.start(self.box, self.command)

    def wait_for_probes(self):
        assert self.spec["readinessProbe"]["httpGet"]["path"] == "/readyz/in-sync"
        for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
            request = self.spec[probe]["httpGet"]
            wait_for(self.box, self.process, ["curl", "-f", f"http://127.0.0.1:{self.ports[request['port']]}{request['path']}"])


def install(engine, objects, secrets, release="millrace"):
    """Starts the StatefulSets, runs the jobs, and returns the brokers."""
    sources = secrets | {name: it["data"] for (kind, name), it in objects.items() if kind == "ConfigMap"}
    pods = []
    for name in (f"{release}-broker", f"{release}-controller"):
        workload = objects["StatefulSet", name]
        spec = workload["spec"]
        labels = spec["template"]["metadata"]["labels"]
        assert objects["Service", spec["serviceName"]]["spec"]["selector"] == labels
        assert objects["PodDisruptionBudget", name]["spec"]["selector"]["matchLabels"] == labels
        # The brokers start before the controllers' names resolve, as they may in Kubernetes.
        for index in range(spec["replicas"]):
            pods.append(Pod(engine, workload, spec["ordinals"]["start"] + index, sources))
            pods[-1].start()
    if ("Job", f"{release}-init") in objects:
        run_job(engine, objects["Job", f"{release}-init"], sources)
    else:
        # The manual's step for the plain manifests.
        next(pod for pod in pods if pod.name == f"{release}-controller-1").box.output("millrace", "quorum", "init")
    for pod in pods:
        pod.wait_for_probes()
    run_job(engine, objects["Job", f"{release}-defaults"], sources)
    return [pod for pod in pods if pod.spec["name"] == "broker"]


def run_job(engine, job, sources):
    spec = job["spec"]["template"]["spec"]
    for index, only in enumerate(spec.get("initContainers", []) + spec["containers"]):
        single = copy.deepcopy(job)
        single["spec"]["template"]["spec"]["containers"] = [{"env": [], "volumeMounts": []} | only]
        pod = Pod(engine, single, index, sources)
        wait_until(lambda pod=pod: pod.box.run(*pod.command).returncode == 0, f"the job's container {only['name']} to succeed")


def route(service, pods):
    """Stands in for kube-proxy and a load balancer: forwards the Service's outer port on each pod that it selects, and returns those."""
    (port,) = service["spec"]["ports"]
    selected = [pod for pod in pods if service["spec"]["selector"].items() <= pod.labels.items()]
    for pod in selected:
        rule = f"tcp dport {port.get('nodePort', port['port'])} dnat to {pod.address}:{pod.ports[port['targetPort']]}"
        table = f"table ip services {{ chain incoming {{ type nat hook prerouting priority -100; {rule}; }}; }}"
        hosts.do(*pod.engine.network.on(pod.host), "nft", table)
    return selected


def advertised(box, bootstrap, *flags):
    return {broker["id"]: broker["name"] for broker in metadata(box, bootstrap, *flags)["brokers"]}


def secrets_of_setup(directory):
    return {
        it["metadata"]["name"]: {key: base64.b64decode(data).decode() for key, data in it["data"].items()}
        for it in chart.secrets(directory)
    }


def test_the_kubernetes_manifests(engine, capfd, tmp_path):
    broker, *_ = install(engine, chart.manifests(), secrets_of_setup(tmp_path / "cluster"))
    engine.add_names(broker.host, ["millrace"])
    admin = with_variables(broker.box, MILLRACE_CLIENT_PROFILE="/var/lib/millrace-admin/profile.toml")
    produce(admin)
    assert broker.box.run("kcat", "-L", "-m", 2, "-b", "millrace:9092").returncode != 0
    broker.process.kill()
    broker.process.wait()
    assert "millrace-" in broker.box.output("ls", "/run/millrace")
    broker.start()
    broker.wait_for_probes()

    def isr_sizes():
        return [len(it["isr"]) for it in json.loads(admin.output("millrace", "topic", "describe", "orders", "--json"))["partitions"]]

    wait_until(lambda: isr_sizes() == [3] * 3, "3 replicas in sync", every=0.2)
    assert consume(admin) == RECORDS
    stop(broker.process)
    assert "cannot recover a shared-memory file" not in capfd.readouterr().err


def test_the_defaults_of_the_chart_open_nothing_without_credentials(engine, tmp_path):
    secrets = secrets_of_setup(tmp_path / "cluster")
    values = "brokers: {replicas: 2, config: {shards: 1}}\ncontrollers: {replicas: 1}\nregistry: {enabled: true}"
    objects = chart.render(values, security="secured")
    broker, other = install(engine, objects, secrets)
    engine.add_names(other.host, ["millrace"])
    registry = Pod(engine, objects["Deployment", "millrace-registry"], 1, secrets)
    engine.add_names(registry.host, ["millrace-registry"])
    registry.start()
    wait_for(registry.box, registry.process, ["curl", "-f", "http://127.0.0.1:8081/readyz"])
    admin = with_variables(broker.box, MILLRACE_CLIENT_PROFILE="/var/lib/millrace-admin/profile.toml")
    produce(admin)
    assert consume(admin) == RECORDS
    broker.box.output("millrace", "status", "--wait")

    change = ["millrace", "schema", "compatibility", "--set=FULL", "--registry=https://millrace-registry:8081"]
    assert admin.output(*change) == "FULL\n"
    assert "401" in broker.box.run("curl", "-fk", "https://millrace-registry:8081/subjects").stderr
    assert broker.box.run("kcat", "-L", "-m", 2, "-b", "millrace:9092").returncode != 0
    without_tls = [f"--unset=MILLRACE_TLS_{it}" for it in ("CERT", "KEY", "CA")]
    assert "the peer uses TLS" in broker.box.run("env", *without_tls, "millrace", "status").stderr
    # As the ServiceMonitor scrapes.
    name = "millrace-controller-1.millrace-controller"
    scrape = ["curl", "-f", "--cacert", "/var/lib/millrace-control-tls/ca.crt", "--connect-to", "::127.0.0.1:", f"https://{name}:10092/metrics"]
    assert "401" in broker.box.run(*scrape).stderr
    assert "millrace_" in broker.box.output(*scrape, "--oauth2-bearer", secrets["millrace-metrics"]["token"].strip())


def tls_secret(authority, names):
    certificate = authority.issue("server", names=",".join(f"DNS:{name}" for name in names))
    return {"tls.crt": certificate.cert.read_text(), "tls.key": certificate.key.read_text(), "ca.crt": authority.cert.read_text()}


def test_the_chart_with_tls_sasl_acls_and_load_balancers(engine, tmp_path):
    values = """
        clusterSecretName: cluster
        clusterConfig: {log.retention.ms: 86400000}
        brokers: {replicas: 2, config: {shards: 1, connections.max.idle.ms: 6000000}}
        controllers: {replicas: 1, tlsSecretName: control, config: {snapshot_log_bytes: 33554432}}
        zones: {asRacks: true}
        listeners:
          internal: {protocol: SSL, tlsSecretName: internal, clientAuth: required}
          external:
            enabled: true
            tlsSecretName: public
            host: broker-{id}.kafka.test
            port: 443
            overrides: {"2": {host: second.kafka.test}}
        sasl: {mechanisms: [SCRAM-SHA-512], admin: {username: operator, passwordSecretName: password}}
        acls: {enabled: true}
    """
    objects = chart.render(values, release="events")
    control, internal, public = (Authority(tmp_path / "keys", name) for name in ("control", "internal", "public"))
    # The certificates have the names that docs/deploy/kubernetes.md lists.
    secrets = {
        "cluster": CLUSTER_SECRET,
        "password": {"password": "a long password"},
        "control": tls_secret(control, ["events-controller-1.events-controller"]),
        "internal": tls_secret(internal, [f"*.events-broker.{chart.NAMESPACE}.svc"]),
        "public": tls_secret(public, ["*.kafka.test"]),
    }
    # The Secret of a public CA's certificate has no such key.
    del secrets["public"]["ca.crt"]
    brokers = install(engine, objects, secrets, release="events")
    for service, name in {"broker-1-external": "broker-1", "broker-2-external": "second"}.items():
        (pod,) = route(objects["Service", f"events-{service}"], brokers)
        engine.add_names(pod.host, [f"{name}.kafka.test"])

    client, bootstrap = engine.create(["client"], {}, {}), "broker-1.kafka.test:443"
    settings = client.home / "client.properties"
    settings.write_text(
        "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=operator\nsasl.password=a long password\n"
        f"ssl.endpoint.identification.algorithm=https\nssl.ca.location={shutil.copy(public.cert, client.home)}\n"
    )
    client = with_variables(client, MILLRACE_BOOTSTRAP=bootstrap, MILLRACE_COMMAND_CONFIG=settings)
    assert advertised(client, bootstrap, "-F", settings) == {1: "broker-1.kafka.test:443", 2: "second.kafka.test:443"}
    produce(client)
    assert consume(client) == RECORDS
    assert_replicated(client, bootstrap, "-F", settings, replicas=2)
    assert re.findall(r"zone-\d", client.output("millrace", "cluster", "status")) == ["zone-1", "zone-2"]
    assert re.search(r"log.retention.ms\s+86400000", brokers[0].box.output("millrace-controller", "configs"))

    # The internal listener refuses a client without a certificate, and the ACLs refuse one that is no super user.
    tls, inside = "/var/lib/millrace-internal-tls", f"events-broker-1.events-broker.{chart.NAMESPACE}.svc:9092"
    file, anonymous = brokers[0].box.home / "client.properties", f"security.protocol=SSL\nssl.ca.location={tls}/ca.crt\n"
    certificate = f"ssl.certificate.location={tls}/tls.crt\nssl.key.location={tls}/tls.key\n"
    for text, error in ((anonymous, "certificate"), (anonymous + certificate, "authoriz")):
        file.write_text(text)
        done = brokers[0].box.run("millrace", "topic", "create", "other", f"--bootstrap={inside}", f"--command-config={file}")
        assert done.returncode != 0 and error in done.stderr.lower(), done.stderr


def test_a_rolling_update_of_the_chart_adds_node_ports(engine):
    values = "brokers: {replicas: 2, config: {shards: 1}}\ncontrollers: {replicas: 1}\n"
    brokers = install(engine, chart.render(values), {"millrace": CLUSTER_SECRET})
    produce(brokers[0].box)
    objects = chart.render(values + "listeners: {external: {enabled: true, type: NodePort, protocol: PLAINTEXT}}")
    for pod in reversed(brokers):
        stop(pod.process)
        pod.update(objects["StatefulSet", "millrace-broker"])
        pod.start()
        pod.wait_for_probes()
        assert_replicated(pod.box, "127.0.0.1:9092", replicas=2)
        assert route(objects["Service", f"{pod.name}-external"], brokers) == [pod]
    assert route(objects["Service", "millrace-external"], brokers) == brokers

    bootstrap = f"{brokers[0].address}:30092"
    client = engine.create(["client"], {"MILLRACE_BOOTSTRAP": bootstrap}, {})
    expected = {1: f"{brokers[0].address}:30093", 2: f"{brokers[1].address}:30094"}
    wait_until(lambda: advertised(client, bootstrap) == expected, f"the addresses {expected}", every=0.2)
    assert consume(client) == RECORDS
    # The shell has made way for the broker, which gets the signal.
    stop(brokers[0].process)
