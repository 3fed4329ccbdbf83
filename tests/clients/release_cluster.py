"""A cluster of any release's programs. It is started without the scripts, with only the flags that the first release had."""

import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any, Self

from cluster import ROOT, free_port
from launcher import Launcher, wait_until

RECORDINGS = ROOT / "tests/golden/releases"
RELEASES = sorted(path.stem for path in RECORDINGS.glob("*.txt"))
CONTROLLERS, BROKERS = 3, 2
SECONDS_MAX = 60
# Their archives are below feature level 11, and have a topic that allows unclean elections.
UNCLEAN_ELECTIONS = ("95020d4", "bb3ee3d")


class ReleaseCluster(Launcher):
    """Controllers and brokers on the ports that scripts/run uses. Leaving the `with` block kills them."""

    def __init__(self, programs: Path, data: Path, port: int | None = None, controllers: int = CONTROLLERS, brokers: int = BROKERS) -> None:
        super().__init__(data, port or free_port(controllers, brokers), controllers, brokers)
        self.programs, self.logs = programs, data

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.kill_all()
        if failure:
            print(*self.log_tails(), sep="\n")

    def start(self, kind: str, number: int, *flags: str) -> None:
        # Without shared memory, a killed broker's directory is complete.
        environment = {"MILLRACE_TAIL_DIR": "none", "MILLRACE_CONTROLLER_OFFSETS_RETENTION_MINUTES": "2000000000"}
        self.spawn(kind, number, *flags, environment=environment)

    def start_all(self, *controller_flags: str) -> None:
        """Starts every process that does not run, and waits until all are ready."""
        for kind, count, flags in [("controller", self.controllers, controller_flags), ("broker", self.brokers, ())]:
            for number in range(1, count + 1):
                if (kind, number) not in self.processes:
                    self.start(kind, number, *flags)
        wait_until(lambda: all(self.is_ready(*member) for member in self.processes), "every process to be ready")

    def start_archive(self, release: str) -> None:
        """Starts a release's archive, and waits until all processes are ready."""
        if release in UNCLEAN_ELECTIONS:
            # Both brokers must register before either is unfenced. If broker 2 is unfenced first, it
            # wins an unclean election, which `status` rightly reports as a loss.
            for number in range(1, self.controllers + 1):
                self.start("controller", number)
            self.start("broker", 2)
            log = self.logs / "broker-2.log"
            wait_until(lambda: "registered with the controller" in log.read_text(), "broker 2 to register")
            self.stop("broker", 2)
            self.start("broker", 1)
            wait_until(lambda: self.is_ready("broker", 1), "broker 1 to be ready")
        self.start_all()

    def stop(self, kind: str, number: int, how: signal.Signals = signal.SIGTERM) -> None:
        self.kill(kind, number, how)

    def run(self, program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
        return self.execute(program, *arguments, seconds=5 * SECONDS_MAX)

    def ask(self, *arguments: object) -> Any:
        """The JSON output of an operator's command."""
        done = self.run("controller", *arguments, "--json")
        assert done.returncode == 0, done
        return json.loads(done.stdout)


def current_programs() -> Path:
    """The directory of the programs under test. scripts/test sets the variable."""
    return Path(os.environ.get("MILLRACE_BIN", ROOT / "target/debug"))


def recorded(release: str, *kinds: str) -> set[str]:
    """The lines of a release's list of names that start with one of these words."""
    return {name for name in (RECORDINGS / f"{release}.txt").read_text().splitlines() if name.split()[0] in kinds}


def unpack(archive: str, directory: Path) -> Any:
    """Returns the archive's description of its contents."""
    subprocess.run(["tar", "-xzf", RECORDINGS / f"{archive}.tar.gz", "-C", directory], check=True)
    return json.loads((directory / "expected.json").read_text())
