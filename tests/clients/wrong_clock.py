"""A wall clock that a test can set for one process, through `clock.c`."""

import subprocess
from pathlib import Path


class WrongClock:
    def __init__(self, directory: Path, name: str) -> None:
        self.library = directory / "clock.so"
        self.file = directory / f"{name}.clock"
        if not self.library.exists():
            source = Path(__file__).with_name("clock.c")
            subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", self.library, source], check=True)
        self.file.touch()
        self.set(0)

    @property
    def environment(self) -> dict[str, str]:
        return {"LD_PRELOAD": str(self.library), "CLOCK_OFF_FILE": str(self.file)}

    def set(self, ahead_seconds: float) -> None:
        # In place, because the process has the file mapped.
        with self.file.open("r+b") as file:
            file.write(int(ahead_seconds * 1e9).to_bytes(8, "little", signed=True))
