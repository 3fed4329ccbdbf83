"""Runs the commands, variables and probes of deploy/container and deploy/kubernetes as written, without a container engine.

Each service or pod gets a network namespace, its volumes and its memory limit, and runs as the image's user with io_uring refused."""

import contextlib
import dataclasses
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import hosts
import pytest
import yaml
from cluster import ROOT, wait_until
from container import USER, WITHOUT_IO_URING, container

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

FILES, MANIFESTS = ROOT / "deploy/container", ROOT / "deploy/kubernetes"
NAMESPACE = "streams"
RECORDS = [str(number) for number in range(1, 101)]


class Engine:
    """Stands in for a container engine. The output of the processes goes to pytest."""

    def __init__(self, stack, directory):
        self.stack, self.directory = stack, directory
        self.network = stack.enter_context(hosts.Network(f"host{number}" for number in range(8)))
        self.free_hosts = iter(self.network.hosts)
        self.hosts_file = directory / "hosts"
        self.hosts_file.write_text("127.0.0.1 localhost\n")
        self.hosts_file.chmod(0o644)

    def volume(self, name):
        """Returns the arguments of `mount`."""
        (self.directory / name).mkdir(exist_ok=True)
        os.chown(self.directory / name, USER, USER)
        return ["--bind", self.directory / name]

    def create(self, names, variables, mounts, **limits):
        host, box = next(self.free_hosts), self.stack.enter_context(container(**limits))
        with self.hosts_file.open("a") as file:
            print(self.network.address(host), *names, file=file)
        as_root = box.prefix[box.prefix.index("nsenter") : box.prefix.index("prlimit")]
        hosts.do(*as_root, "mount", "--bind", self.hosts_file, "/etc/hosts")
        # This keeps the mount points off the machine's own file system.
        for parent in {Path(target).parent for target in mounts}:
            hosts.do(*as_root, "mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", parent)
        for target, source in mounts.items():
            hosts.do(*as_root, "mount", "-o", "X-mount.mkdir", *source, target)
        return dataclasses.replace(box, prefix=[*self.network.on(host), *box.prefix, *map("=".join, variables.items())])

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


def metadata(box, bootstrap):
    return json.loads(box.output("kcat", "-LJ", "-m", 60, "-b", bootstrap))


def assert_replicated(box, bootstrap):
    def isr_sizes():
        return [len(partition["isrs"]) for topic in metadata(box, bootstrap)["topics"] for partition in topic["partitions"]]

    wait_until(lambda: isr_sizes() == [3, 3, 3], "three replicas in sync", every=0.2)


def stop(process):
    process.terminate()
    assert process.wait() == 0


def mib(size):
    return int(re.fullmatch(r"(\d+)(m|Mi)", size)[1])


def test_the_default_command_of_the_image(engine):
    instructions = dict(re.findall(r"^([A-Z]+) (.*)", (FILES / "Containerfile").read_text(), re.MULTILINE))
    assert instructions["USER"] == f"{USER}:{USER}"
    box = engine.create(["dev"], {}, {instructions["VOLUME"]: engine.volume("data")})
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
            else:
                assert processes[other].wait() == 0, other
        processes[name] = engine.start(boxes[name], service["command"])
    brokers = [name for name in services if name.startswith("broker")]
    for name in brokers:
        wait_until_healthy(name)

    client = boxes["broker-1"]
    produce(client)
    assert consume(boxes["broker-3"]) == RECORDS
    assert_replicated(client, "broker-1:19092")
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


class Pod:
    def __init__(self, engine, workload, ordinal):
        self.engine = engine
        name, spec = f"{workload['metadata']['name']}-{ordinal}", workload["spec"]["template"]["spec"]
        (self.spec,) = spec["containers"]
        assert spec["securityContext"]["runAsUser"] == USER
        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE, "metadata.labels['apps.kubernetes.io/pod-index']": str(ordinal)}
        variables = {entry["name"]: entry.get("value") or fields[entry["valueFrom"]["fieldRef"]["fieldPath"]] for entry in self.spec["env"]}
        self.command = [re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], word) for word in self.spec["command"]]
        volumes = {claim["metadata"]["name"]: engine.volume(name) for claim in workload["spec"].get("volumeClaimTemplates", [])}
        volumes |= {volume["name"]: self.volume(name, volume, spec["securityContext"]["fsGroup"]) for volume in spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.spec["volumeMounts"]}
        service, limits = workload["spec"].get("serviceName"), self.spec["resources"]["limits"]
        names = [f"{name}.{service}", f"{name}.{service}.{NAMESPACE}.svc"] if service else [name]
        self.box = engine.create(names, variables, mounts, memory_mib=mib(limits["memory"]), cpus=int(limits.get("cpu", 1)))

    def volume(self, pod, volume, group):
        if "emptyDir" in volume:
            assert volume["emptyDir"]["medium"] == "Memory"
            return ["-t", "tmpfs", "-o", f"size={mib(volume['emptyDir']['sizeLimit'])}m", "tmpfs"]
        # Each pod gets its own copy, as from the kubelet. Rewriting a shared file would race with the pods that are starting.
        name = f"{pod}-{volume['secret']['secretName']}"
        source, file = self.engine.volume(name), self.engine.directory / name / "secret"
        file.write_text("a cluster secret that is only for this test")
        file.chmod(volume["secret"]["defaultMode"])
        os.chown(file, 0, group)
        return source

    def start(self):
        self.process = self.engine.start(self.box, self.command)

    def wait_for_probes(self):
        assert self.spec["readinessProbe"]["httpGet"]["path"] == "/readyz/in-sync"
        ports = {port["name"]: port["containerPort"] for port in self.spec["ports"]}
        for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
            request = self.spec[probe]["httpGet"]
            wait_for(self.box, self.process, ["curl", "-f", f"http://127.0.0.1:{ports[request['port']]}{request['path']}"])


def test_the_kubernetes_manifests(engine, capfd):
    files = yaml.safe_load((MANIFESTS / "kustomization.yml").read_text())["resources"]
    objects = {(it["kind"], it["metadata"]["name"]): it for file in files for it in yaml.safe_load_all((MANIFESTS / file).read_text())}
    pods = []
    for name in ("millrace-broker", "millrace-controller"):
        workload = objects["StatefulSet", name]
        spec = workload["spec"]
        labels = spec["template"]["metadata"]["labels"]
        assert objects["Service", spec["serviceName"]]["spec"]["selector"] == labels
        assert objects["PodDisruptionBudget", name]["spec"]["selector"]["matchLabels"] == labels
        # The brokers start before the controllers' names resolve, as they may in Kubernetes.
        for index in range(spec["replicas"]):
            pods.append(Pod(engine, workload, spec["ordinals"]["start"] + index))
            pods[-1].start()
    for pod in pods:
        pod.wait_for_probes()
    job = Pod(engine, objects["Job", "millrace-defaults"], 0)
    wait_until(lambda: job.box.run(*job.command).returncode == 0, "the job to succeed")

    broker = pods[0]
    produce(broker.box)
    broker.process.kill()
    broker.process.wait()
    assert "millrace-" in broker.box.output("ls", "/run/millrace")
    broker.start()
    broker.wait_for_probes()
    assert_replicated(broker.box, "127.0.0.1:9092")
    assert consume(broker.box) == RECORDS
    stop(broker.process)
    assert "cannot recover a shared-memory file" not in capfd.readouterr().err
