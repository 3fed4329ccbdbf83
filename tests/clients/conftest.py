"""A fresh cluster for each module of tests, and a fresh topic name for each test. A module whose tests are about more controllers than one
says so as `CONTROLLERS`."""

import itertools
import json
import math
import os
from pathlib import Path

import pytest

from cluster import Cluster
from skips import pytest_make_collect_report, pytest_runtest_makereport  # noqa: F401

numbers = itertools.count(1)


def pytest_collection_modifyitems(items):
    """The longest files start first, so that none runs alone at the end. So do those not yet measured."""
    seconds = json.loads(Path(__file__).with_name("durations.json").read_text())
    items.sort(key=lambda item: -seconds.get(item.module.__name__, math.inf))


@pytest.fixture(scope="module")
def cluster(request):
    started = Cluster(getattr(request.module, "CONTROLLERS", 1))
    failed_before = request.session.testsfailed
    try:
        started.run()
        yield started
        # A cluster whose broker died unseen would make every test before it worthless.
        assert started.is_running("broker"), "the broker is still running at the end"
    finally:
        if request.session.testsfailed > failed_before:
            print("\n".join(started.log_tails()))
        try:
            if (started.data / "cluster.env").exists():
                started.stop()
        finally:
            if not os.environ.get("MILLRACE_KEEP"):
                started.remove()


@pytest.fixture
def topic(request):
    name = "".join(letter if letter.isalnum() or letter in "._-" else "-" for letter in request.node.name)
    return f"{name[:200]}-{next(numbers)}"
