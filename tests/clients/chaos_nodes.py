"""Three controllers and three brokers, each on a host of its own, that can be killed, stopped, filled up and told a wrong time."""

import base64
import json
import os
import signal
import subprocess
import time

from hosts import do
from launcher import Launcher, wait_until
from recording import waits
from wrong_clock import WrongClock

NUMBERS = (1, 2, 3)
CONTROLLERS = [f"controller-{number}" for number in NUMBERS]
BROKERS = [f"broker-{number}" for number in NUMBERS]
NODES = CONTROLLERS + BROKERS
CLIENT_PORT, CONTROL_PORT, METRICS_PORT = 9092, 9093, 9100
# This one's data are on a file system of their own, which can be filled.
SMALL = "broker-2"
SMALL_BYTES = 3 << 30
# The least that a broker takes: a segment is recycled only after its records have left this memory.
TAIL_MIB_PER_SHARD = 32
# How a panic or a memory error ends a process.
CRASH_STATUSES = (101, -signal.SIGABRT, -signal.SIGSEGV, -signal.SIGBUS, -signal.SIGILL)
END_SECONDS_MAX = 30


def member(node):
    """The launcher's name for a node: its kind and number."""
    kind, number = node.split("-")
    return kind, int(number)


class HostedCluster(Launcher):
    """Each process has a host of its own, so all use the same ports."""

    def __init__(self, network, folder, programs):
        super().__init__(folder, CLIENT_PORT, len(CONTROLLERS), len(BROKERS))
        self.network, self.programs = network, programs
        self.secret_file = folder / "secret"
        self.secret_file.write_bytes(base64.b64encode(os.urandom(32)))
        self.secret_file.chmod(0o600)

    def host(self, kind, number):
        return self.network.address(f"{kind}-{number}")

    def listen_address(self, kind, number=1):
        return f"{self.host(kind, number)}:{CLIENT_PORT if kind == 'broker' else CONTROL_PORT}"

    def metrics_port(self, kind, number=1):
        return METRICS_PORT


class Nodes:
    """The processes. One that ended by itself is a fault only if it panicked or crashed: it may have good reasons, and says them there."""

    def __init__(self, network, folder, programs):
        self.network, self.folder = network, folder
        self.cluster = HostedCluster(network, folder, programs)
        # Every process that was started, and by broker process the segments that it had recycled when it was last asked.
        self.started, self.recycled = [], {}
        for node in NODES:
            self.data(node).mkdir()
        self.cluster.logs.mkdir()
        self.clocks = {node: WrongClock(folder, node) for node in NODES}
        self.can_fill = self.mount()

    def data(self, node):
        return self.folder / node

    @property
    def bootstrap(self):
        return ",".join(self.cluster.listen_address(*member(node)) for node in BROKERS)

    # --- Processes ----------------------------------------------------------------------------------------------------------

    def start(self, node, shards=1):
        """Does nothing where it runs."""
        if self.runs(node):
            return
        flags = {"shards": shards, "tail_mib": TAIL_MIB_PER_SHARD * shards} if node in BROKERS else {}
        environment = self.clocks[node].environment
        server = self.cluster.spawn(*member(node), prefix=self.network.on(node), environment=environment, new_session=True, **flags)
        self.started.append((node, server))

    def process(self, node):
        return self.cluster.processes[member(node)]

    def runs(self, node):
        return self.cluster.is_running(*member(node))

    def signal(self, node, which):
        if self.runs(node):
            self.process(node).send_signal(which)

    def end(self, nodes, which):
        """Sends a signal that ends them, and waits until it has."""
        for node in nodes:
            self.signal(node, signal.SIGCONT)
            self.signal(node, which)
        deadline = time.monotonic() + END_SECONDS_MAX
        for node in filter(self.runs, nodes):
            self.process(node).wait_for_exit(which, max(0.1, deadline - time.monotonic()))

    def panics(self):
        for node in dict(self.started):
            for line in self.cluster.log(*member(node)).splitlines():
                if "panicked at" in line:
                    yield f"{node}: {line}"
        for node, process in self.started:
            if process.poll() in CRASH_STATUSES:
                yield f"{node} crashed with status {process.returncode}"

    def metrics(self, node):
        """Empty if the node does not respond. The request comes from its own host, because the network may be partitioned."""
        page = f"http://{self.cluster.metrics_address(*member(node))}/metrics"
        command = [*self.network.on(node), "curl", "-s", "--noproxy", "*", "--max-time", "2", page]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def count_recycled(self):
        for node in filter(self.runs, BROKERS):
            lines = [line for line in self.metrics(node).splitlines() if line.startswith("millrace_segments_recycled_total")]
            if lines:
                self.recycled[self.process(node)] = sum(int(line.rsplit(" ", 1)[1]) for line in lines)

    # --- Disks --------------------------------------------------------------------------------------------------------------

    def mount(self):
        image = self.folder / "small.image"
        with image.open("wb") as file:
            file.truncate(SMALL_BYTES)
        made = subprocess.run(["mkfs.ext4", "-q", "-F", image], capture_output=True, check=False)
        mounted = subprocess.run(["mount", "-o", "loop", image, self.data(SMALL)], capture_output=True, check=False)
        if made.returncode or mounted.returncode:
            return False
        (self.data(SMALL) / "lost+found").rmdir()
        return True

    def unmount(self):
        # What the kernel still does for a process that has just ended keeps it busy.
        if self.can_fill:
            wait_until(lambda: subprocess.run(["umount", self.data(SMALL)], capture_output=True, check=False).returncode == 0, "an unmount")

    def fill(self):
        """All that is free is taken, to the last block."""
        filler = self.data(SMALL) / "filler"
        size = 1 << 30
        with filler.open("ab") as file:
            while size >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), file.tell(), size)
                    file.seek(0, os.SEEK_END)
                except OSError:
                    size //= 2

    def free(self):
        (self.data(SMALL) / "filler").unlink(missing_ok=True)

    # --- What operators do --------------------------------------------------------------------------------------------------

    def operate(self, *command, seconds=60):
        """Whether a command of an operator's succeeded, and what it printed."""
        try:
            done = self.cluster.execute("controller", *command, seconds=seconds)
        except subprocess.TimeoutExpired:
            return False, "it took too long"
        return done.returncode == 0, done.stdout or done.stderr

    def partitions(self):
        """A row for each partition of all topics; nothing while no controller answers."""
        done, text = self.operate("replicas", "--json")
        return json.loads(text) if done else []

    def unwell(self):
        """What keeps the cluster from being well; `None` if nothing does."""
        ended = [node for node in NODES if not self.runs(node)]
        if ended:
            return f"{ended} do not run"
        _, text = self.operate("status", "--json")
        status = json.loads(text) if text.startswith("{") else {"problems": [text.strip()]}
        if status["problems"] or status["live_brokers"] != len(BROKERS):
            return status["problems"] or f"{status['live_brokers']} brokers are in service"
        late = [f"{row['topic']}/{row['partition']}" for row in self.partitions() if sorted(row["in_sync"]) != sorted(row["replicas"])]
        return f"{late} are not in sync" if late else None

    def keep_state(self):
        """What the processes say of themselves, and what each of their threads waits for in the kernel: of a cluster that does not get well."""
        (self.folder / "logs" / "partitions.json").write_text(json.dumps(self.partitions()))
        for node in filter(self.runs, NODES):
            (self.folder / "logs" / f"{node}.state").write_text("\n".join([*waits(self.process(node).pid), self.metrics(node)]))
