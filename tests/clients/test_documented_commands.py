"""Runs the commands of the manual's pages for a local cluster as written, in a network and pid namespace of their own.

Every `sh` block runs, unless the line before it is `<!-- not run: REASON -->`. A `text` block that directly follows is its expected
output: each line must appear, where any run of spaces matches any other and `...` matches anything."""

import os
import re
import subprocess

import pytest

import hosts
from cluster import ROOT, forget_memory
from millrace_command import program
from skips import needs

BLOCK = re.compile(r"^(<!-- not run: [^\n]+ -->\n+)?```sh\n(.*?)^```\n(?:\s*^```text\n(.*?)^```\n)?", re.MULTILINE | re.DOTALL)
END_OF_BLOCK = "--- end of block ---"
ISOLATED = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
SECONDS_MAX = 240
LOCAL_CLUSTER = "```sh\nmillrace dev --detach --brokers 3\n```\n"
PAGES = [
    "README.md docs/start.md",
    "docs/secure/overview.md",
    "docs/use/command.md",
    "docs/operate/tiered-storage.md",
    "LOCAL_CLUSTER docs/use/share-groups.md docs/use/compaction.md docs/concepts/durability.md docs/operate/monitoring.md",
    "LOCAL_CLUSTER docs/use/schemas.md",
]


def pattern_of(line):
    return ".*".join(r"\s+".join(map(re.escape, part.split())) for part in line.split("..."))


@pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))
@pytest.mark.parametrize("pages", PAGES)
@needs("kcat", "curl", "openssl")
def test_the_commands_of_pages_work_in_one_directory(pages, tmp_path):
    text = "\n".join(LOCAL_CLUSTER if page == "LOCAL_CLUSTER" else (ROOT / page).read_text() for page in pages.split())
    blocks = [(commands, expected) for left_out, commands, expected in BLOCK.findall(text) if not left_out]
    assert any("millrace dev" in commands for commands, _ in blocks)
    script = "ip link set lo up\n" + "".join(f"{commands}echo '{END_OF_BLOCK}'\n" for commands, _ in blocks)
    environment = {"PATH": f"{program().parent}:{os.environ['PATH']}", "HOME": str(tmp_path), "MILLRACE_SHARDS": "1"}
    try:
        done = subprocess.run(
            [*ISOLATED, "bash", "-euo", "pipefail", "-c", script],
            cwd=tmp_path,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=SECONDS_MAX,
        )
    finally:
        for directory in [*tmp_path.glob("*"), *tmp_path.glob("*/.millrace")]:
            forget_memory(directory)
    assert done.returncode == 0, done.stdout
    for (commands, expected), printed in zip(blocks, done.stdout.split(END_OF_BLOCK)[:-1], strict=True):
        for line in expected.splitlines():
            assert re.search(pattern_of(line), printed), f"{commands}did not print `{line}`:\n{printed}"
