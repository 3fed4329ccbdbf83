"""Kafka's command line tools, run in one JVM, and what they say without what differs from run to run."""

import re
import shutil
import subprocess
from pathlib import Path

import real
from broker import tools_directory

NAMES = {
    "kafka-topics": "TopicCommand", "kafka-configs": "ConfigCommand", "kafka-get-offsets": "GetOffsetShell",
    "kafka-delete-records": "DeleteRecordsCommand", "kafka-log-dirs": "LogDirsCommand", "kafka-metadata-quorum": "MetadataQuorumCommand",
    "kafka-console-producer": "ConsoleProducer", "kafka-console-consumer": "consumer.ConsoleConsumer",
    "kafka-producer-perf-test": "ProducerPerformance", "kafka-consumer-perf-test": "ConsumerPerformance",
    "kafka-verifiable-producer": "VerifiableProducer", "kafka-consumer-groups": "consumer.group.ConsumerGroupCommand",
    "kafka-broker-api-versions": "BrokerApiVersionsCommand", "kafka-cluster": "ClusterTool", "kafka-features": "FeatureCommand",
    "kafka-acls": "AclCommand", "kafka-leader-election": "LeaderElectionCommand", "kafka-reassign-partitions": "reassign.ReassignPartitionsCommand",
}
# In the order in which they are replaced.
DRAWN = (
    (re.compile(r"\b\d{13}\b"), "TIME"),
    (re.compile(r"\b[A-Za-z0-9_-]{22}\b(?=\s|$|,|\))"), "ID"),
    (re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d[.,:]\d+"), "TIME"),
    (re.compile(r"/tmp/[^\s\",]+"), "DIRECTORY"),
)


def can_run():
    return all(shutil.which(program) for program in ("java", "mvn"))


class Shell:
    """The JVM, started when it is first asked."""

    process = None

    def run(self, tool, arguments, typed=""):
        if self.process is None:
            command = ["java", "-XX:TieredStopAtLevel=1", "-Djava.net.preferIPv4Stack=true", "-cp", f"{real.jars()}/*", Path(__file__).with_name("Tools.java")]
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=tools_directory().name
            )
        line = "\t".join(["org.apache.kafka.tools." + NAMES[tool], *arguments])
        self.process.stdin.write((line + "\n" + typed.replace("\n", "\\n") + "\n").encode())
        self.process.stdin.flush()
        status, count = map(int, self.process.stdout.readline().split())
        return status, self.process.stdout.read(count).decode()


SHELL = Shell()


def said(text, port):
    """A tool's lines, in which addresses, ids and times are named."""
    text = text.replace(f":{port}", ":PORT")
    for pattern, name in DRAWN:
        text = pattern.sub(name, text)
    return [line.rstrip() for line in text.splitlines() if line.strip() and not line.startswith(("\tat ", "SLF4J"))]
