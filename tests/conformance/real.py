"""A real Apache Kafka out of Maven's artifacts: one node or three, on loopback."""

import contextlib
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import maven

VERSION = "4.4.0"
HERE = Path(__file__).parent
START_SECONDS_MAX = 120

# What ends soon is compiled in a hurry.
QUICK = ("-XX:TieredStopAtLevel=1",)
# As Kafka's own scripts start it.
AS_INSTALLED = ("-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent")

SETTINGS = """process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=PLAINTEXT://127.0.0.1:{port}
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs={data}/log
offsets.topic.replication.factor=1
offsets.topic.num.partitions=3
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
"""
# Kafka computes assignments in the background and at most once a second. With these it does so in the heartbeat, like Millrace.
ASSIGN_AT_ONCE = """group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
"""
# The same for share groups. One partition of share state loads sooner than fifty.
SHARE_GROUPS = """group.share.assignment.interval.ms=0
group.share.assignor.offload.enable=false
share.coordinator.state.topic.num.partitions=1
"""
AUTHORIZER = """authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
"""
# The remote tier is a directory. The short intervals make uploads and retention follow a change at once.
TIERED = """remote.log.storage.system.enable=true
remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage
remote.log.storage.manager.class.path={plugin}/*
rsm.config.dir={{data}}/remote
remote.log.metadata.manager.listener.name=PLAINTEXT
rlmm.config.remote.log.metadata.topic.replication.factor=1
rlmm.config.remote.log.metadata.topic.min.isr=1
rlmm.config.remote.log.metadata.topic.num.partitions=1
remote.log.manager.task.interval.ms=200
log.retention.check.interval.ms=200
log.initial.task.delay.ms=0
"""
# The first two are what `scripts/run` sets for three brokers.
CLUSTER_SETTINGS = ASSIGN_AT_ONCE + """default.replication.factor=3
min.insync.replicas=2
offsets.topic.replication.factor=3
transaction.state.log.num.partitions=1
share.coordinator.state.topic.num.partitions=1
auto.leader.rebalance.enable=false
log.cleaner.dedupe.buffer.size=2097152
"""
BROKER_ONLY_SETTINGS = """process.roles=broker
listeners=PLAINTEXT://127.0.0.1:{port}
"""


def jars(version=VERSION):
    """Where the jars are; Maven brings them the first time."""
    folder = maven.CACHE / f"kafka-{version}"
    maven.copy_libraries(HERE / "pom.xml", folder, f"-Dkafka.version={version}")
    return folder


def tiered_settings():
    """The settings of a broker with a remote tier. Maven brings the storage plug-in the first time."""
    folder = maven.CACHE / f"kafka-{VERSION}-tiered"
    maven.copy_libraries(HERE / "pom.xml", folder, f"-Dkafka.version={VERSION}", "-Ptiered", "-DincludeClassifiers=test-fixtures")
    return TIERED.format(plugin=folder)


def java(program, *arguments, heap="512m", version=VERSION, options=QUICK):
    """The command line that runs a program of Kafka's."""
    return ["java", f"-Xmx{heap}", *options, "-Djava.net.preferIPv4Stack=true", "-cp", f"{jars(version)}/*", program, *map(str, arguments)]


class Kafka:
    """One node. `settings` are added to `SETTINGS` and override it."""

    def __init__(self, port, options=QUICK, settings="", controller=None, heap="1g", version=VERSION):
        self.port, self.options, self.heap, self.version = port, options, heap, version
        self.data = Path(tempfile.mkdtemp(prefix="kafka-"))
        self.properties = self.data / "server.properties"
        self.properties.write_text((SETTINGS + settings).format(port=port, controller=controller or port + 1, data=self.data))
        self.process = None

    @property
    def bootstrap(self):
        return f"127.0.0.1:{self.port}"

    def __enter__(self):
        try:
            command = java("kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", self.properties, version=self.version)
            formatted = subprocess.run(command, capture_output=True, text=True)
            assert formatted.returncode == 0, formatted.stdout + formatted.stderr
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        if self.process:
            self.process.kill()
            self.process.wait(60)
        shutil.rmtree(self.data, ignore_errors=True)

    def start(self):
        with (self.data / "server.log").open("a") as log:
            command = java("kafka.Kafka", self.properties, heap=self.heap, options=self.options, version=self.version)
            self.process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        deadline = time.monotonic() + START_SECONDS_MAX
        while not answers(self.port):
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise AssertionError((self.data / "server.log").read_text()[-3000:])
            time.sleep(0.2)

    def stop(self):
        self.process.terminate()
        self.process.wait(60)


class KafkaCluster:
    """Brokers 1 to 3 on consecutive ports. Node 1 is also the controller, on the port after theirs. `settings` gives a node's further ones."""

    def __init__(self, port, settings=lambda number: "", version=VERSION):
        self.settings, self.version = settings, version
        self.port, self.nodes, self.stack = port, {}, contextlib.ExitStack()

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            for number in (1, 2, 3):
                settings = CLUSTER_SETTINGS + (BROKER_ONLY_SETTINGS + f"node.id={number}\n" if number > 1 else "") + self.settings(number)
                node = Kafka(self.port + number - 1, (*QUICK, "-XX:+UseSerialGC"), settings, self.port + 3, "400m", self.version)
                self.nodes[number] = stack.enter_context(node)
            self.stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()

    def stop_broker(self, number):
        self.nodes[number].stop()

    def start_broker(self, number):
        self.nodes[number].start()


def answers(port):
    try:
        socket.create_connection(("127.0.0.1", port), 1).close()
        return True
    except OSError:
        return False
