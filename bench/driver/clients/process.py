"""A client whose load runs while the driver measures a window within it, which leaves out the client's start.

The client prints `ready`, measures between two bytes on its standard input, and then prints its results and exits."""

import contextlib
import os
import select
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import IO

from driver.rounds import Run
from driver.servers import Server

SILENCE_SECONDS_MAX = 180


class Client:
    def __init__(self, process: subprocess.Popen[bytes], log: IO[str]) -> None:
        assert process.stdin and process.stdout
        self.process, self.input, self.output, self.log = process, process.stdin, process.stdout, log

    def failure(self, what: str) -> RuntimeError:
        self.log.seek(0)
        return RuntimeError(f"the client {what}:\n{self.log.read()[-2000:]}")

    def has_output(self, seconds: float) -> bool:
        return bool(select.select([self.output], [], [], seconds)[0])

    def signal(self) -> None:
        # A client that has exited is reported by its status.
        with contextlib.suppress(BrokenPipeError):
            self.input.write(b"\n")

    def wait_until_ready(self) -> None:
        while self.has_output(SILENCE_SECONDS_MAX) and (line := self.output.readline()):
            if line == b"ready\n":
                return
        raise self.failure("did not start")

    def measure(self, server: Server, seconds: float, may_end_early: bool = False) -> tuple[Run, str]:
        """Returns what the host did in the window, and the client's results."""
        window = server.window()
        self.signal()
        if may_end_early:
            self.has_output(seconds)
        else:
            time.sleep(seconds)
        self.signal()
        if not self.has_output(SILENCE_SECONDS_MAX):
            raise self.failure("did not finish")
        usage, results = window.close(), self.output.read().decode()
        if self.process.wait():
            raise self.failure("failed")
        return usage, results


@contextlib.contextmanager
def running(command: Sequence[object], environment: Mapping[str, str] | None = None) -> Iterator[Client]:
    """Yields once the client is ready, and kills it afterwards."""
    words, variables = list(map(str, command)), {**os.environ, **(environment or {})}
    with (
        tempfile.TemporaryFile("a+") as log,
        subprocess.Popen(words, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, env=variables) as process,
    ):
        try:
            client = Client(process, log)
            client.wait_until_ready()
            yield client
        finally:
            process.kill()
