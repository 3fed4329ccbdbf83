"""What `millrace` generates from the command-line definitions: the reference page, man pages and completions."""

import os

import pytest

from cluster import ROOT
from millrace_command import output

PAGE = ROOT / "docs/reference/cli.md"


def test_the_reference_page_is_current():
    generated = output("generate", "markdown").decode()
    if os.environ.get("MILLRACE_WRITE_DOCS") == "1":
        PAGE.write_text(generated)
    assert PAGE.read_text() == generated, "run this test with MILLRACE_WRITE_DOCS=1 to rewrite the page"


def test_every_program_and_subcommand_has_a_man_page(tmp_path):
    output("generate", "man", tmp_path / "man1")
    for name in ["millrace", "millrace-topic-create", "millrace-broker", "millrace-controller-serve", "millrace-bench"]:
        assert ".SH SYNOPSIS" in (tmp_path / "man1" / f"{name}.1").read_text()


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completions_cover_subcommands(shell):
    assert b"reset-offsets" in output("completions", shell)
