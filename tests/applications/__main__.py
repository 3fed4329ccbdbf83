"""Runs the chosen applications against one cluster of three brokers, and prints a line for each."""

import argparse
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from applications import connect, exactly_once, flink, migration, mirror_maker, streams
from cluster import Cluster, running_cluster

APPLICATIONS: dict[str, Callable[[Cluster, Path], str]] = {
    **{f"{name}-{protocol}": partial(streams.run, name, protocol) for name in streams.WORKLOADS for protocol in streams.PROTOCOLS},
    "connect": connect.run,
    **{f"migration-{version}": partial(migration.run, version) for version in migration.VERSIONS},
    "mirror-maker": mirror_maker.run,
    "flink": flink.run,
    "exactly-once": exactly_once.run_on_own_cluster,
}


def passes(cluster: Cluster, logs: Path, name: str) -> bool:
    directory = logs / name
    directory.mkdir()
    started = time.monotonic()
    try:
        summary = APPLICATIONS[name](cluster, directory)
    except Exception:
        print(f"{name}: FAILED\n{traceback.format_exc()}", flush=True)
        return False
    print(f"{name}: passed in {time.monotonic() - started:.0f} s; {summary}", flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/applications", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"the beginning of any of {', '.join(APPLICATIONS)} [default: all]")
    parser.add_argument("--keep-logs", action="store_true", help="keep the logs even if every application passes")
    arguments = parser.parse_args()
    names = [name for name in APPLICATIONS if name.startswith(tuple(arguments.names) or "")]
    if unknown := [prefix for prefix in arguments.names if not any(name.startswith(prefix) for name in names)]:
        parser.error(f"unknown application {unknown[0]}; choose from {', '.join(APPLICATIONS)}")

    logs = Path(tempfile.mkdtemp(prefix="millrace-applications-"))
    print(f"running {', '.join(names)}; logs are in {logs}", flush=True)
    # At their default settings the applications mostly wait for commit intervals and session timeouts, so they run side by side.
    with running_cluster(controllers=3, brokers=3) as cluster, ThreadPoolExecutor(len(names)) as pool:
        failed = list(pool.map(partial(passes, cluster, logs), names)).count(False)
        shutil.copytree(cluster.data / "logs", logs / "millrace")
    if not (failed or arguments.keep_logs):
        shutil.rmtree(logs)
    print(f"{len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
