"""Installs, upgrades and rolls back the Helm chart on a real Kubernetes control plane."""

import contextlib
import functools
import http.client
import operator
import re

import chart
import pytest
import yaml
from chart import CHART, HELM, MANIFESTS
from chart_release import Release
from kubernetes_api import Kubernetes
from release_cluster import RECORDINGS
from skips import needs

pytestmark = [needs(HELM, "curl", "openssl"), pytest.mark.timeout(900)]

RELEASED_CHART = RECORDINGS / "d2308648-chart.tgz"
PODS = [f"{component}-{number}" for component in ("controller", "broker") for number in (3, 2, 1)]
BROKERS = "statefulsets/millrace-broker"


@pytest.fixture(scope="module")
def kubernetes(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield Kubernetes(stack, tmp_path_factory.mktemp("kubernetes"))


@pytest.fixture
def release(kubernetes, tmp_path):
    with contextlib.ExitStack() as stack:
        created = Release(stack, kubernetes, tmp_path)
        yield created
        print(created.job_log.read_text())


def install(release, *arguments, pods=6):
    release.helm("install", *arguments, "--no-hooks")
    release.run_until(lambda: len(release.uid_by_pod) == pods, "all pods")


def assert_refused(release, values, *problems, subcommand="upgrade"):
    output = release.helm(subcommand, CHART, "--no-hooks", f"--set={values}", status=1)
    for expected, problem in zip(problems, re.findall(r"^- .*", output, re.MULTILINE), strict=True):
        assert expected in problem


def assert_waits(release, pods, replaced):
    def is_waiting():
        assert release.replaced == replaced[: len(release.replaced)]
        return release.replaced == replaced and release.job_log.read_text().endswith(f"waiting for {names} to be ready\n")

    names = " ".join(f"millrace-{pod}" for pod in pods)
    release.run_until(is_waiting, f"the rollout to wait for {names}")
    assert release.replaced == replaced


def assert_rolled_out(release, image):
    assert {pod["spec"]["containers"][0]["image"] for pod in release.request("GET", "pods")["items"]} == {image}
    assert {it["spec"]["updateStrategy"]["type"] for it in release.request("GET", "statefulsets")["items"]} == {"RollingUpdate"}


def node_spread(release):
    return release.request("GET", BROKERS)["spec"]["template"]["spec"]["topologySpreadConstraints"][0]["whenUnsatisfiable"]


def test_an_upgrade_of_the_released_chart_waits_for_a_pod_that_fails_halfway(release):
    install(release, RELEASED_CHART)
    release.unready = {"controller-3"}
    release.update_pods()
    helm = release.start_helm("upgrade", CHART, "--reuse-values", "--set=image.tag=next")
    assert_waits(release, ["controller-3"], replaced=["controller-3"])

    # A pod that still runs is left alone until the previous one is back.
    release.unready.add("controller-1")
    assert_waits(release, ["controller-3", "controller-1"], replaced=["controller-3"])
    # Kubernetes would now stop controller 2.
    release.unready.remove("controller-3")
    assert_waits(release, ["controller-1"], replaced=["controller-3", "controller-1"])

    release.unready.clear()
    release.finish(helm)
    assert release.replaced == ["controller-3", "controller-1", "controller-2", "broker-3", "broker-2", "broker-1"]
    assert_rolled_out(release, "millrace:next")
    assert node_spread(release) == "ScheduleAnyway"


def is_secured(release):
    command = release.request("GET", BROKERS)["spec"]["template"]["spec"]["containers"][0]["command"]
    policies = release.kubernetes.request("GET", f"/apis/networking.k8s.io/v1/namespaces/{release.namespace}/networkpolicies")["items"]
    signs = {"--listeners=SASL_SSL://[::]:9092" in command, "--metrics-tls=true" in command, bool(policies)}
    (sign,) = signs
    return sign


def test_a_new_release_is_secured_and_stays_so(release, tmp_path):
    first, *others = chart.secrets(tmp_path / "cluster", release.namespace)
    release.request("POST", "secrets", first)
    assert_refused(release, "image.tag=first", "millrace-control-tls is missing", "millrace-metrics is missing", subcommand="install")
    for secret in others:
        release.request("POST", "secrets", secret)
    install(release, CHART)
    assert is_secured(release)
    for pod in release.request("GET", "pods")["items"]:
        for volume in pod["spec"]["volumes"]:
            assert "secret" not in volume or release.request("GET", f"secrets/{volume['secret']['secretName']}")["data"]
    assert_refused(release, "security=manual", "security must stay secured")
    release.helm("upgrade", CHART, "--no-hooks", "--reset-values")
    assert is_secured(release)


def test_a_plaintext_release_stays_so(release):
    install(release, RELEASED_CHART)
    assert_refused(release, "security=secured", "security must stay manual")
    release.helm("upgrade", CHART, "--no-hooks", "--reset-then-reuse-values")
    assert not is_secured(release)


def kustomized():
    """The manifests with their patches, which only add labels."""
    objects = chart.manifests()
    for patch in yaml.safe_load((MANIFESTS / "kustomization.yml").read_text()).get("patches", []):
        for step in yaml.safe_load(patch["patch"]):
            *parents, label = step["path"].split("/")[1:]
            for target in (it for it in objects.values() if it["kind"] == patch["target"]["kind"]):
                functools.reduce(operator.getitem, parents, target)[label] = step["value"]
    return objects


def test_the_manifests_are_secured_and_leave_a_plaintext_cluster_as_it_is(release):
    plaintext = chart.render()
    secured = kustomized()
    for name in ("millrace-controller", "millrace-broker"):
        installed = release.request("POST", "statefulsets", plaintext["StatefulSet", name])
        with pytest.raises(http.client.HTTPException, match="updates to statefulset spec for fields other than"):
            release.request("PATCH", f"statefulsets/{name}", secured["StatefulSet", name])
        protected = secured["NetworkPolicy", name]["spec"]["podSelector"]["matchLabels"].items()
        assert not protected <= installed["spec"]["template"]["metadata"]["labels"].items()
        assert protected <= secured["StatefulSet", name]["spec"]["template"]["metadata"]["labels"].items()


def test_a_second_upgrade_takes_over_from_a_stuck_one_and_can_be_rolled_back(release):
    values = "--set=controllers.replicas=1,controllers.podDisruptionBudget.maxUnavailable=0,brokers.replicas=2,upgrade.allowUnready=true"
    install(release, CHART, values, pods=3)
    release.crashing = {"broker-1"}
    release.update_pods()
    helm = release.start_helm("upgrade", CHART, values, "--set=image.tag=bad")
    assert_waits(release, ["broker-1"], replaced=["broker-1"])
    helm.terminate()
    release.finish(helm, status=1)

    helm = release.start_helm("upgrade", CHART, values, "--set=image.tag=good", "--wait")
    assert_waits(release, ["broker-1"], replaced=["broker-1", "broker-1"])
    release.crashing.clear()
    release.finish(helm)
    assert release.replaced[2:] == ["controller-1", "broker-2"]
    assert_rolled_out(release, "millrace:good")
    release.run_until(lambda: all(it.poll() is not None for it in release.process_by_job_uid.values()), "the first job to end")

    release.replaced.clear()
    release.crashing = {"broker-1"}
    release.update_pods()
    helm = release.start_helm("rollback", 1)
    assert_waits(release, ["broker-1"], replaced=["broker-1"])
    release.crashing.clear()
    release.finish(helm)
    assert_rolled_out(release, "millrace:local")


def test_unsafe_changes_are_refused_even_without_hooks(release):
    # In a cold start, all pods must be created although none is ready.
    release.unready = set(PODS)
    install(release, CHART)
    assert node_spread(release) == "DoNotSchedule"
    release.unready = {"controller-1", "broker-2"}
    release.update_pods()
    assert_refused(release, "image.tag=next", "not ready: millrace-controller-1.", "not ready: millrace-broker-2.")
    release.unready.clear()
    release.update_pods()
    assert_refused(release, "controllers.replicas=1,brokers.replicas=1,upgrade.drainedBrokers={3}", "must stay 3", "stop broker 2")
    values = "controllers.replicas=5,brokers.storage.size=1Ti,brokers.storage.className=fast,upgrade.drainedBrokers={3}"
    assert_refused(release, values, "must stay 100Gi", "className must stay", "must stay 3", "includes broker 3")
    assert release.replaced == []

    values = "controllers.replicas=1,upgrade.voters=1,brokers.replicas=2,upgrade.drainedBrokers={3},brokers.storage.size=102400Mi"
    release.helm("upgrade", CHART, "--no-hooks", f"--set={values}")
    # The claims keep the size of the quorum.
    release.helm("uninstall")
    # This control plane has no garbage collector.
    release.request("DELETE", "pods")
    assert "set security to" in release.helm("install", CHART, "--no-hooks", status=1)
    assert_refused(release, "controllers.replicas=1,security=secured", "must stay 3", subcommand="install")

    # The controllers' volumes are lost. Nothing here removes the finalizer of a deleted claim.
    for number in (1, 2, 3):
        release.request("PATCH", f"persistentvolumeclaims/data-millrace-controller-{number}", {"metadata": {"finalizers": None}})
        release.request("DELETE", f"persistentvolumeclaims/data-millrace-controller-{number}")
    assert "set security to" in release.helm("install", CHART, "--no-hooks", "--set=formCluster=false", status=1)
    assert "set formCluster=false" in release.helm("install", CHART, "--no-hooks", "--set=security=secured", status=1)
    release.helm("install", CHART, "--no-hooks", "--set=security=secured,formCluster=false")
