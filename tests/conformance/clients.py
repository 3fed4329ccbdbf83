"""Client libraries of other languages, one short program each (`tests/go`, `tests/javascript`): a topic, its leader, records there and back."""

import fcntl
import os
import platform
import shutil
import subprocess
from pathlib import Path

import gap_reading
from three_brokers import rebalance_at_once

TESTS = Path(__file__).parents[1]
GO, JAVASCRIPT = TESTS / "go", TESTS / "javascript"
SECONDS_MAX = 60
INSTALL_SECONDS_MAX = 1800
CONFLUENT = "@confluentinc/kafka-javascript@1.11.1"


class Missing(Exception):
    """A library that this machine cannot install."""


def go_program(name):
    binary = TESTS / ".clients" / name
    installed(["go", "build", "-o", binary, f"./{name}"], GO)
    return [binary]


def javascript_program(name):
    """Some of them want a newer Node.js than systems have, so that comes from the registry too."""
    with (JAVASCRIPT / "package.json").open() as lock:
        # Tests run in several processes, and npm creates the directory long before it is complete.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (complete := JAVASCRIPT / "node_modules/.complete").exists():
            installed(["npm", "install", "--no-audit", "--no-fund"], JAVASCRIPT)
            complete.touch()
    machine = {"x86_64": "x64", "aarch64": "arm64"}[platform.machine()]
    return [JAVASCRIPT / f"node_modules/node-linux-{machine}/bin/node", JAVASCRIPT / f"{name}.mjs"]


def confluent_program(name):
    """It brings a binary of its own for the system's Node.js, from GitHub."""
    folder = TESTS / ".clients/confluent"
    if not (folder / "node_modules").exists():
        folder.mkdir(parents=True, exist_ok=True)
        try:
            installed(["npm", "install", "--no-audit", "--no-fund", f"--prefix={folder}", CONFLUENT], folder)
        except AssertionError as fault:
            raise Missing("its binary cannot be had") from fault
    return ["env", f"NODE_PATH={folder}/node_modules", "node", JAVASCRIPT / f"{name}.mjs"]


def installed(command, folder):
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=INSTALL_SECONDS_MAX)
    assert done.returncode == 0, f"{command} in {folder}:\n{done.stdout}{done.stderr}"


PROGRAMS = {
    "franz-go": ("go", go_program, "franz"), "sarama": ("go", go_program, "sarama"), "kafka-go": ("go", go_program, "segmentio"),
    "kafkajs": ("npm", javascript_program, "kafkajs"), "@platformatic/kafka": ("npm", javascript_program, "platformatic"),
    "@confluentinc/kafka-javascript": ("npm", confluent_program, "confluent"),
}


def run(bootstrap):
    """Prints a line for each library; returns how many failed."""
    failed = 0
    skips_fail = os.environ.get("CI") == "true"
    for library, (needed, program, name) in PROGRAMS.items():
        if not shutil.which(needed):
            print(f"{library:31} skipped: there is no {needed}", flush=True)
            failed += skips_fail
            continue
        try:
            command = program(name)
        except Missing as missing:
            print(f"{library:31} skipped: {missing}", flush=True)
            failed += skips_fail
            continue
        done = subprocess.run([*command, bootstrap], capture_output=True, text=True, timeout=SECONDS_MAX, env={**os.environ, "NODE_NO_WARNINGS": "1"})
        failed += done.returncode != 0
        print(f"{library:31} {'ok' if done.returncode == 0 else 'FAILED ' + done.stdout + done.stderr}", flush=True)
    return failed


def run_gap_readers(bootstrap):
    """Has each library read a cleaned log. Prints a line for each, and returns how many failed. `run` reports missing tools."""
    readers = {}
    if shutil.which("go"):
        # The program can also use kafka-go. With one batch per fetch, its 0.4.51 never gets past a compressed batch that lost its last records.
        readers |= {library: [*go_program("gaps"), library] for library in ("franz-go", "sarama")}
    if shutil.which("npm"):
        readers["kafkajs"] = ["env", "NODE_NO_WARNINGS=1", *javascript_program("kafkajs-gaps")]
        rebalance_at_once(bootstrap)
    failed, port = 0, int(bootstrap.rpartition(":")[2])
    for library, command in readers.items():
        # kafkajs has no other codecs built in.
        codecs = ["none", "gzip"] if library == "kafkajs" else gap_reading.CODECS
        try:
            gap_reading.check(port, f"gaps-{library}-{os.getpid()}", gap_reading.program_reader(command), knows_position=False, codecs=codecs)
            outcome = "ok"
        except AssertionError as error:
            failed, outcome = failed + 1, f"FAILED {error}"
        print(f"{library + ', across gaps':31} {outcome}", flush=True)
    return failed
