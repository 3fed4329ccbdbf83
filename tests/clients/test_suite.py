"""The helpers of scripts/test: phases, the summary, recorded durations and the selection of --changed."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import ROOT

SUITE = ROOT / "tests/suite"
sys.path.append(str(SUITE))

import changed  # noqa: E402
import results  # noqa: E402

REPORT = """<testsuite>
<testcase classname="test_a" name="one" time="2"/><testcase classname="test_a" name="two" time="5"/>
<testcase classname="test_b" name="three" time="1"><failure/></testcase>
<testcase classname="test_c" name="four" time="0"><skipped message="needs root"/></testcase>
</testsuite>"""


@pytest.mark.parametrize("ending", ["exit 3", "kill -KILL $$"])
def test_a_failed_phase_fails_and_the_summary_ends_with_names_and_totals(tmp_path, capsys, ending):
    totals = "=== 1 failed, 2 passed in 8.00s ==="
    command = [sys.executable, SUITE / "phase.py", "--results", tmp_path, "clients", "sh", "-c", f"echo '{totals}'; {ending}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 1 and totals in done.stdout
    (tmp_path / "clients.xml").write_text(REPORT)
    (tmp_path / "skipped").write_text("needs root\n")
    results.summarize(tmp_path, 9)
    summary = capsys.readouterr().out
    assert "Slowest tests\n    5.0 s  clients: test_a two" in summary
    assert "2  needs root" in summary
    assert summary.endswith(f"FAILED clients: test_b three\n\n== Results\n{totals}\n")


@pytest.mark.parametrize(("body", "lint"), [("x", None), ("return x;", "needless_return"), ("x == x", "eq_op")])
def test_a_lint_fails_the_check_but_not_the_build(tmp_path, body, lint):
    if subprocess.run(["cargo", "clippy", "--version"], capture_output=True, check=False).returncode != 0:
        pytest.skip("clippy is not installed")
    (tmp_path / "Cargo.toml").write_text('[package]\nname = "sample"\nedition = "2024"\n[lib]\npath = "lib.rs"\n[workspace]')
    (tmp_path / "lib.rs").write_text(f"pub fn sample(x: bool) -> bool {{ {body} }}")
    environment = os.environ | {"RUSTC_WORKSPACE_WRAPPER": str(SUITE / "rustc-with-clippy")}
    build = ["cargo", "build", "--offline", "--lib", "--tests", "--target-dir", "target"]
    subprocess.run(build, cwd=tmp_path, env=environment, check=True)
    assert (tmp_path / "target/debug/libsample.rlib").exists()
    done = subprocess.run([SUITE / "no-warnings", *build], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == (1 if lint else 0), done.stderr
    assert lint is None or lint in done.stderr


def test_only_files_that_passed_get_a_new_duration(tmp_path):
    for name in "abc":
        (tmp_path / f"test_{name}.py").touch()
    (report := tmp_path / "clients.xml").write_text(REPORT)
    (durations := tmp_path / "durations.json").write_text('{"test_b": 30, "test_c": 40, "test_removed": 1}')
    results.record_durations(report, durations)
    assert json.loads(durations.read_text()) == {"test_a": 7, "test_b": 30, "test_c": 40}


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("dataplane/src/handlers/fetch.rs", "rdeps(=broker) + "),
        ("dataplane/log/src/lib.rs", "rdeps(=log) + "),
        ("dataplane/log/tests/disk.rs", "package(=log) + "),
        ("tests/clients/durations.json", ""),
        ("dataplane/log/tests/golden/input.txt", "package(=log) + "),
        ("Cargo.lock", "all()"),
    ],
)
def test_a_path_selects_its_innermost_crate(path, expected):
    crates = {Path("dataplane"): "broker", Path("dataplane/log"): "log", Path("tests"): "tests"}
    assert changed.rust_filter([path], crates).removesuffix(changed.RUST_ALWAYS) == expected


def test_a_python_helper_selects_the_tests_that_import_it(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    changed.CLIENTS.mkdir(parents=True)
    for name, source in {"outer": "import inner", "test_a": "from outer import x", "test_b": "", "test_release_x": ""}.items():
        (changed.CLIENTS / f"{name}.py").write_text(source)
    selected = changed.python_files(["tests/clients/inner.py", "tests/clients/test_removed.py"])
    assert [file.stem for file in selected] == ["test_a", "test_release_x"]
    (changed.CLIENTS / "test_b.py").write_text('PAGES = ["docs/one.md", "two"]')
    for page in ("docs/one.md", "docs/two.md"):
        assert [file.stem for file in changed.python_files([page])] == ["test_b", "test_release_x"]
