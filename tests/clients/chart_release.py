"""A Helm release on a real control plane. Stands in for the kubelet and the job controller."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import chart
from kubernetes_api import SECONDS_MAX, Kubernetes
from launcher import Server, wait_until

# Longer ago than minReadySeconds.
LONG_AGO = "2020-01-01T00:00:00Z"
GROUPS = {"statefulsets": "apis/apps", "jobs": "apis/batch", "poddisruptionbudgets": "apis/policy"}


class Release:
    """The release `millrace` in a namespace of its own. Only the rollout's jobs really run."""

    def __init__(self, stack: contextlib.ExitStack, kubernetes: Kubernetes, directory: Path) -> None:
        self.stack = stack
        self.kubernetes = kubernetes
        self.directory = directory
        # Pods are named without the release's prefix. Those in neither set become ready.
        self.crashing: set[str] = set()
        self.unready: set[str] = set()
        self.replaced: list[str] = []
        self.uid_by_pod: dict[str, str] = {}
        self.process_by_job_uid: dict[str, Server] = {}
        # Of the latest job.
        self.job_log = directory / "no-job.log"
        self.job_log.touch()
        metadata = {"generateName": "test-", "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        self.namespace = kubernetes.request("POST", "/api/v1/namespaces", {"metadata": metadata})["metadata"]["name"]
        self.run_until(lambda: self.request("GET", "serviceaccounts/default"), "the controller manager")

    def request(self, method: str, path: str, body: object = None) -> Any:
        group = GROUPS.get(path.partition("/")[0], "api")
        return self.kubernetes.request(method, f"/{group}/v1/namespaces/{self.namespace}/{path}", body)

    def start_helm(self, subcommand: str, *arguments: object) -> Server:
        log = self.directory / "helm.log"
        log.unlink(missing_ok=True)
        command = [chart.HELM, subcommand, "millrace", *arguments, f"--namespace={self.namespace}", "--timeout=15m"]
        environment = {"HOME": self.kubernetes.directory, "KUBECONFIG": self.kubernetes.config}
        return self.stack.enter_context(Server(command, log, env=environment))

    def finish(self, helm: Server, status: int = 0) -> str:
        self.run_until(lambda: helm.poll() is not None, "Helm")
        assert helm.returncode == status, helm.log.read_text()
        return helm.log.read_text()

    def helm(self, subcommand: str, *arguments: object, status: int = 0) -> str:
        return self.finish(self.start_helm(subcommand, *arguments), status)

    def run_until(self, condition: Callable[[], object], what: str) -> None:
        def step() -> object:
            result = condition()
            self.update_pods()
            for job in self.request("GET", "jobs")["items"]:
                self.update_job(job)
            return result

        wait_until(step, what, SECONDS_MAX, every=0.2)

    def update_pods(self) -> None:
        for pod in self.request("GET", "pods")["items"]:
            metadata = pod["metadata"]
            name = metadata["name"].removeprefix("millrace-")
            if self.uid_by_pod.get(name, metadata["uid"]) != metadata["uid"]:
                self.replaced.append(name)
            self.uid_by_pod[name] = metadata["uid"]
            is_ready = name not in self.crashing | self.unready
            container = {"name": pod["spec"]["containers"][0]["name"], "ready": is_ready, "started": name not in self.crashing}
            if container.items() <= pod["status"].get("containerStatuses", [{}])[0].items():
                continue
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": LONG_AGO}
            status = {"phase": "Running", "conditions": [ready], "containerStatuses": [container]}
            self.set_status("pods", metadata, status)

    def update_job(self, job: Any) -> None:
        metadata = job["metadata"]
        if job["status"]:
            return
        if metadata["name"] not in ("millrace-init", "millrace-defaults"):
            if metadata["uid"] not in self.process_by_job_uid:
                self.process_by_job_uid[metadata["uid"]] = self.start_job(job)
            if self.process_by_job_uid[metadata["uid"]].poll() != 0:
                return
        conditions = [{"type": it, "status": "True"} for it in ("SuccessCriteriaMet", "Complete")]
        self.set_status("jobs", metadata, {"startTime": LONG_AGO, "completionTime": LONG_AGO, "conditions": conditions})

    def set_status(self, resource: str, metadata: Any, status: object) -> None:
        patch = {"metadata": {"resourceVersion": metadata["resourceVersion"]}, "status": status}
        self.request("PATCH", f"{resource}/{metadata['name']}/status", patch)

    def start_job(self, job: Any) -> Server:
        """Runs the job's command with the permissions of its service account."""
        spec = job["spec"]["template"]["spec"]
        pod = self.request("POST", "pods?dryRun=All", {"metadata": {"name": "job"}, "spec": spec})
        (container,) = pod["spec"]["containers"]
        (mount,) = container["volumeMounts"]
        account = self.directory / job["metadata"]["uid"]
        account.mkdir()
        (account / "ca.crt").symlink_to(self.kubernetes.authority.cert)
        (account / "token").write_text(self.request("POST", f"serviceaccounts/{spec['serviceAccountName']}/token", {})["status"]["token"])
        command, variables = chart.expand(container, "job", 0, "127.0.0.1")
        variables |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(self.kubernetes.port)}
        variables |= {"NAMESPACE": self.namespace, "POLL_SECONDS": "0.2", "PATH": os.environ["PATH"]}
        command = [word.replace(mount["mountPath"], str(account)) for word in command]
        self.job_log = account / "job.log"
        return self.stack.enter_context(Server(command, self.job_log, env=variables))
