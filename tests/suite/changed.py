"""Selects the tests of `scripts/test --changed`. Prints a nextest filter, then one Python file per line."""

import json
import re
import subprocess
import sys
from pathlib import Path

CLIENTS = Path("tests/clients")
RUST_ALWAYS = "binary(=tidy) + test(golden) + test(server_references::)"
AFFECT_ALL_CRATES = re.compile(r"Cargo\.(toml|lock)$|\.config/nextest|tests/golden/")
# These lie in the directory of a crate that does not read them.
AFFECT_NO_CRATE = re.compile(r".*\.(py|md)$|tests/\w+\.txt$|tests/(?!src/|tests/|sim/)[^/]+/|bench/(client|driver|stores)/")
# Test files that depend on paths without importing them.
TESTS_OF_PATHS = {
    r".*\.md$": "test_doc*.py",
    r"bench/(client|driver)/|scripts/bench$": "test_*benchmark*.py",
    r"deploy/(helm|kubernetes)/": "test_chart*.py",
    r"deploy/|scripts/package$": "test_deployment.py",
    r"tests/(go|java)/": "test_*clients.py",
    r"scripts/": "test_dev.py",
    r"scripts/|tests/suite/": "test_suite.py",
    r"tests/conformance/": "test_conformance*.py",
    r"tests/(requirements\.txt|clients/(conftest\.py|pytest\.ini))$": "test_*.py",
}
IMPORT = re.compile(r"^ *(?:from|import) (\w+)", re.MULTILINE)


def output(*command: str) -> str:
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"cannot select tests: `{' '.join(command)}` failed")
    return done.stdout


def default_base() -> str:
    for revision in ("@{upstream}", "origin/HEAD"):
        if subprocess.run(["git", "rev-parse", "--verify", revision], capture_output=True, check=False).returncode == 0:
            return revision
    return "HEAD"


def changed_paths(base: str) -> list[str]:
    """Includes uncommitted and untracked files, and both names of a moved file."""
    fork = output("git", "merge-base", "--", base, "HEAD").strip()
    listed = output("git", "diff", "--name-only", "--no-renames", "-z", fork, "--")
    listed += output("git", "ls-files", "--others", "--exclude-standard", "-z")
    return listed.split("\0")[:-1]


def crates_by_directory() -> dict[Path, str]:
    metadata = json.loads(output("cargo", "metadata", "--no-deps", "--format-version=1", "--locked"))
    return {Path(crate["manifest_path"]).parent.relative_to(metadata["workspace_root"]): crate["name"] for crate in metadata["packages"]}


def rust_filter(paths: list[str], crates: dict[Path, str]) -> str:
    if any(map(AFFECT_ALL_CRATES.match, paths)):
        return "all()"
    terms = set()
    for path in paths:
        directory = next((parent for parent in Path(path).parents if parent in crates), None)
        if directory and not AFFECT_NO_CRATE.match(path):
            scope = "package" if Path(path).is_relative_to(directory / "tests") else "rdeps"
            terms.add(f"{scope}(={crates[directory]})")
    return " + ".join([*sorted(terms), RUST_ALWAYS])


def python_files(paths: list[str]) -> list[Path]:
    sources = [*CLIENTS.glob("*.py"), *Path("tests/conformance").glob("*.py")]
    imports = {source: set(IMPORT.findall(source.read_text())) for source in sources}
    affected = {Path(path).stem for path in paths if re.fullmatch(r"tests/(clients|conformance)/\w+\.py", path)}
    # A test that reads a page has its name in a string, with or without the extension.
    for page in (Path(path) for path in paths if path.endswith(".md")):
        named = re.compile(rf'["/]{re.escape(page.stem)}(\.md|")')
        affected |= {source.stem for source in sources if named.search(source.read_text())}
    while importers := {source.stem for source in sources if imports[source] & affected} - affected:
        affected |= importers
    patterns = ["test_release_*.py", *(f"{name}.py" for name in affected if name.startswith("test_"))]
    patterns += [tests for source, tests in TESTS_OF_PATHS.items() if any(re.match(source, path) for path in paths)]
    return sorted({file for pattern in patterns for file in CLIENTS.glob(pattern)})


if __name__ == "__main__":
    since = sys.argv[1] or default_base()
    changes = changed_paths(since)
    print(f"files changed since {since}: {len(changes)}", file=sys.stderr)
    print(rust_filter(changes, crates_by_directory()), *python_files(changes), sep="\n")
