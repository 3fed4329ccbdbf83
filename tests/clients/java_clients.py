"""The Java programs of the tests, compiled once with Kafka's own client."""

import fcntl
import shutil
import subprocess
from pathlib import Path

import maven
import prerequisites

SOURCES = Path(__file__).with_name("java")
STEPS = Path(__file__).parents[1] / "java"
FOLDER = Path(__file__).absolute().parents[2] / "target" / "java-clients"
VERSIONS = ["4.4.0", "3.9.1"]
SECONDS_MAX = 600


def missing():
    """Why Java programs cannot be compiled here; `None` if they can."""
    return prerequisites.missing("java", "javac", "mvn")


def jars(version):
    """The folder of the libraries of another version than the one that programs are compiled with."""
    folder = maven.CACHE / f"client-{version}"
    maven.copy_libraries(STEPS / "pom.xml", folder, f"-Dkafka.version={version}")
    return folder


def command(program, heap="64m", version=None, log="warn"):
    """What a program begins with. A small heap, and a compiler that is content sooner, as it has the machine not for itself. What the client
    logs is on stderr."""
    FOLDER.parent.mkdir(exist_ok=True)
    with FOLDER.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        compile_all()
    libraries = jars(version) if version else FOLDER
    logs = f"-Dorg.slf4j.simpleLogger.defaultLogLevel={log}"
    return ["java", f"-Xmx{heap}", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", logs, "-cp", f"{FOLDER}:{libraries}/*", program]


def compile_all():
    sources = sorted(SOURCES.glob("*"))
    made_from = "".join(source.read_text() for source in sources)
    stamp = FOLDER / "made-from"
    if stamp.exists() and stamp.read_text() == made_from:
        return
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir(parents=True)
    maven.copy_libraries(SOURCES / "pom.xml", FOLDER)
    run("javac", "-d", FOLDER, "-cp", f"{FOLDER}/*", *SOURCES.glob("*.java"))
    stamp.write_text(made_from)


def run(*words):
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    assert done.returncode == 0, f"{words[0]} failed:\n{done.stdout}{done.stderr}"
