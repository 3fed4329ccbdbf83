"""The source has a version of its own, and leaves the feature levels of releases unchanged."""

import re
import tomllib

import pytest
import yaml

import release_names
from chart import CHART
from cluster import ROOT
from release_cluster import RELEASES, current_programs, recorded

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def numbers(text):
    return [int(it) for it in re.findall(r"\d+", text)]


@pytest.mark.parametrize("release", RELEASES)
def test_the_version_is_higher_than_that_of_a_release(release):
    (released,) = recorded(release, "version")
    assert numbers(release_names.version(current_programs())) > numbers(released)


def test_the_programs_the_chart_and_the_release_notes_have_the_same_version():
    for program in release_names.PROGRAMS:
        assert release_names.version(current_programs(), program) == VERSION
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == VERSION
    page = (ROOT / "docs/reference/releases.md").read_text()
    assert f"The current version is {VERSION}, and its newest feature level is {release_names.newest_level(ROOT)}." in page


def test_the_formats_of_released_levels_are_frozen():
    released = set().union(*(recorded(release, "format") for release in RELEASES))
    current = set(release_names.formats(ROOT))
    assert released
    assert sorted(released - current) == [], "a released golden file was changed or removed"
    if any(f"level {release_names.newest_level(ROOT)}" in recorded(release, "level") for release in RELEASES):
        assert sorted(current - released) == [], "a new format needs a new feature level"
