"""Kafka's own Java client, in two versions, does what people do with it (`tests/java/Steps.java` prints a table)."""

import subprocess

import pytest

import java_clients
from skips import needs


@pytest.mark.parametrize("version", java_clients.VERSIONS)
@needs("javac", "mvn")
def test_the_java_client_gets_through_its_steps(cluster, version):
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{java_clients.jars(version)}/*", java_clients.STEPS / "Steps.java", cluster.bootstrap]
    steps = []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout:
            print(line, end="")
            steps.append(line)
            if line.startswith("restart the broker"):
                cluster.restart("broker")
                process.stdin.write("done\n")
                process.stdin.flush()
    failed = [line for line in steps if "FAILED" in line]
    assert steps[-1].endswith("failed\n") and not failed, "".join(failed)
