"""Pytest hooks that turn every skip into a failure when CI=true, so that a missing tool or privilege cannot hide a test."""

import os
from collections.abc import Generator

import pytest


def are_failures() -> bool:
    return os.environ.get("CI") == "true"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Covers skip marks, expected failures, and `pytest.skip` in a test or a fixture."""
    report = yield
    fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Covers a module that skips itself while it is imported."""
    report = yield
    fail_if_skipped(report)
    return report


def fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not (report.skipped and are_failures()):
        return
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
    report.outcome = "failed"
    report.longrepr = f"CI=true does not allow skipped tests. {reason}"
    # Pytest does not count a failure that has this attribute.
    vars(report).pop("wasxfail", None)
