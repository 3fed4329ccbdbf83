"""Prints the licence notices of the crates that the programs are built from. Reads `cargo metadata` on standard input."""

import json
import re
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

NOTICE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.(rs|py|toml)$)", re.IGNORECASE)
HEADER = """Third-party software in Millrace

The programs include the Rust standard library (MIT OR Apache-2.0) and code from the crates below, unmodified.
The source of each crate is at https://crates.io/crates/NAME/VERSION. The licence files of the crates follow the list.
"""


def dependencies(metadata: dict[str, Any]) -> list[dict[str, Any]]:
    """The third-party crates that `millrace` needs, without those that only tests and build scripts use."""
    packages = {package["id"]: package for package in metadata["packages"]}
    edges = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    pending = [member for member in metadata["workspace_members"] if packages[member]["name"] == "millrace"]
    found = set()
    while pending:
        package = pending.pop()
        if package not in found:
            found.add(package)
            pending += [edge["pkg"] for edge in edges[package] if any(use["kind"] is None for use in edge["dep_kinds"])]
    return [packages[package] for package in sorted(found - set(metadata["workspace_members"]))]


def notice_files(crate: dict[str, Any]) -> list[Path]:
    """Includes subdirectories, where crates keep the notices of bundled C libraries."""
    root = Path(crate["manifest_path"]).parent
    return sorted(path for path in root.rglob("*") if NOTICE_FILE.match(path.name) and path.is_file())


def main() -> None:
    print(HEADER)
    crates_by_text = defaultdict(list)
    for crate in dependencies(json.load(sys.stdin)):
        name = f"{crate['name']} {crate['version']}"
        files = notice_files(crate)
        authors = ", ".join(crate["authors"]) or crate["repository"]
        print(f"{name}: {crate['license']}" + ("" if files else f" (has no licence file; by {authors})"))
        for path in files:
            crates_by_text[path.read_text(encoding="utf-8", errors="replace").strip()].append(name)
    for text, names in crates_by_text.items():
        print(f"\n{'=' * 80}\n{', '.join(dict.fromkeys(names))}\n{'=' * 80}\n\n{text}")


if __name__ == "__main__":
    main()
