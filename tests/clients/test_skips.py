"""With CI=true, every way to skip a test fails the run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SKIPPING = {
    "call": "def test_it(): pytest.skip('no tool')",
    "mark": "@pytest.mark.skipif(True, reason='no tool')\ndef test_it(): pass",
    "fixture": "@pytest.fixture\ndef tool(): pytest.skip('no tool')\ndef test_it(tool): pass",
    "module": "pytest.skip('no tool', allow_module_level=True)",
    "needs": "from skips import needs\n@needs('kcat')\ndef test_it(): pass",
    "start": "import subprocess\ndef test_it(): subprocess.run(['kcat'])",
    "xfail": "def test_it(): pytest.xfail('no tool')",
}


def run_pytest(directory, ci):
    environment = {**os.environ, "CI": ci, "PYTHONPATH": str(Path(__file__).parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment["PATH"] = str(directory)
    command = [sys.executable, "-m", "pytest", "-p", "conftest", "-q", "-ra", "--continue-on-collection-errors"]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)


@pytest.fixture
def skipping_tests(tmp_path):
    for name, source in SKIPPING.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\n{source}\n")
    return tmp_path


def test_skips_are_failures_in_ci(skipping_tests):
    result = run_pytest(skipping_tests, ci="true")
    assert result.returncode == 1, result.stdout
    assert result.stdout.splitlines()[-1].startswith("3 failed, 4 errors in"), result.stdout


def test_skips_are_allowed_elsewhere(skipping_tests):
    result = run_pytest(skipping_tests, ci="")
    assert result.returncode == 0, result.stdout
    assert result.stdout.splitlines()[-1].startswith("6 skipped, 1 xfailed in"), result.stdout


def test_a_missing_program_that_is_not_optional_is_a_failure(tmp_path):
    (tmp_path / "test_it.py").write_text("import subprocess\ndef test_it(): subprocess.run(['millrace'])")
    assert run_pytest(tmp_path, ci="").stdout.splitlines()[-1].startswith("1 failed in")
