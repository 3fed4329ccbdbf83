"""Renders the Helm chart, and reads the manifests that are generated from it."""

import json
import re
import subprocess
import textwrap
from pathlib import Path
from typing import Any

import yaml
from cluster import ROOT
from release_cluster import current_programs
from skips import require

CHART, MANIFESTS = ROOT / "deploy/helm/millrace", ROOT / "deploy/kubernetes"
HELM = ROOT / ".tools/helm/bin/helm"
NAMESPACE = "streams"

# By kind and name.
Objects = dict[tuple[str, str], Any]


def helm(*arguments: object, values: str = "", kubernetes: str = "1.35.0", security: str = "manual") -> subprocess.CompletedProcess[str]:
    """Runs a subcommand that needs no cluster. `values` is YAML. An empty `security` is the chart's default."""
    require(HELM)
    command = [str(HELM), *map(str, arguments), f"--namespace={NAMESPACE}", f"--kube-version={kubernetes}", "--values=-"]
    command += [f"--set=security={security}"] if security else []
    return subprocess.run(command, input=textwrap.dedent(values), capture_output=True, text=True, timeout=120, check=False)


def template(values: str = "", release: str = "millrace", kubernetes: str = "1.35.0", security: str = "manual") -> str:
    done = helm("template", release, CHART, values=values, kubernetes=kubernetes, security=security)
    assert done.returncode == 0, done.stderr
    return done.stdout


def parse(text: str) -> Objects:
    documents = [it for it in yaml.safe_load_all(text) if it]
    objects = {(it["kind"], it["metadata"]["name"]): it for it in documents}
    assert len(objects) == len(documents), "two objects have the same kind and name"
    return objects


def render(values: str = "", release: str = "millrace", security: str = "manual") -> Objects:
    return parse(template(values, release, security=security))


def secrets(directory: Path, namespace: str = NAMESPACE) -> list[Any]:
    """The Secrets that `millrace setup` writes for the chart's defaults."""
    subprocess.run([current_programs() / "millrace", "setup", "--kubernetes", namespace, "--dir", directory], check=True, timeout=120)
    return list(json.loads((directory / "secrets.json").read_text())["items"])


def manifests() -> Objects:
    files = yaml.safe_load((MANIFESTS / "kustomization.yml").read_text())["resources"]
    return parse("\n---\n".join((MANIFESTS / file).read_text() for file in files))


def expand(container: Any, pod: str, ordinal: int, node_address: str) -> tuple[list[str], dict[str, str]]:
    """A container's command and variables as the kubelet makes them: `$$` is `$`, and a reference to an unknown variable stays."""
    fields = {
        "metadata.name": pod,
        "metadata.namespace": NAMESPACE,
        "metadata.labels['apps.kubernetes.io/pod-index']": str(ordinal),
        "metadata.labels['topology.kubernetes.io/zone']": f"zone-{ordinal}",
        "status.hostIP": node_address,
    }
    variables = {
        entry["name"]: fields[entry["valueFrom"]["fieldRef"]["fieldPath"]] if "valueFrom" in entry else entry.get("value", "")
        for entry in container["env"]
    }

    def replace(match: re.Match[str]) -> str:
        return "$" if match[0] == "$$" else variables.get(match[1], match[0])

    return [re.sub(r"\$\$|\$\(([^)]*)\)", replace, word) for word in container["command"]], variables
