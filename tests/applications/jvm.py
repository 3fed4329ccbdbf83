"""Fetches the libraries of a profile of pom.xml, and runs a Java program with them."""

import contextlib
import hashlib
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import maven
from applications import polling

POM = Path(__file__).with_name("pom.xml")
# These JVMs are short-lived and share a few cores. Without the last option, each killed one leaves a file in /tmp.
OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")


@dataclass
class Program:
    process: subprocess.Popen[bytes]
    log: Path

    def wait_for(self, what: str, actual: Callable[[], object], expected: object = True) -> None:
        """Like `polling.wait_for`, but fails at once if the program exits."""

        def while_running() -> object:
            assert self.process.poll() is None, f"the program exited with status {self.process.returncode}"
            return actual()

        polling.wait_for(what, while_running, expected)


def libraries(profile: str) -> Path:
    folder = maven.CACHE / f"{profile}-{hashlib.sha256(POM.read_bytes()).hexdigest()[:8]}"
    maven.copy_libraries(POM, folder, f"-P{profile}")
    return folder


def compile_source(profile: str, source: Path, directory: Path) -> None:
    options = [f"-J{option}" for option in OPTIONS]
    subprocess.run(["javac", *options, "-proc:none", "-cp", f"{libraries(profile)}/*", "-d", directory, source], check=True)


def write_properties(path: Path, properties: Mapping[str, object]) -> Path:
    path.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    return path


@contextlib.contextmanager
def running(
    profile: str, log: Path, main_class: str, *arguments: str | Path, options: Sequence[str] = (*OPTIONS, "-Xmx384m")
) -> Iterator[Program]:
    """Runs a program in the directory of its log. Leaving the block kills it with SIGKILL."""
    # RocksDB unpacks its native library into the temporary directory, and a killed JVM does not remove it.
    options = [*options, f"-Djava.io.tmpdir={log.parent}", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
    command = ["java", *options, "-cp", f"{libraries(profile)}/*:.", main_class, *map(str, arguments)]
    with log.open("wb") as output:
        process = subprocess.Popen(command, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield Program(process, log)
    except Exception as error:
        error.add_note("\n".join([f"--- {log}", *log.read_text(errors="replace").splitlines()[-40:]]))
        raise
    finally:
        process.kill()
        process.wait()
