"""A fresh cluster for each module of tests, and a fresh topic name for each test. A module whose tests are about more controllers than one
says so as `CONTROLLERS`."""

import itertools
import os

import pytest

from cluster import Cluster
from skips import pytest_make_collect_report, pytest_runtest_makereport  # noqa: F401

numbers = itertools.count(1)

# A file's tests run one after the other. Begun last, these would run alone in the end.
LONGEST = [
    "test_tiered_s3", "test_tiered_faults", "test_tiered_restore", "test_tiered_s3_faults",
    "test_share_clients", "test_chaos_share", "test_release_level_10",
    "test_balancing", "test_runbooks", "test_security_clients", "test_large_groups", "test_release_data", "test_cluster_operations", "test_deployment",
    "test_coordinators", "test_group_protocols", "test_group_libraries", "test_group_java", "test_hostile", "test_crash",
    "test_consumer_groups", "test_conformance", "test_real_input", "test_chaos_records", "test_file_systems", "test_soak",
]


def pytest_collection_modifyitems(items):
    place = {name: number for number, name in enumerate(LONGEST)}
    items.sort(key=lambda item: place.get(item.module.__name__, len(LONGEST)))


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
