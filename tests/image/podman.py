"""A podman with its own storage and settings, which builds the image without a registry. scripts/test-image installs what it needs."""

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from launcher import Server, wait_until

ROOT = Path(__file__).absolute().parents[2]
FILES = ROOT / "deploy/container"
HOME = ROOT / ".tools/image"
BASE_IMAGE = "docker.io/library/debian:bookworm-slim"
# It is relative, so that the containers stay within this process's limits.
CGROUP_PARENT = f"millrace-image-{os.getpid()}"
STORAGE_SETTINGS = """
[storage]
driver = "overlay"
graphroot = "{home}/storage"
runroot = "{run}/storage"
[storage.options.overlay]
skip_mount_home = "true"
"""
# crun refuses hybrid cgroups, and podman's default limits may be above the hard limits.
ENGINE_SETTINGS = """
[containers]
cgroups = "no-conmon"
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "{run}/engine"
[network]
network_backend = "netavark"
network_config_dir = "{home}/networks"
"""


def attempt(*command: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, timeout=600)


def output(*command: object, stdin: str = "") -> str:
    done = attempt(*command, stdin=stdin)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def configure() -> None:
    """Makes this process's children use the storage in HOME."""
    for variable, text in {"CONTAINERS_STORAGE_CONF": STORAGE_SETTINGS, "CONTAINERS_CONF": ENGINE_SETTINGS}.items():
        file = HOME / variable.lower()
        file.write_text(text.format(home=HOME, run="/run/millrace-image"))
        os.environ[variable] = str(file)


def build(programs: Path, stage: Path) -> None:
    """The directory `stage` replaces the Containerfile's stage that compiles the programs."""
    if attempt("podman", "image", "exists", BASE_IMAGE).returncode:
        output("podman", "import", HOME / "bookworm.tar", BASE_IMAGE)
    for directory in ("out/bin", "src"):
        (stage / directory).mkdir(parents=True)
    for name in ("millrace", "millrace-broker", "millrace-controller"):
        shutil.copy(programs / name, stage / "out/bin")
    shutil.copy(ROOT / "LICENSE", stage / "src")
    (stage / "out/THIRD-PARTY-NOTICES").touch()
    flags = ["--pull-never", "--isolation=chroot", "--network=host", f"--build-context=build={stage}"]
    output("podman", "build", *flags, "--file", FILES / "Containerfile", "--tag=millrace", stage)
    output("podman", "image", "prune", "--force")


@contextlib.contextmanager
def docker_api(directory: Path) -> Iterator[str]:
    """Serves Docker's API, and returns its URL."""
    socket = directory / "docker.sock"
    with Server(["podman", "system", "service", "--time=0", f"unix://{socket}"], directory / "service.log"):
        wait_until(socket.exists, "podman's socket")
        yield f"unix://{socket}"


def run(name: str, *words: object) -> None:
    output("podman", "run", "--detach", "--pull=never", f"--cgroup-parent={CGROUP_PARENT}", f"--name={name}", *words)


def inspect(name: str) -> dict[str, Any]:
    return json.loads(output("podman", "container", "inspect", name))[0]


def log(name: str) -> str:
    done = attempt("podman", "logs", name)
    return done.stdout + done.stderr


def remove_containers() -> None:
    output("podman", "rm", "--all", "--force", "--volumes", "--time=0")
    for kind in ("volume", "network"):
        output("podman", kind, "prune", "--force")
    attempt("find", "/sys/fs/cgroup", "-depth", "-type", "d", "-path", f"*/{CGROUP_PARENT}*", "-delete")
