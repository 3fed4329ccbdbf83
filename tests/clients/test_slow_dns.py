"""A controller name that resolves slowly, or never, delays no start, stop or status."""

import os
import subprocess
from pathlib import Path

from cluster import running_cluster, wait_until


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
        flags = ["--id=2", f"--listen={cluster.bootstrap}", f"--metrics=127.0.0.1:{cluster.metrics_port('broker')}", "--tail-dir=none"]
        flags += [secret, f"--data={tmp_path / 'data'}", f"--controllers=silent.invalid:{port},slow.invalid:{port}"]
        with subprocess.Popen([program, *flags], env=environment) as broker:
            try:
                wait_until(lambda: cluster.http("broker", 1, "/readyz"), "the broker to register")
                broker.terminate()
                assert broker.wait(60) == 0
            finally:
                broker.kill()
