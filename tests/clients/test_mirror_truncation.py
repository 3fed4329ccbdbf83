"""A mirror finds an unclean election at its source, also after a restart and without a record of its own."""

import json

from launcher import wait_until
from release_cluster import ReleaseCluster, current_programs

TRUNCATED = ["whole", "emptied", "empty-at-first"]
INTACT = "empty-and-intact"
TOPICS = [*TRUNCATED, INTACT]


def addresses(cluster):
    return ",".join(cluster.listen_address("broker", number) for number in range(1, cluster.brokers + 1))


def run(cluster, command, stdin=""):
    done = cluster.execute("", *command.split(), "--bootstrap", addresses(cluster), stdin=stdin)
    assert done.returncode == 0, done
    return done.stdout


def consumed(cluster, topic):
    done = cluster.execute("", "topic", "consume", topic, "--until-end", "--bootstrap", addresses(cluster))
    return len(done.stdout.split()) if done.returncode == 0 else None


def write(cluster, topics, count):
    for topic in topics:
        run(cluster, f"topic produce {topic}", "record\n" * count)


def test_a_source_that_was_truncated_and_has_grown_again_stops_the_copy(tmp_path):
    (tmp_path / "source").mkdir()
    (tmp_path / "copy").mkdir()
    with ReleaseCluster(current_programs(), tmp_path / "source", controllers=1, brokers=2) as source:
        source.start_all()
        run(source, f"topic create {' '.join(TOPICS)} -p 1 -r 2 -c unclean.leader.election.enable=true -c min.insync.replicas=1")
        write(source, TOPICS, 5)
        run(source, f"topic trim {INTACT} --all --yes")
        source.stop("broker", 2)
        write(source, TRUNCATED, 5)
        run(source, "topic trim empty-at-first --all --yes")
        with ReleaseCluster(current_programs(), tmp_path / "copy", controllers=1, brokers=1) as copy:

            def status():
                return json.loads(copy.execute("", "mirror", "status", "main", "--json").stdout)

            copy.start_all()
            assert copy.execute("", "mirror", "create", "main", "--source", addresses(source)).returncode == 0
            wait_until(lambda: len((it := status())["topics"]) == 4 and it["lag"] == 0, "the copy", every=0.3)
            run(source, "topic trim emptied --all --yes")
            wait_until(lambda: [consumed(copy, it) for it in TOPICS] == [10, 0, 0, 0], "the deletion", every=0.3)
            copy.stop("broker", 1)

            source.stop("broker", 1)
            source.start("broker", 2)
            wait_until(lambda: consumed(source, "whole") == 5, "the unclean election", every=0.3)
            write(source, TOPICS, 5)
            write(source, TOPICS, 5)
            copy.start_all()
            expected = sorted((topic, "truncated") for topic in TRUNCATED)
            wait_until(lambda: sorted((it["topic"], it["reason"]) for it in status()["stopped"]) == expected, "the stops", every=0.3)
            wait_until(lambda: [consumed(copy, it) for it in TOPICS] == [10, 0, 0, 10], "only the intact topic to go on", every=0.3)
