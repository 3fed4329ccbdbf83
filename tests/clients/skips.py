"""Skips the tests whose tools are missing. With CI=true every skip is a failure, so that nothing can hide a test."""

import os
from collections.abc import Generator
from pathlib import Path

import pytest

import prerequisites


def needs(*tools: str | Path) -> pytest.MarkDecorator:
    """For a test that starts a tool through another program or thread, or must not stop halfway."""
    reason = prerequisites.missing(*tools)
    return pytest.mark.skipif(reason is not None, reason=str(reason))


def require(*tools: str | Path) -> None:
    """The same as `needs`, from inside a fixture or a helper."""
    if reason := prerequisites.missing(*tools):
        pytest.skip(reason)


def are_failures() -> bool:
    return os.environ.get("CI") == "true"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Covers skip marks, expected failures, and `pytest.skip` in a test or a fixture."""
    report = yield
    if call.excinfo and (reason := missing_tool(call.excinfo.value)):
        report.outcome = "skipped"
        report.longrepr = (str(item.path), (item.location[1] or 0) + 1, reason)
    fail_if_skipped(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Covers a module that skips itself while it is imported."""
    report = yield
    fail_if_skipped(report)
    return report


def missing_tool(error: BaseException) -> str | None:
    """The reason to skip, if the error comes from starting an optional tool that is not installed."""
    if isinstance(error, FileNotFoundError) and error.filename in prerequisites.OPTIONAL:
        return prerequisites.missing(error.filename)
    return None


def fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not (report.skipped and are_failures()):
        return
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
    report.outcome = "failed"
    report.longrepr = f"CI=true does not allow skipped tests. {reason}"
    # Pytest does not count a failure that has this attribute.
    vars(report).pop("wasxfail", None)
