"""Three controllers and three brokers, each on a host of its own, that can be killed, stopped, filled up and told a wrong time."""

import base64
import json
import os
import signal
import subprocess
import time
from pathlib import Path

from cluster import wait_until
from hosts import do
from recording import waits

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
SOURCE_OF_CLOCK = Path(__file__).with_name("clock.c")


class Nodes:
    """The processes. One that ended by itself is a fault only if it panicked or crashed: it may have good reasons, and says them there."""

    def __init__(self, network, folder, programs):
        self.network, self.folder, self.programs = network, folder, programs
        self.processes = {}
        # Every process that was started, and by broker process the segments that it had recycled when it was last asked.
        self.started, self.recycled = [], {}
        self.secret = folder / "secret"
        self.secret.write_bytes(base64.b64encode(os.urandom(32)))
        self.secret.chmod(0o600)
        for node in NODES:
            self.data(node).mkdir()
            self.set_clock(node, 0)
        (folder / "logs").mkdir()
        self.clock = folder / "clock.so"
        do("cc", "-O2", "-shared", "-fPIC", "-o", self.clock, SOURCE_OF_CLOCK)
        self.can_fill = self.mount()

    def data(self, node):
        return self.folder / node

    def log(self, node):
        return self.folder / "logs" / f"{node}.log"

    def address(self, node):
        return f"{self.network.address(node)}:{CLIENT_PORT if node in BROKERS else CONTROL_PORT}"

    @property
    def bootstrap(self):
        return ",".join(map(self.address, BROKERS))

    @property
    def controllers(self):
        return ",".join(map(self.address, CONTROLLERS))

    # --- Processes ----------------------------------------------------------------------------------------------------------

    def start(self, node, shards=1):
        """Does nothing where it runs."""
        if self.runs(node):
            return
        kind, number = node.split("-")
        command = [
            self.programs / f"millrace-{kind}", *(["serve"] if kind == "controller" else []), "--id", number, "--listen", self.address(node),
            "--metrics", f"{self.network.address(node)}:{METRICS_PORT}", "--data", self.data(node), "--secret-file", self.secret,
        ]
        if kind == "broker":
            command += ["--controllers", self.controllers, "--shards", shards, "--tail-mib", TAIL_MIB_PER_SHARD * shards]
        else:
            command += ["--peers", ",".join(f"{one[-1]}={self.address(one)}" for one in CONTROLLERS)]
        environment = {**os.environ, "LD_PRELOAD": str(self.clock), "CLOCK_OFF_FILE": str(self.clock_file(node))}
        with self.log(node).open("a") as log:
            self.processes[node] = subprocess.Popen(
                [*self.network.on(node), *map(str, command)],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, env=environment,
            )
        self.started.append((node, self.processes[node]))

    def runs(self, node):
        return node in self.processes and self.processes[node].poll() is None

    def signal(self, node, which):
        if self.runs(node):
            self.processes[node].send_signal(which)

    def end(self, nodes, which):
        """Sends a signal that ends them, and waits until it has."""
        for node in nodes:
            self.signal(node, signal.SIGCONT)
            self.signal(node, which)
        deadline = time.monotonic() + END_SECONDS_MAX
        for node in nodes:
            if node in self.processes:
                try:
                    self.processes[node].wait(max(0.1, deadline - time.monotonic()))
                except subprocess.TimeoutExpired:
                    self.processes[node].kill()
                    raise AssertionError(f"{node} did not end within {END_SECONDS_MAX} s of {which.name}") from None

    def panics(self):
        for node in NODES:
            for line in self.log(node).read_text(errors="replace").splitlines() if self.log(node).exists() else ():
                if "panicked at" in line:
                    yield f"{node}: {line}"
        for node, process in self.started:
            if process.poll() in CRASH_STATUSES:
                yield f"{node} crashed with status {process.returncode}"

    def metrics(self, node):
        """Empty if the node does not respond."""
        page = f"http://{self.network.address(node)}:{METRICS_PORT}/metrics"
        command = [*self.network.on(node), "curl", "-s", "--noproxy", "*", "--max-time", "2", page]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def count_recycled(self):
        for node in filter(self.runs, BROKERS):
            lines = [line for line in self.metrics(node).splitlines() if line.startswith("millrace_segments_recycled_total")]
            if lines:
                self.recycled[self.processes[node]] = sum(int(line.rsplit(" ", 1)[1]) for line in lines)

    # --- Disks and clocks ---------------------------------------------------------------------------------------------------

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

    def clock_file(self, node):
        return self.folder / f"{node}.clock"

    def set_clock(self, node, off_seconds):
        # In place, since the process has the file mapped.
        with self.clock_file(node).open("r+b" if self.clock_file(node).exists() else "wb") as file:
            file.write(int(off_seconds * 1e9).to_bytes(8, "little", signed=True))

    # --- What operators do --------------------------------------------------------------------------------------------------

    def operate(self, *command, seconds=60):
        """Whether a command of an operator's succeeded, and what it printed."""
        asked = [self.programs / "millrace-controller", *command, "--controllers", self.controllers, "--secret-file", self.secret]
        try:
            done = subprocess.run(list(map(str, asked)), capture_output=True, text=True, timeout=seconds, check=False)
        except subprocess.TimeoutExpired:
            return False, "it took too long"
        return done.returncode == 0, done.stdout or done.stderr

    def partitions(self):
        """A row for each partition of all topics; nothing while no controller answers."""
        done, text = self.operate("topics", "--json")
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
            (self.folder / "logs" / f"{node}.state").write_text("\n".join([*waits(self.processes[node].pid), self.metrics(node)]))
