"""Kafka's own Java client, in two versions, does what people do with it (`tests/java/Steps.java` prints a table)."""

import shutil
import subprocess

import pytest

import java_clients


@pytest.mark.parametrize("version", ["4.4.0", "3.9.1"])
def test_the_java_client_gets_through_its_steps(cluster, version):
    if not (shutil.which("java") and shutil.which("mvn")):
        pytest.skip("needs a JDK and Maven")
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
