"""Every subcommand of `millrace` prints JSON with `--json`.

`test_release_names.py` runs and parses those that release_json.py lists. This file runs all others."""

import json
import re
import shlex

import release_json
from cluster import running_cluster, wait_until
from millrace_command import output, result, run

SESSION_MS = 1_000
# They print a screen or a shell script, or are a server.
WITHOUT_JSON = {"top", "completions", "registry serve"}
# They only hold subcommands.
NOUNS = {"topic", "group", "partition", "txn", "cluster", "quorum", "mirror", "quota", "user", "acl", "profile", "schema", "registry"}
IN_RELEASE_TEST = {it.partition(":")[0] for it in release_json.COMMANDS.strip().splitlines()} | {"brokers drain", "profile list"}
# The tests of their features run these with --json.
TESTED_ELSEWHERE = {"delete-backup", "topic restore", "setup", "convert", "acl suggest", "acl import"}
TESTED_ELSEWHERE |= {f"schema {verb}" for verb in ("list", "get", "create", "check", "delete", "compatibility", "import")}

ON_A_RUNNING_CLUSTER = """
topic describe-storage: orders
topic config: orders --export
group export: billing
group import: audit {offsets} --execute
group delete-offsets: audit --topic orders --execute
clients
replicas
brokers list
brokers cordon: 2
brokers uncordon: 2
brokers maintenance: 2
balancer mode: plan
balancer exclude: orders
balancer include: orders
quorum init
quorum transfer: 1
log-level: debug --for 1s
support-bundle: --output {scratch}/bundle
profile create: other --bootstrap 127.0.0.1:1
profile use: other
profile prompt
profile delete: other
"""


def test_every_subcommand_prints_json(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("MILLRACE_SHARDS", "1")
    covered = set()

    def parse(command, *arguments):
        done = run(*command.split(), *arguments, "--json")
        assert done.returncode == 0, done
        assert isinstance(json.loads(done.stdout), dict | list), done
        covered.add(command)
        return json.loads(done.stdout)

    with running_cluster(controllers=3, brokers=2) as first, running_cluster(controllers=1, brokers=1) as second:
        here = ["--profile", first.data / "profile.toml"]
        there = ["--profile", second.data / "profile.toml"]
        output("topic", "create", "orders", "returns", *here)
        output("topic", "produce", "orders", *here, stdin=b"one\n")
        output("topic", "consume", "orders", "--until-end", "--group", "billing", *here)
        (tmp_path / "offsets").write_text("orders 0 1\n")
        for line in ON_A_RUNNING_CLUSTER.strip().splitlines():
            command, _, arguments = line.partition(":")
            parse(command, *shlex.split(arguments.format(offsets=tmp_path / "offsets", scratch=tmp_path)), *here)

        output("topic", "delete", "returns", *here)
        parse("topic undelete", "returns", *here)

        output("mirror", "create", "copy", "--source", first.bootstrap, *there)
        parse("mirror alter", "copy", "--topic", "orders|returns", *there)
        wait_until(lambda: b"returns" in output("topic", "list", *there), "the copies", every=0.3)
        output("mirror", "promote", "copy", *there)
        parse("mirror rollback", "--source", first.bootstrap, "--topic", "returns", "--yes", *there)
        parse("mirror reverse", "back", "--source", second.bootstrap, "--topic", "orders", "--yes", *here)

        data = ["--data", first.data]
        parse("dev status", *data)
        parse("quorum add", f"3@127.0.0.1:{first.port + 3002}", *here)
        parse("quorum remove", 3, "--yes", *here)
        parse("dev kill", "broker", 2, *data)
        parse("dev start", "broker", 2, *data)
        first.kill("broker", 2)
        wait_until(lambda: (result("brokers", *here)[1]["last_beat_ms"] or 0) > SESSION_MS, "the session to expire", every=0.3)
        parse("brokers remove", 2, "--yes", *here)
        parse("brokers admit", 2, *here)

        data = ["--data", second.data]
        parse("dev stop", *data)
        parse("backup", "--data", second.data / "controller-1", "--to", tmp_path / "copy")
        parse("restore", "--data", tmp_path / "copy", "--metadata", second.data / "broker-1/metadata.image", "--yes")
        parse("dev", "--detach", *data)

    subcommands = set(re.findall(r"^### millrace (.+)", output("generate", "markdown").decode(), re.MULTILINE))
    assert subcommands - covered - IN_RELEASE_TEST - TESTED_ELSEWHERE == WITHOUT_JSON | NOUNS
