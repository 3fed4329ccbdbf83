"""A controller name that resolves slowly, or never, delays no start, stop or status."""

import os
import signal
import subprocess
from pathlib import Path

from cluster import running_cluster
from launcher import Server


def test_a_lookup_that_never_returns_blocks_nothing(tmp_path):
    library = tmp_path / "slow_dns.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_dns.c")], check=True)
    environment = {**os.environ, "LD_PRELOAD": str(library)}
    with running_cluster(controllers=1) as cluster:
        port, secret = cluster.port + 3000, f"--secret-file={cluster.data / 'secret'}"
        status = [cluster.binary("millrace-controller"), "status", secret, f"--controllers=silent.invalid:{port},127.0.0.1:{port}"]
        assert cluster.bootstrap in subprocess.run(status, env=environment, capture_output=True, text=True, timeout=60, check=False).stdout

        program = cluster.binary("millrace-broker")
        subprocess.run([program, "check", f"--controllers=silent.invalid:{port}"], env=environment, timeout=60, check=True)

        cluster.kill("broker")
        controllers = f"silent.invalid:{port},slow.invalid:{port}"
        command = cluster.command("broker", 1, id=2, data=tmp_path / "data", controllers=controllers, shards=None, tail_dir="none")
        with Server(command, tmp_path / "broker.log", env=environment) as broker:
            cluster.wait_ready("broker", 1)
            assert broker.end(signal.SIGTERM) == 0
