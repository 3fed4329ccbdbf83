"""Help and usage errors show no secret, and the commands that the programs print can be pasted into a shell."""

import fcntl
import os
import re
import shlex
import subprocess

import pytest

from millrace_command import SECONDS_MAX, error, output, program

PASSWORD = "hunter2"
URL = f"http://shop:{PASSWORD}@127.0.0.1:1"
AWKWARD_NAME = "it's $HOME; a*"


def printed(command, **variables):
    name, *arguments = command.split()
    environment = os.environ | variables
    done = subprocess.run([program().with_name(name), *arguments], env=environment, capture_output=True, text=True, timeout=SECONDS_MAX)
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    "command",
    [
        "millrace schema list -h",
        "millrace help topic consume",
        "millrace restore --help",
        "millrace-broker --help",
        "millrace-broker help check",
        "millrace-controller serve --help",
        "millrace generate markdown",
    ],
)
def test_no_help_shows_the_value_of_a_variable(command):
    names = set(re.findall(r"Environment: `(\w+)`", output("generate", "markdown").decode())) - {"MILLRACE_CLIENT_PROFILE"}
    # With an invalid value in a variable, a command may print an error instead.
    for variables in (dict.fromkeys(names, URL), {"MILLRACE_REGISTRY": URL}):
        text = printed(command, **variables)
        assert PASSWORD not in text
    assert "MILLRACE_" in text


def test_no_help_shows_the_login_of_a_profile(tmp_path):
    (tmp_path / "profile.toml").write_text(f'bootstrap = "127.0.0.1:1"\nregistry = "{URL}"\n')
    for command in ("millrace schema", "millrace schema list --help"):
        assert PASSWORD not in printed(command, MILLRACE_CLIENT_PROFILE=str(tmp_path / "profile.toml"))


@pytest.mark.parametrize(
    "command",
    [
        f"millrace {URL}",
        f"millrace cluster status {URL}",
        f"millrace topic list --bootstrap {URL}",
        f"millrace topic list sasl.password={PASSWORD}",
        f"millrace-broker --controllers {URL}",
        f"millrace-controller serve --peers {URL}",
        f"millrace-bench smoke {URL}",
        f"millrace-bench smoke --bootstrap {URL}",
        f"millrace-bench produce --bootstrap shop:{PASSWORD}@127.0.0.1:1",
        f"millrace topic list --bootstrap shop:{PASSWORD}@127.0.0.1:1",
    ],
)
def test_no_usage_error_shows_a_password(command):
    text = printed(command)
    assert "[hidden]" in text and PASSWORD not in text


def test_paths_in_printed_commands_are_quoted(tmp_path):
    directory = tmp_path / AWKWARD_NAME
    applying = output("setup", "--kubernetes", "shop", "--dir", directory).decode().splitlines()[-1]
    assert shlex.split(applying)[-2:] == ["-f", str(directory / "secrets.json")]

    (directory / "open").write_text("s" * 32)
    (directory / "open").chmod(0o666)
    advice = error("status", "--controllers", "127.0.0.1:1", "--secret-file", directory / "open")
    assert shlex.split(advice.partition("chmod 600")[2]) == [str(directory / "open")]

    with (directory / "run.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stopping = error("dev", "--detach", "--data", directory).split("`")[1]
    assert shlex.split(stopping) == ["millrace", "dev", "stop", "--data", str(directory)]
