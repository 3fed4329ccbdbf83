"""Downloads and builds the Java, Go and JavaScript clients, which tests otherwise do on first use."""

from concurrent.futures import ThreadPoolExecutor

import clients
import java_clients
import prerequisites
import real
from applications import jvm
from driver.clients import franz


def java() -> None:
    java_clients.command("GroupMember")
    for version in java_clients.VERSIONS:
        java_clients.jars(version)
    real.jars()
    jvm.libraries("streams")


def go() -> None:
    for name in ("codecs", "gaps", "member", "registry", "secure", "share"):
        clients.go_program(name)
    franz.program()


def javascript() -> None:
    clients.javascript_program("kafkajs-member")


if __name__ == "__main__":
    needs = {java: ["javac", "mvn"], go: ["go"], javascript: ["npm"]}
    with ThreadPoolExecutor() as pool:
        for started in [pool.submit(fetch) for fetch, tools in needs.items() if not prerequisites.missing(*tools)]:
            started.result()
