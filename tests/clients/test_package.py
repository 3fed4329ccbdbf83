"""The smoke test of `scripts/package`, for this machine's architecture. A cross build takes too long for the suite."""

import os
import platform
import subprocess

from cluster import SCRIPTS
from release_cluster import current_programs
from skips import needs


def package(*arguments, **variables):
    environment = {**os.environ, "MILLRACE_BIN": str(current_programs()), **variables}
    return subprocess.run([SCRIPTS / "package", "--fast", *arguments], env=environment, capture_output=True, text=True, check=False)


@needs("dpkg-shlibdeps")
def test_the_packaged_programs_pass_the_smoke_test(tmp_path):
    done = package("--architecture", platform.machine(), "--smoke-test", "--output", tmp_path, TMPDIR=str(tmp_path))
    left = sorted(tmp_path.iterdir())
    for file in filter(os.path.isfile, left):
        file.unlink()
    assert done.returncode == 0, done.stderr
    assert f"the smoke test passed on {platform.machine()}" in done.stderr
    assert [file.suffix for file in left] == [".tar", ".deb"], "the cluster and the staging directory are gone"


def test_an_unknown_architecture_is_refused():
    done = package("--architecture", "sparc")
    assert done.returncode == 1 and "must be x86_64 or aarch64" in done.stderr
