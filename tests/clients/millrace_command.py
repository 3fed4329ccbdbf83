"""Runs the `millrace` command under test."""

import json
import subprocess
from pathlib import Path
from typing import Any

from release_cluster import current_programs

SECONDS_MAX = 120


def program() -> Path:
    return current_programs().absolute() / "millrace"


def run(*arguments: object, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([str(program()), *map(str, arguments)], input=stdin, capture_output=True, timeout=SECONDS_MAX)


def output(*arguments: object, stdin: bytes = b"") -> bytes:
    """The stdout of a command that must succeed."""
    done = run(*arguments, stdin=stdin)
    assert done.returncode == 0, done
    return done.stdout


def result(*arguments: object) -> Any:
    return json.loads(output(*arguments, "--json"))


def error(*arguments: object, stdin: bytes = b"") -> str:
    """The stderr of a command that must fail."""
    done = run(*arguments, stdin=stdin)
    assert done.returncode == 1, done
    return done.stderr.decode()
