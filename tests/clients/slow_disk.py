"""A broker as installed whose disk becomes much slower than its producers, and then as fast as before.

Answers come from memory (`acks=1`, `write.caching`), so only backpressure keeps that from filling up."""

import contextlib
import json
import os
import subprocess
import tempfile
import threading
from pathlib import Path

import confluent_kafka
from cluster import running_cluster

TOPIC = "slow"
PARTITIONS = 8
SETTINGS = {"write.caching": "true", "segment.bytes": 128 << 20, "retention.bytes": 256 << 20}
RECORD_BYTES = 65_400
MB = 1e6
# Shares of the peak: what producers want, and what the disk is left with.
LOAD, DISK = 0.7, 0.2
# At a fixed rate the generator makes each record anew, and may get no more than this of a fast broker's peak on the cores that they share.
LOAD_OF_SLOW_GENERATOR = 0.35
STEP_SECONDS = 30
# Of the rate that a step should have, and of the memory from before.
RATE_SHARE_MIN, MEMORY_SHARE_MAX = 0.8, 1.25
KEPT_UP_SHARE = 0.98

CGROUPS = Path("/sys/fs/cgroup")


class Throttle:
    """A control group that limits what its processes write to the disk of a directory. Raises OSError where that is not allowed."""

    def __init__(self, directory):
        device = os.stat(directory).st_dev
        disk = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
        if (disk / "partition").exists():
            disk = disk.parent
        self.device = (disk / "dev").read_text().strip()
        self.is_v1 = (CGROUPS / "blkio").is_dir()
        self.group = (CGROUPS / "blkio" if self.is_v1 else CGROUPS) / f"millrace-{os.getpid()}"
        self.group.mkdir()

    def add(self, pid):
        (self.group / "cgroup.procs").write_text(str(pid))

    def limit(self, bytes_per_second):
        """None lifts it."""
        if self.is_v1:
            (self.group / "blkio.throttle.write_bps_device").write_text(f"{self.device} {bytes_per_second or 0}")
        else:
            (self.group / "io.max").write_text(f"{self.device} wbps={bytes_per_second or 'max'}")

    def close(self):
        self.group.rmdir()


class Step:
    """One run of the generator, and the most that the broker had in memory meanwhile."""

    def __init__(self, cluster, name, wanted=None):
        self.resident, self.unwritten, self.unwritten_max = 0, 0, 0
        done = threading.Event()
        watcher = threading.Thread(target=self.watch, args=(cluster, done))
        watcher.start()
        try:
            run = produce(cluster, wanted)
        finally:
            done.set()
            watcher.join()
        self.rate, self.records = run["megabytes_per_second"] * MB, run["records"]
        waits = ", ".join(f"{run['latency_ms'][share]:.1f}" for share in ("p50", "p99", "p999"))
        print(f"{name:<10} {self.rate / MB:6.0f} MB/s, p50, p99, p99.9 {waits} ms; resident {self.resident / MB:.0f} MB, "
              f"unwritten {self.unwritten / MB:.0f} of {self.unwritten_max / MB:.0f} MB", flush=True)

    def watch(self, cluster, done):
        while not done.wait(0.5):
            lines = (cluster.http("broker", 1, "/metrics") or "").splitlines()
            def total(name):
                return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith(name + "{"))
            self.resident = max(self.resident, cluster.resident_bytes())
            self.unwritten = max(self.unwritten, total("millrace_kept_bytes"))
            self.unwritten_max = max(self.unwritten_max, total("millrace_kept_bytes_max"))


def produce(cluster, bytes_per_second):
    """Fails if any batch is refused."""
    with tempfile.NamedTemporaryFile() as report:
        command = [
            cluster.binary("millrace-bench"), "produce", "--bootstrap", cluster.bootstrap, "--topic", TOPIC, "--partitions", PARTITIONS,
            *(f"--config={name}={value}" for name, value in SETTINGS.items()),
            "--acks", 1, "--record-bytes", RECORD_BYTES, "--seconds", STEP_SECONDS, "--json", report.name,
        ]
        if bytes_per_second:
            command += ["--records-per-second", int(bytes_per_second / RECORD_BYTES), "--linger-ms", 0]
        subprocess.run(list(map(str, command)), stdout=subprocess.DEVNULL, check=True)
        return json.load(report)


def stored(cluster):
    """Records in each partition, those that retention has taken included."""
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "none"})
    with contextlib.closing(consumer):
        return [consumer.get_watermark_offsets(confluent_kafka.TopicPartition(TOPIC, number), 30)[1] for number in range(PARTITIONS)]


def steady(cluster, peak):
    """A step at a fixed rate that is kept up, and how many records were stored by one that was not."""
    with contextlib.suppress(subprocess.CalledProcessError):
        step = Step(cluster, "before", LOAD * peak.rate)
        if step.rate > KEPT_UP_SHARE * LOAD * peak.rate:
            return step, 0
    print(f"{LOAD:.0%} of the peak is not kept up at a fixed rate: {LOAD_OF_SLOW_GENERATOR:.0%} instead", flush=True)
    step = Step(cluster, "before", LOAD_OF_SLOW_GENERATOR * peak.rate)
    return step, sum(stored(cluster)) - peak.records - step.records


def missing():
    """Why it cannot be run here, or None."""
    try:
        with contextlib.closing(Throttle(tempfile.gettempdir())) as throttle:
            throttle.limit(None)
    except OSError as error:
        return f"the disk cannot be throttled: {error}"
    return None


def run(minutes):
    """What went wrong, in lines."""
    with contextlib.closing(Throttle(tempfile.gettempdir())) as throttle, running_cluster(controllers=1) as cluster:
        throttle.add(cluster.pid())
        peak = Step(cluster, "peak")
        before, given_up = steady(cluster, peak)
        disk = int(DISK * peak.rate)
        throttle.limit(disk)
        try:
            # Who wants more than there is sends as fast as it is answered. At a fixed rate the generator would give up.
            slow = [Step(cluster, "throttled") for _ in range(max(1, round(minutes * 60 / STEP_SECONDS)))]
        finally:
            throttle.limit(None)
        after = Step(cluster, "after", before.rate)
        ends = stored(cluster)
    steps = [peak, before, *slow, after]
    print(f"records of the partitions: {min(ends)} to {max(ends)}")
    promises = {
        "all that was acknowledged is stored, once": sum(ends) == given_up + sum(step.records for step in steps),
        "producers get what the disk takes": all(RATE_SHARE_MIN * disk < step.rate < disk / RATE_SHARE_MIN for step in slow),
        "memory is bounded": all(step.resident < MEMORY_SHARE_MAX * peak.resident for step in steps),
        "it recovers by itself": after.rate > RATE_SHARE_MIN * before.rate,
    }
    return [f"not so: {promise}" for promise, holds in promises.items() if not holds]
