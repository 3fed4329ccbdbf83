"""Collects the public names of a set of programs by running them. Each name is one line, such as `flag millrace-bench produce --topic`."""

import hashlib
import json
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import wait_until
from release_cluster import SECONDS_MAX, ReleaseCluster
from release_data import commit, finish, produce

PROGRAMS = ["millrace-broker", "millrace-controller", "millrace-bench", "millrace"]
# No help text lists these.
UNLISTED_VARIABLES = ["MILLRACE_LOG", "MILLRACE_TRY_LATER_LEVEL"]
TOPIC = "names"
# The `millrace` commands that have the JSON fields of these former ones of `millrace-controller`.
SUCCESSORS = {"topics": "replicas", "topics describe": "replicas", "topics reassign": "reassign"}


def output_of(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=SECONDS_MAX)
    return done.stdout + done.stderr


def version(programs: Path, program: str = "millrace") -> str:
    return output_of(programs / program, "--version").split()[1]


def newest_level(source: Path) -> int:
    (level,) = re.findall(r"const NEWEST: Level = Level\((\d+)\)", (source / "controlplane/api/src/level.rs").read_text())
    return int(level)


def formats(source: Path) -> Iterator[str]:
    """The golden file of each stored or sent format, with its hash."""
    golden = source / "tests/golden"
    for file in golden.rglob("*"):
        if file.is_file() and file.parent.name != "releases":
            yield f"format {file.relative_to(golden)} {hashlib.sha256(file.read_bytes()).hexdigest()[:16]}"


def command_line(programs: Path, *command: str) -> Iterator[str]:
    """Subcommands, flags, their enumerated values and their variables."""
    name = " ".join(command)
    yield f"command {name}"
    text = output_of(programs / command[0], *command[1:], "-h")
    commands, _, options = text.partition("\nOptions:\n")
    for option in re.split(r"\n(?= {2}-\w, --| {6}--)", options):
        flags = re.match(r" +(?:(-\w), )?(--[\w-]+)", option)
        assert flags, option
        flag = flags[2]
        yield from (f"flag {name} {it}" for it in flags.groups() if it)
        yield from (f"variable {name} {flag} {it}" for it in re.findall(r"\[env: (\w+)", option))
        for values in re.findall(r"\[possible values: (.*?)\]", option):
            yield from (f"value {name} {flag} {it}" for it in values.split(", "))
    listed = commands.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for subcommand in re.findall(r"^ {2}([\w-]+)", listed, re.MULTILINE):
        if subcommand != "help":
            yield from command_line(programs, *command, subcommand)


def toml_keys(programs: Path, scratch: Path, flags: set[str], *command: str) -> Iterator[str]:
    """Tries each flag as a key. A float is valid for no key, so the error shows whether the key is known, and nothing starts."""
    name, file = " ".join(command), scratch / "settings.toml"
    if f"flag {name} --config" not in flags:
        return
    for flag in flags:
        if flag.startswith(f"flag {name} --"):
            key = flag.removeprefix(f"flag {name} --").replace("-", "_")
            file.write_text(f"{key} = 0.5\n")
            error = output_of(programs / command[0], *command[1:], "--config", file)
            if not any(text in error for text in ("unknown field", "is no setting", "unknown setting")):
                yield f"toml {name} {key}"


def settings(programs: Path, scripts: Path, scratch: Path) -> set[str]:
    """All names that need no cluster."""
    names = {name for program in PROGRAMS if (programs / program).exists() for name in command_line(programs, program)}
    names |= set(toml_keys(programs, scratch, names, "millrace-broker"))
    names |= set(toml_keys(programs, scratch, names, "millrace-controller", "serve"))
    for program in PROGRAMS[:2]:
        binary = (programs / program).read_bytes()
        names |= {f"variable {program} {it}" for it in UNLISTED_VARIABLES if it.encode() in binary}
    for script in scripts.iterdir():
        text = script.read_text()
        names |= {f"variable scripts {it}" for it in re.findall(r"\$\{(MILLRACE_\w+)", text)}
        for usage in re.findall(r'"usage: scripts/[^"]*', text):
            names |= {f"flag scripts/{script.name} {it}" for it in re.findall(r"--[\w-]+", usage)}
    return names


def fields(value: Any, path: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key}"
            yield from fields(inner, f"{path}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, f"{path}[]")


def use(cluster: ReleaseCluster) -> Consumer:
    """Makes the metrics and fields appear that exist only with topics, replicas and groups. Returns a member of the group `live`."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    finish(admin.create_topics([NewTopic(TOPIC, 2, 1)]))
    # The first release has neither replication nor group membership.
    wait(admin.create_topics([NewTopic("replicated", 2, 2)]).values())
    produce(cluster.bootstrap, TOPIC, 2, 5)
    for group in ["idle", "live"]:
        commit(cluster.bootstrap, group, TopicPartition(TOPIC, 0, 1))
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "live"})
    consumer.subscribe([TOPIC])
    assert wait_until(lambda: consumer.poll(1), "a record").error() is None
    return consumer


def controller_json(cluster: ReleaseCluster) -> Iterator[str]:
    stopped = cluster.data / "controller-3"
    commands: list[tuple[str, list[object]]] = [
        ("status", []),
        ("brokers", []),
        ("topics", []),
        ("configs", []),
        ("features", []),
        ("quorum status", []),
        ("topics describe", [TOPIC]),
        ("configs set", ["num.partitions=2"]),
        ("topics reassign", [TOPIC, "--brokers", "1"]),
        ("brokers drain", [2, "--wait-seconds", 1]),
        ("quorum transfer", [1]),
        ("quorum add", [f"1={cluster.listen_address('controller', 1)}"]),
        ("quorum remove", [9]),
        ("dump", [stopped]),
    ]
    for command, arguments in commands:
        if command == "dump":
            cluster.stop("controller", 3)
        text = cluster.run("controller", *SUCCESSORS.get(command, command).split(), *arguments, "--json").stdout
        for document in text.splitlines() if command == "dump" else filter(None, [text]):
            yield from (f"json millrace-controller {command} {it}" for it in fields(json.loads(document)))


def bench_json(cluster: ReleaseCluster) -> Iterator[str]:
    target = ["--bootstrap", cluster.bootstrap]
    load = [*target, "--partitions", 1, "--connections", 1]

    def run(command: str, *arguments: object) -> list[str]:
        file = cluster.data / f"{command}.json"
        done = cluster.run("bench", command, "--json", file, *arguments)
        if "unrecognized subcommand" in done.stderr:
            return []
        # `ramp` fails when the broker is slow, and still writes every field.
        assert done.returncode == 0 or (command == "ramp" and file.exists()), done
        return [f"json millrace-bench {command} {it}" for it in fields(json.loads(file.read_text()))]

    yield from run("produce", *load, "--topic", "bench", "--bytes", "200k")
    runs = [
        ("consume", *target, "--topic", "bench"),
        ("produce", *load, "--topic", "paced", "--records-per-second", 100, "--seconds", 1),
        ("e2e", *load, "--topic", "e2e", "--records-per-second", 100, "--seconds", 1),
        ("ramp", *load, "--topic", "ramp", "--from", 100, "--step-seconds", 1, "--p99-ms-max", 0.001),
        ("offsets", *load, "--groups", 2, "--bytes", "2k"),
    ]
    with ThreadPoolExecutor(3) as pool:
        for names in pool.map(lambda it: run(*it), runs):
            yield from names


def limits_json(cluster: ReleaseCluster) -> Iterator[str]:
    """Takes long, so cli/tests/programs/bench/limits.rs checks these names in the run that it makes anyway."""
    file = cluster.data / "limits.json"
    done = cluster.run("bench", "limits", "--quick", "--data", cluster.data, "--json", file)
    assert done.returncode == 0, done
    report = json.loads(file.read_text())
    yield from (f"limits field {it}" for it in fields(report))
    # A short run may use less CPU time than the kernel counts.
    yield from (f"limits figure {it['name']}" for it in report["figures"] if it["unit"] != "CPU s/GB")


def metrics(cluster: ReleaseCluster) -> Iterator[str]:
    """Each metric, and each of its labels."""
    for kind, number in cluster.processes:
        for line in (cluster.http(kind, number, "/metrics") or "").splitlines():
            if line.startswith("# TYPE "):
                yield f"metric {kind} {line.split()[2]}"
            elif not line.startswith("#"):
                name, _, labels = line.partition("{")
                yield from (f"label {kind} {name} {it}" for it in re.findall(r'(\w+)="(?:[^"\\]|\\.)*"', labels))
