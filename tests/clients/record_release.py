"""Records a release in tests/golden/releases: its public names, and an archive of data that it wrote. See docs/internals/testing.md."""

import argparse
import tempfile
import time
from pathlib import Path

import release_data
import release_json
import release_names
from release_cluster import RECORDINGS, ReleaseCluster
from release_level_10 import running_archive

# The archived controllers first look for each other at these ports (plus 3000), so no test may use them.
PORT = 14390
# Some metrics are published once a second.
METRICS_SECONDS = 3


def names(programs: Path, scripts: Path) -> set[str]:
    with tempfile.TemporaryDirectory() as data, ReleaseCluster(programs, Path(data), PORT) as cluster:
        cluster.start_all()
        found = release_names.settings(programs, scripts, cluster.data)
        member = release_names.use(cluster)
        found |= set(release_names.bench_json(cluster))
        time.sleep(METRICS_SECONDS)
        found |= set(release_names.metrics(cluster))
        found |= set(release_names.controller_json(cluster))
        member.close()
        return found


def json_types(programs: Path) -> set[str]:
    with tempfile.TemporaryDirectory() as data, running_archive(programs, Path(data)) as cluster:
        return set(release_json.types(cluster))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="the release's commit")
    parser.add_argument("programs", type=Path, help="the directory of its programs")
    parser.add_argument("scripts", type=Path, help="the scripts directory in its checkout")
    arguments = parser.parse_args()
    RECORDINGS.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as data, ReleaseCluster(arguments.programs, Path(data), PORT) as cluster:
        release_data.record(cluster, RECORDINGS / f"{arguments.release}.tar.gz")
        limits = set(release_names.limits_json(cluster))
    # A name that only one of two runs shows would make the test flaky.
    stable = names(arguments.programs, arguments.scripts) & names(arguments.programs, arguments.scripts)
    source = arguments.scripts.absolute().parent
    stable |= {f"version {release_names.version(arguments.programs)}", f"level {release_names.newest_level(source)}"}
    stable |= set(release_names.formats(source)) | json_types(arguments.programs)
    (RECORDINGS / f"{arguments.release}.txt").write_text("".join(f"{name}\n" for name in sorted(stable | limits)))


if __name__ == "__main__":
    main()
