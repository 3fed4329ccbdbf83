"""Runs the commands of docs/use/command.md as written."""

import pytest

import hosts
import test_documented_commands as documented


@pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))
def test_the_commands_of_the_page_work_in_order(tmp_path):
    documented.test_the_commands_of_pages_work_in_one_directory("docs/use/command.md", tmp_path)
