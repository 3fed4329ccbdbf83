"""What the Helm chart renders and what it refuses. test_container_files.py runs clusters from it."""

import json
import os
import re
import subprocess
import tomllib

import chart
import pytest
import yaml
from chart import CHART, MANIFESTS
from cluster import ROOT
from release_cluster import current_programs
from secure_keys import Authority, write_private

HEADER = "# Generated from deploy/helm/millrace. To update it, run: MILLRACE_WRITE_DOCS=1 scripts/test test_chart\n"
EXTERNAL = "enabled: true, protocol: PLAINTEXT"
PROMETHEUS = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}


def pod_of(workload):
    return workload["spec"]["template"]


def test_the_manifests_are_up_to_date():
    generated = {}
    text = chart.template("job: {helmHook: false}", kubernetes="1.31.0", security="secured")
    for name, document in re.findall(r"^# Source: millrace/templates/(\w+)\.yaml\n(.*?)(?=^---$|\Z)", text, re.MULTILINE | re.DOTALL):
        generated[f"{name}.yml"] = generated.get(f"{name}.yml", HEADER) + f"---\n{document.strip()}\n"
    # Each `kubectl apply` would run this job again, and turn lost volumes into a new, empty cluster.
    del generated["init.yml"]
    if os.environ.get("MILLRACE_WRITE_DOCS") == "1":
        for name, content in generated.items():
            (MANIFESTS / name).write_text(content)
    found = {file.name: file.read_text() for file in MANIFESTS.glob("*.yml") if file.name != "kustomization.yml"}
    assert found == generated, "run this test with MILLRACE_WRITE_DOCS=1 to rewrite the manifests"
    assert chart.manifests() == chart.parse("".join(generated.values()))


def test_names_and_selectors_are_those_of_installed_clusters():
    objects = chart.manifests()
    kinds = ("Service", "PodDisruptionBudget", "StatefulSet", "NetworkPolicy")
    servers = {(kind, f"millrace-{it}") for kind in kinds for it in ("broker", "controller")}
    assert set(objects) == servers | {("Service", "millrace"), ("Job", "millrace-defaults")}
    for component in ("broker", "controller"):
        spec = objects["StatefulSet", f"millrace-{component}"]["spec"]
        assert spec["selector"] == {"matchLabels": {"app.kubernetes.io/name": "millrace", "app.kubernetes.io/component": component}}
        assert [claim["metadata"] for claim in spec["volumeClaimTemplates"]] == [{"name": "data"}]


def test_only_an_install_forms_a_cluster():
    assert "annotations" not in chart.render("")["Job", "millrace-init"]["metadata"]
    upgrade = chart.helm("template", "millrace", CHART, "--is-upgrade", "--kube-version=1.35.0")
    assert upgrade.returncode == 0, upgrade.stderr
    assert ("Job", "millrace-init") not in chart.parse(upgrade.stdout)


def test_the_registry_needs_no_hook_to_log_in():
    """`helm install --wait` runs hooks only once the registry is ready."""
    pod = pod_of(chart.render("registry: {enabled: true}", security="secured")["Job", "millrace-init"])["spec"]
    _, admin = pod["containers"]
    assert admin["command"][1:4] == ["user", "create", "admin"]
    assert {it["name"] for it in admin["volumeMounts"]} == {it["name"] for it in pod["volumes"]} >= {"admin"}


@pytest.mark.parametrize("values", ["", "job: {helmHook: false}"])
def test_argo_cd_creates_no_job_again(values):
    """It creates whatever is missing, except hooks."""
    for (kind, name), job in chart.render(values).items():
        if kind == "Job" and "ttlSecondsAfterFinished" in job["spec"]:
            assert {"helm.sh/hook", "argocd.argoproj.io/hook"} & set(job["metadata"].get("annotations", {})), name


@pytest.mark.parametrize("flags", [[], ["--is-upgrade"]])
def test_helm_does_not_guess_the_security_of_a_cluster_that_it_cannot_see(flags):
    done = chart.helm("template", "millrace", CHART, *flags, security="")
    assert done.returncode != 0 and "set security to" in done.stderr


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ("listeners: {internal: {protocol: PLAINTEXT}}\nacls: {enabled: false}", "open to every client"),
        ("sasl: {admin: {username: root}}", "that of the user admin"),
        ("sasl: {admin: {passwordSecretName: own}}\nregistry: {enabled: true}", "in registry.clientSecretName"),
    ],
)
def test_values_that_contradict_a_secured_release_are_refused(values, problem):
    assert problem in chart.helm("template", "millrace", CHART, values=values, security="secured").stderr


def test_a_secured_release_takes_named_secrets_and_gives_prometheus_the_token():
    values = "controllers: {tlsSecretName: own}\nnetworkPolicy: {enabled: false}\nserviceMonitor: {enabled: true}"
    objects = chart.render(values, security="secured")
    assert "NetworkPolicy" not in [kind for kind, _ in objects]
    assert "millrace-control-tls" not in re.findall(r"'secretName': '(.*?)'", str(objects))
    (endpoint,) = objects["ServiceMonitor", "millrace-broker"]["spec"]["endpoints"]
    assert (endpoint["scheme"], endpoint["tlsConfig"]["ca"]["secret"]["name"]) == ("https", "own")
    assert endpoint["authorization"]["credentials"] == {"name": "millrace-metrics", "key": "token"}


def test_the_examples_of_the_manual_render():
    examples = re.findall(r"^```yaml\n(.*?)^```", (ROOT / "docs/deploy/kubernetes.md").read_text(), re.MULTILINE | re.DOTALL)
    assert examples
    for values in examples:
        chart.render(values, security="secured")


def test_the_chart_passes_lint():
    done = chart.helm("lint", "--strict", CHART, security="")
    assert done.returncode == 0, done.stdout


def test_the_schema_names_each_mistyped_value():
    values = """
        broker: {replicas: 5}
        brokers: {resources: {limit: {cpu: 1}}, storage: {size: 100GB}}
        controllers: {replicas: 2}
        listeners: {internal: {protocol: TLS}, external: {enable: true, host: a b, overrides: {first: {port: 1}}}}
        networkPolicy: {clients: [{podSelector: {app: shop}}]}
        tieredStorage: {bucket: records, region: eu west, deleteDelay: soon}
    """
    done = chart.helm("template", "millrace", CHART, values=values)
    assert done.returncode != 0
    for key in ("broker", "limit", "enable", "first", "app", "bucket"):
        assert f"'{key}' not allowed" in done.stderr
    for path in ("/brokers/storage/size", "/controllers/replicas", "/listeners/internal/protocol", "/listeners/external/host"):
        assert path in done.stderr
    assert "/tieredStorage/region" in done.stderr and "/tieredStorage/deleteDelay" in done.stderr


# Each set of values has the problems that follow it, and no others.
CONFLICTS = {
    """
    listeners: {internal: {tlsSecretName: tls}, external: {enabled: true, protocol: SSL, host: kafka.test, overrides: {"3": {port: 1}}}}
    sasl: {admin: {passwordSecretName: admin}}
    acls: {superUsers: ["User:admin"]}
    clusterConfig: {default.replication.factor: 4}
    zones: {asRacks: true}
    networkPolicy: {enabled: true}
    serviceMonitor: {enabled: true}
    """: [
        "listeners.external.tlsSecretName is required",
        "PLAINTEXT does not use TLS",
        "no listener has the protocol SASL_SSL",
        "without acls.enabled",
        "brokers 1 and 2 would both advertise kafka.test:9094",
        "larger than brokers.replicas",
        "needs Kubernetes 1.35",
        "would block Prometheus",
    ],
    """
    listeners: {internal: {clientAuth: required}, external: {enabled: true, tlsSecretName: shared, clientAuth: required}}
    acls: {enabled: true}
    brokers: {replicas: 1, config: {super.users: "User:admin"}}
    controllers: {tlsSecretName: shared, config: {peers: "1=a:1"}}
    """: [
        "needs another CA",
        "PLAINTEXT does not use TLS",
        "needs a super user",
        "broker 1 has no external host",
        "brokers.config cannot have super.users",
        "controllers.config cannot have peers",
    ],
}


@pytest.mark.parametrize("values", CONFLICTS, ids=["first", "second"])
def test_conflicting_values_are_refused(values):
    done = chart.helm("template", "millrace", CHART, values=values, kubernetes="1.34.0")
    assert done.returncode != 0
    for expected, problem in zip(CONFLICTS[values], re.findall(r"^- .*", done.stderr, re.MULTILINE), strict=True):
        assert expected in problem


@pytest.mark.parametrize(
    ("tiered", "brokers", "problems"),
    [
        ("store: s3://b", "", ["needs tieredStorage.keysSecretName or"]),
        ("store: s3://b, keysSecretName: k, instanceCredentials: true", "", ["choose one"]),
        ("store: 's3://id:hidden@b', keysSecretName: k", "", ["store must be s3://BUCKET"]),
        ("store: s3://b, keysSecretName: k, endpoint: 'https://id:hidden@s3.test'", "", ["endpoint must be"]),
        ("store: s3://b, keysSecretName: k, endpoint: 's3.test:9000'", "", ["endpoint must be"]),
        ("store: s3://b, keysSecretName: k, serviceAccount: {name: a}", "", ["only with tieredStorage.instanceCredentials"]),
        ("store: s3://b, instanceCredentials: true, serviceAccount: {name: a, annotations: {a: b}}", "", ["needs create: true"]),
        ("store: az://account, keysSecretName: k", "", ["store must be s3://BUCKET"]),
        ("store: az://account/b, keysSecretName: k, region: r", "", ["region is set, but"]),
        ("store: gs://b", "", ["needs tieredStorage.keysSecretName or"]),
        ("store: s3://b, keysSecretName: k", "config: {tiered_region: r}", ["brokers.config cannot have tiered_region"]),
        ("deleteDelay: 1h, region: r, instanceCredentials: true", "", ["deleteDelay is", "region is", "instanceCredentials is"]),
        ("store: /objects, keysSecretName: k", "extraVolumeMounts: [{mountPath: /objects}]", ["keysSecretName is set, but"]),
        ("store: /objects", "extraVolumeMounts: [{mountPath: /object}, {mountPath: /objects, readOnly: true}]", ["writable volume"]),
    ],
)
def test_conflicting_tiered_storage_values_are_refused(tiered, brokers, problems):
    done = chart.helm("template", "millrace", CHART, values=f"tieredStorage: {{{tiered}}}\nbrokers: {{{brokers}}}")
    assert done.returncode != 0 and "hidden" not in done.stderr
    for expected, problem in zip(problems, re.findall(r"^- .*", done.stderr, re.MULTILINE), strict=True):
        assert expected in problem


def test_a_release_name_must_fit_the_names_of_the_resources():
    chart.render(release="a" * 41)
    for release in ("a" * 42, "a.b", "1a"):
        assert "the release name must" in chart.helm("template", release, CHART).stderr


def test_values_reach_the_pods():
    values = """
        image: {repository: registry.test/millrace, tag: "1.0", pullPolicy: Always, pullSecrets: [registry]}
        zones: {spread: true}
        podSecurityContext: {runAsUser: null}
        controllers: {replicas: 5, nodeSelector: {pool: small}, podDisruptionBudget: {maxUnavailable: 2}}
        brokers:
          storage: {size: 1Ti, className: fast}
          resources: {limits: {memory: 8Gi}}
          config: {log_format: json, connections.max.idle.ms: 6000000, partition_metrics: false, ssl_enabled_protocols: [TLSv1.3]}
          podDisruptionBudget: {enabled: false}
          podLabels: {team: data, app.kubernetes.io/name: other}
          podAnnotations: {note: text}
          tolerations: [{operator: Exists}]
          priorityClassName: high
          extraEnv: [{name: MILLRACE_LOG, value: debug}]
          extraVolumes: [{name: keys, configMap: {name: keys}}]
          extraVolumeMounts: [{name: keys, mountPath: /keys}]
    """
    objects, given = chart.render(values, release="events"), yaml.safe_load(values)["brokers"]
    assert all(name.startswith("events") for _, name in objects)
    brokers, controllers = objects["StatefulSet", "events-broker"], objects["StatefulSet", "events-controller"]
    for workload in (brokers, controllers, objects["Job", "events-defaults"]):
        spec = pod_of(workload)["spec"]
        assert [(it["image"], it["imagePullPolicy"]) for it in spec["containers"]] == [("registry.test/millrace:1.0", "Always")]
        assert spec["imagePullSecrets"] == [{"name": "registry"}]
        assert "runAsUser" not in spec["securityContext"]
        assert spec["volumes"][0]["secret"]["secretName"] == "events"
        assert spec.get("nodeSelector") == (None if workload is brokers else {"pool": "small"})
    metadata, spec = pod_of(brokers)["metadata"], pod_of(brokers)["spec"]
    (container,), (claim,) = spec["containers"], brokers["spec"]["volumeClaimTemplates"]
    assert metadata["labels"] == brokers["spec"]["selector"]["matchLabels"] | {"team": "data"}
    assert metadata["annotations"]["note"] == "text"
    assert (spec["tolerations"], spec["priorityClassName"]) == (given["tolerations"], "high")
    assert spec["topologySpreadConstraints"][-1]["topologyKey"] == "topology.kubernetes.io/zone"
    assert container["resources"]["limits"] == {"cpu": "2", "memory": "8Gi"}
    assert container["env"][-1:] == given["extraEnv"]
    assert (container["volumeMounts"][-1:], spec["volumes"][-1:]) == (given["extraVolumeMounts"], given["extraVolumes"])
    assert (claim["spec"]["storageClassName"], claim["spec"]["resources"]["requests"]["storage"]) == ("fast", "1Ti")
    config = tomllib.loads(objects["ConfigMap", "events-broker"]["data"]["broker.toml"])
    assert config == given["config"]
    assert isinstance(config["connections.max.idle.ms"], int)
    assert "--config=/var/lib/millrace-config/broker.toml" in container["command"]
    assert ("PodDisruptionBudget", "events-broker") not in objects
    assert objects["PodDisruptionBudget", "events-controller"]["spec"]["maxUnavailable"] == 2
    assert ",5=events-controller-5.events-controller:12092" in " ".join(pod_of(controllers)["spec"]["containers"][0]["command"])


@pytest.mark.parametrize("protocol", ["SASL_SSL", "SASL_PLAINTEXT"])
def test_the_broker_accepts_an_internal_listener_with_sasl(protocol, tmp_path):
    listener = f"protocol: {protocol}, tlsSecretName: '{'tls' if protocol == 'SASL_SSL' else ''}'"
    objects = chart.render(f"listeners: {{internal: {{{listener}}}}}\nacls: {{enabled: true, superUsers: ['User:CN=a,O=b', 'User:c']}}")
    (container,) = pod_of(objects["StatefulSet", "millrace-broker"])["spec"]["containers"]
    (name, *flags), _ = chart.expand(container, "millrace-broker-1", 1, "127.0.0.1")
    assert "--super-users=User:CN=a,O=b;User:c" in flags
    authority = Authority(tmp_path / "millrace-internal-tls")
    certificate = authority.issue("broker", names=f"DNS:*.millrace-broker.{chart.NAMESPACE}.svc")
    for file, key in ((certificate.cert, "tls.crt"), (certificate.key, "tls.key"), (authority.cert, "ca.crt")):
        file.rename(file.with_name(key))
    flags = [flag.replace("/var/lib", str(tmp_path)).replace("/run/millrace", "none") for flag in flags]
    flags = [re.sub(r"\[::\]:\d+", "127.0.0.1:0", flag) for flag in flags]
    flags += ["--controllers=127.0.0.1:12092", f"--secret-file={write_private(tmp_path / 'secret', b'x' * 32)}"]
    done = subprocess.run([current_programs() / name, "check", *flags], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr


def tiered_flags(objects):
    (container,) = pod_of(objects["StatefulSet", "millrace-broker"])["spec"]["containers"]
    return [flag for flag in container["command"] if flag.startswith("--tiered-")]


def test_only_the_brokers_get_the_store_and_its_keys():
    values = "store: s3://records/a b, endpoint: 'http://s3.test:9000', region: eu-west-1, keysSecretName: s3, deleteDelay: 1h30m"
    objects, plain = chart.render(f"tieredStorage: {{{values}}}"), chart.render()
    spec = pod_of(objects["StatefulSet", "millrace-broker"])["spec"]
    (volume,) = [it["name"] for it in spec["volumes"] if it.get("secret", {}).get("secretName") == "s3"]
    (directory,) = [it["mountPath"] for it in spec["containers"][0]["volumeMounts"] if it["name"] == volume]
    assert tiered_flags(objects) == [
        "--tiered-store=s3://records/a b",
        "--tiered-endpoint=http://s3.test:9000",
        "--tiered-region=eu-west-1",
        "--tiered-delete-delay=1h30m",
        f"--tiered-keys-file={directory}/credentials",
    ]
    for job in ("millrace-hold", "millrace-roll"):
        for rendered in (objects, plain):
            # The upgrade's id is a checksum of the values.
            assert re.fullmatch("[0-9a-f]{16}", pod_of(rendered["Job", job])["spec"]["containers"][0]["command"].pop(5))
    assert [key for key in objects if objects[key] != plain.get(key)] == [("StatefulSet", "millrace-broker")]


def test_the_broker_accepts_a_directory_as_the_store(tmp_path):
    (tmp_path / "objects").mkdir()
    values = f"tieredStorage: {{store: {tmp_path}/objects, deleteDelay: 1d12h}}\n"
    flags = tiered_flags(chart.render(values + f"brokers: {{extraVolumeMounts: [{{name: shared, mountPath: {tmp_path}/}}]}}"))
    done = subprocess.run([current_programs() / "millrace-broker", "check", *flags], capture_output=True, text=True, timeout=120)
    assert re.search(r"^ok .*object store", done.stdout, re.MULTILINE), done.stdout + done.stderr


def with_instance_credentials(account):
    return chart.render(f"tieredStorage: {{store: s3://records, instanceCredentials: true, serviceAccount: {{{account}}}}}")


@pytest.mark.parametrize(
    ("account", "name", "created"),
    [
        ("", None, []),
        ("name: s3", "s3", []),
        ("create: true, name: s3", "s3", ["s3"]),
        ("create: true", "millrace-broker", ["millrace-broker"]),
    ],
)
def test_only_the_brokers_get_the_service_account(account, name, created):
    objects = with_instance_credentials(account)
    assert tiered_flags(objects) == ["--tiered-store=s3://records", "--tiered-instance-credentials=true"]
    assert [found for kind, found in objects if kind == "ServiceAccount"] == [*created, "millrace-rollout"]
    workloads = [("StatefulSet", "millrace-broker"), ("StatefulSet", "millrace-controller"), ("Job", "millrace-defaults")]
    assert [pod_of(objects[it])["spec"].get("serviceAccountName") for it in workloads] == [name, None, None]


def test_brokers_restart_for_another_role():
    first, second = (with_instance_credentials(f"create: true, annotations: {{eks.amazonaws.com/role-arn: {it}}}") for it in "ab")
    assert first["ServiceAccount", "millrace-broker"]["metadata"]["annotations"] == {"eks.amazonaws.com/role-arn": "a"}
    assert pod_of(first["StatefulSet", "millrace-broker"]) != pod_of(second["StatefulSet", "millrace-broker"])


def test_the_network_policy_does_not_block_the_store():
    objects = chart.render("networkPolicy: {enabled: true}\ntieredStorage: {store: s3://records, keysSecretName: s3}")
    assert objects["NetworkPolicy", "millrace-broker"]["spec"]["policyTypes"] == ["Ingress"]


def test_brokers_restart_for_a_change_of_config_but_not_for_scaling():
    def pod(replicas, shards):
        values = f"brokers: {{replicas: {replicas}, config: {{shards: {shards}}}}}\nlisteners: {{external: {{{EXTERNAL}, type: NodePort}}}}"
        return pod_of(chart.render(values)["StatefulSet", "millrace-broker"])

    assert pod(12, 1) == pod(3, 1) != pod(3, 2)


@pytest.mark.parametrize(
    ("values", "factor", "in_sync"),
    [
        ("brokers: {replicas: 1}", 1, 1),
        ("brokers: {replicas: 5}", 3, 2),
        ("clusterConfig: {default.replication.factor: 1}", 1, 1),
        ("clusterConfig: {min.insync.replicas: 1}", 3, 1),
    ],
)
def test_the_default_replication_fits_the_brokers(values, factor, in_sync):
    job = chart.render(values)["Job", "millrace-defaults"]
    assert pod_of(job)["spec"]["containers"][0]["command"][3:] == [f"default.replication.factor={factor}", f"min.insync.replicas={in_sync}"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "post-install,post-upgrade"


def test_the_job_keeps_the_replication_that_an_operator_has_set(cluster):
    def replication_after(values):
        (container,) = pod_of(chart.render(values)["Job", "millrace-defaults"])["spec"]["containers"]
        command, variables = chart.expand(container, "job", 0, "127.0.0.1")
        variables["PATH"] = f"{cluster.binary('millrace-controller').parent}:{os.defpath}"
        variables["MILLRACE_CONTROLLERS"] = cluster.listen_address("controller")
        variables["MILLRACE_SECRET_FILE"] = str(cluster.secret_file)
        subprocess.run(command, env=variables, check=True, timeout=120)
        stored = {it["name"]: it["value"] for it in json.loads(cluster.execute("controller", "configs", "--json").stdout)}
        return int(stored["default.replication.factor"]), int(stored["min.insync.replicas"])

    assert replication_after("") == (3, 2)
    cluster.execute("controller", "configs", "set", "default.replication.factor=5", "min.insync.replicas=3").check_returncode()
    assert replication_after("brokers: {replicas: 5}") == (5, 3)
    assert replication_after("brokers: {replicas: 4}") == (3, 2)
    assert replication_after("clusterConfig: {min.insync.replicas: 3}") == (3, 3)
    assert replication_after("clusterConfig: {default.replication.factor: 3}") == (3, 3)
    assert replication_after("clusterConfig: {default.replication.factor: 1}") == (1, 1)


@pytest.mark.parametrize(
    ("brokers", "size"),
    [
        ("resources: {limits: {cpu: 16}}", "640Mi"),
        ("resources: {limits: {cpu: 15500m}}, tailSize: 0.6G", "640Mi"),
        ("resources: {limits: {cpu: 16}}, tailSize: 1Gi", "1Gi"),
        ("resources: {limits: {cpu: null, memory: 6Gi}}", "1280Mi"),
        ("resources: {limits: null}, config: {shards: 20}", "800Mi"),
        ("extraEnv: [{name: MILLRACE_SHARDS, value: '20'}]", "800Mi"),
    ],
)
def test_the_tail_volume_fits_the_shards(brokers, size):
    volumes = pod_of(chart.render(f"brokers: {{{brokers}}}")["StatefulSet", "millrace-broker"])["spec"]["volumes"]
    assert [it["emptyDir"]["sizeLimit"] for it in volumes if it["name"] == "tail"] == [size]


def test_each_broker_has_its_own_service_and_address():
    objects = chart.render("""
        brokers: {replicas: 10}
        listeners:
          external:
            enabled: true
            protocol: SASL_PLAINTEXT
            host: b{id}.kafka.test
            loadBalancerSourceRanges: [192.0.2.0/24]
            annotations: {dns: "b{id}.kafka.test"}
            bootstrapAnnotations: {dns: kafka.test}
            overrides: {"1": {host: 192.0.2.1, port: 443, annotations: {dns: first.kafka.test}}}
    """)
    (container,) = pod_of(objects["StatefulSet", "millrace-broker"])["spec"]["containers"]
    for number, name, address in ((1, "first.kafka.test", "192.0.2.1:443"), (10, "b10.kafka.test", "b10.kafka.test:9094")):
        pod = f"millrace-broker-{number}"
        service = objects["Service", f"{pod}-external"]
        assert service["metadata"]["annotations"] == {"dns": name}
        assert (service["spec"]["type"], service["spec"]["loadBalancerSourceRanges"]) == ("LoadBalancer", ["192.0.2.0/24"])
        assert service["spec"]["publishNotReadyAddresses"]
        command, variables = chart.expand(container, pod, number, "192.0.2.99")
        command[command.index("millrace-broker")] = "echo"
        printed = subprocess.check_output(command, env=variables | {"PATH": os.defpath}, text=True)
        assert printed.split()[-1] == f"--advertised-listeners=PLAINTEXT://{pod}.millrace-broker.streams.svc:9092,EXTERNAL://{address}"
    bootstrap = objects["Service", "millrace-external"]
    assert bootstrap["metadata"]["annotations"] == {"dns": "kafka.test"}
    # No broker is ready while the controllers are down, and clients must still reach them.
    assert bootstrap["spec"]["publishNotReadyAddresses"]


def test_pods_and_nodes_may_have_only_ipv6_addresses():
    external = f"{EXTERNAL}, type: NodePort, overrides: {{'2': {{host: '2001:db8::2'}}}}"
    objects = chart.render(f"listeners: {{external: {{{external}}}}}\nnetworkPolicy: {{enabled: true}}")
    for rendered in (objects, chart.manifests()):
        assert "0.0.0.0:" not in str(rendered)
    assert "'::/0'" in str(objects["NetworkPolicy", "millrace-broker"])
    (container,) = pod_of(objects["StatefulSet", "millrace-broker"])["spec"]["containers"]
    for number in (1, 2):
        command, variables = chart.expand(container, f"millrace-broker-{number}", number, "2001:db8::1")
        command[command.index("millrace-broker")] = "echo"
        printed = subprocess.check_output(command, env=variables | {"PATH": os.defpath}, text=True)
        assert f",EXTERNAL://[2001:db8::{number}]:" in printed


@pytest.mark.parametrize("peers", [[], [PROMETHEUS]])
def test_the_network_policies_admit_the_release_and_the_listed_peers(peers):
    lists = {name: peers for name in ("clients", "externalClients", "monitoring", "operators")}
    external = {"enabled": True, "protocol": "PLAINTEXT", "type": "NodePort"}
    objects = chart.render(yaml.safe_dump({"networkPolicy": {"enabled": True, **lists}, "listeners": {"external": external}}))
    workloads = [objects["StatefulSet", "millrace-broker"], objects["StatefulSet", "millrace-controller"]]
    pods = [pod_of(it) for it in (*workloads, objects["Job", "millrace-defaults"])]
    own = [{"podSelector": {"matchLabels": pod["metadata"]["labels"]}} for pod in pods]
    for workload in workloads:
        policy = objects["NetworkPolicy", workload["metadata"]["name"]]["spec"]
        assert (policy["podSelector"], policy["policyTypes"]) == (workload["spec"]["selector"], ["Ingress"])
        ports = pod_of(workload)["spec"]["containers"][0]["ports"]
        expected = {port["containerPort"]: (own if port["name"] in ("kafka", "control") else []) + peers for port in ports}
        # A rule without peers would admit everyone.
        assert {port["port"]: rule["from"] for rule in policy["ingress"] for port in rule["ports"]} == {
            port: admitted for port, admitted in expected.items() if admitted
        }


def test_the_service_monitors_scrape_each_pod_once_like_the_shipped_prometheus_config():
    objects = chart.render("serviceMonitor: {enabled: true, labels: {release: prometheus}}\nregistry: {enabled: true}", release="events")
    services = {name: it for (kind, name), it in objects.items() if kind == "Service"}
    for job in yaml.safe_load((ROOT / "deploy/prometheus/prometheus.yml").read_text())["scrape_configs"]:
        name = job["job_name"].replace("millrace", "events")
        monitor = objects["ServiceMonitor", name]
        assert monitor["metadata"]["labels"]["release"] == "prometheus"
        selector, (endpoint,) = monitor["spec"]["selector"]["matchLabels"], monitor["spec"]["endpoints"]
        assert [key for key, it in services.items() if selector.items() <= it["metadata"]["labels"].items()] == [name]
        assert endpoint["port"] in [port["name"] for port in services[name]["spec"]["ports"]]
        assert endpoint.get("params") == job.get("params")
        assert {it["targetLabel"]: it["replacement"] for it in endpoint["relabelings"]} == {"job": job["job_name"], "cluster": "events"}
        shipped = [(it["source_labels"], it["regex"]) for it in job.get("metric_relabel_configs", []) if it["target_label"] == "instance"]
        assert [(it["sourceLabels"], it["regex"]) for it in endpoint.get("metricRelabelings", [])] == shipped
