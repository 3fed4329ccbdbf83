"""Finds out which optional tools this machine lacks."""

import ctypes.util
import functools
import re
import shutil
import subprocess
from pathlib import Path

LINES = Path(__file__).with_suffix(".txt").read_text().splitlines()
OPTIONAL = {line.split()[0] for line in LINES if not line.startswith("#")}
RDKAFKA_HEADER = "/usr/include/librdkafka/rdkafka.h"


def missing(*tools: str | Path) -> str | None:
    """The reason to skip a test that needs these programs, absolute paths or libraries, if any."""
    return next(filter(None, (problem(str(tool)) for tool in tools)), None)


@functools.cache
def problem(tool: str) -> str | None:
    if not is_installed(tool):
        return f"{Path(tool).name} is not installed"
    # From 1.21 on, Go fetches the toolchain that go.mod names.
    if tool == "go" and is_older(["go", "version"], r"go1\.(\d+)", 21):
        return "go is older than 1.21"
    if tool == "javac" and is_older(["javac", "-version"], r"javac (\d+)", 17):
        return "the JDK is older than 17"
    return None


def is_installed(tool: str) -> bool:
    if tool.startswith("lib"):
        return ctypes.util.find_library(tool.removeprefix("lib")) is not None
    return Path(tool).exists() if tool.startswith("/") else shutil.which(tool) is not None


def is_older(command: list[str], pattern: str, minimum: int) -> bool:
    version = re.search(pattern, subprocess.run(command, capture_output=True, text=True, check=False).stdout)
    return version is not None and int(version[1]) < minimum
