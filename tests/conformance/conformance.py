"""Asks a broker everything that the scenarios have, and keeps Kafka's answers or holds Millrace's against them. `scripts/conformance` runs it.

BOOTSTRAP in the environment names a broker that runs already; otherwise one is started. Scenarios for three brokers stop and start
them, those of ACLs need an authorizer, and those of tiered storage need a store, so these always get a cluster of their own.
"""

import argparse
import contextlib
import importlib
import json
import math
import os
import sys
from pathlib import Path

HERE = Path(__file__).parent
GOLDEN = HERE / "golden"
sys.path[:0] = [str(HERE), str(HERE.parent / "clients")]

import clients  # noqa: E402
import definitions  # noqa: E402
import differential  # noqa: E402
import known_differences  # noqa: E402
import normal  # noqa: E402
import real  # noqa: E402
from broker import SCENARIOS, Broker  # noqa: E402
from cluster import RUN_SECONDS_MAX, Cluster, free_port, running_cluster, script  # noqa: E402
from secure import SecureCluster  # noqa: E402
from three_brokers import CLUSTER_SCENARIOS, Millrace, ThreeBrokers, rebalance_at_once  # noqa: E402

for module in sorted((HERE / "scenarios").glob("*.py")):
    importlib.import_module(f"scenarios.{module.stem}")

AUTHORIZER_SCENARIOS = [name for name in SCENARIOS if name.startswith("acls.")]
TIERED_SCENARIOS = [name for name in SCENARIOS if name.startswith("tiered_")]


def cluster_with_authorizer():
    """Everybody on its first listener is a super user, as with `real.AUTHORIZER`."""
    return SecureCluster({"PLAINTEXT": "PLAINTEXT", "SECURE": "SASL_SSL"}, authorizer=True, super_users="User:ANONYMOUS;User:admin")


@contextlib.contextmanager
def cluster_with_store():
    cluster = Cluster(controllers=1)
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        script("run", "--detach", "--tiered", "--data", cluster.data, "--port", cluster.port, "--controllers", 1, seconds=RUN_SECONDS_MAX)
        stack.callback(cluster.stop)
        yield cluster


def play(target, name, strict=True):
    """What came of a scenario, by what was asked. Where an answer leaves no way to go on, that is the last that came of it.

    `target` is a bootstrap address, or the `Servers` of a scenario for three brokers."""
    broker = (ThreeBrokers if name in CLUSTER_SCENARIOS else Broker)(target, name.partition(".")[2])
    try:
        SCENARIOS[name](broker)
    except Exception as fault:
        if strict:
            raise
        broker.note("ended by", repr(fault))
    finally:
        broker.finish()
    return json.loads(json.dumps(broker.transcript))


def golden_file(name):
    return GOLDEN / f"{name.partition('.')[0]}.json"


def golden(name):
    return json.loads(golden_file(name).read_text())[name.partition(".")[2]]


def record(target, names):
    for name in names:
        path, (_, _, own) = golden_file(name), name.partition(".")
        kept = json.loads(path.read_text()) if path.exists() else {}
        kept[own] = play(target, name)
        path.write_text(written(kept))
        print(f"{name}: {len(kept[own])} answers", flush=True)


def written(scenarios):
    """JSON with an answer a line, so that changes show."""
    def lines(answers):
        return ",\n".join(f"  {json.dumps(title)}: {json.dumps(answer, ensure_ascii=False)}" for title, answer in answers.items())
    return "{\n" + ",\n".join(f"{json.dumps(name)}: {{\n{lines(answers)}\n}}" for name, answers in sorted(scenarios.items())) + "\n}\n"


def replay(target, name):
    """A line for each difference from Kafka that `wanted.txt` does not cover, and for each rule of this scenario that covered none."""
    expected, found = golden(name), play(target, name, strict=False)
    differences, used = [], set()
    for title in {**expected, **found}:
        differences += known_differences.unexpected(name, title, expected.get(title, normal.ABSENT), found.get(title, normal.ABSENT), used)
    unused = [rule for rule in known_differences.rules() if rule.scenario == name and rule not in used]
    return [*map(str, differences), *(f"unused rule in wanted.txt: {known_differences.SEPARATOR.join(rule)}" for rule in unused)]


def running(start):
    """The broker that BOOTSTRAP names, or one of its own."""
    class Given:
        bootstrap = os.environ.get("BOOTSTRAP")
    return contextlib.nullcontext(Given) if Given.bootstrap else start()


def differ(count, seed, minutes, only_shares):
    """Random requests to both."""
    # With Kafka, consumers see a record as soon as it is answered, whatever is on the disk.
    os.environ["MILLRACE_WRITE_CACHING"] = "true"
    with real.Kafka(free_port(1, 1), settings=real.ASSIGN_AT_ONCE + real.SHARE_GROUPS) as kafka, running(running_cluster) as cluster:
        rebalance_at_once(cluster.bootstrap)
        return differential.run(kafka.bootstrap, cluster.bootstrap, count, seed, minutes * 60, only_shares)


def record_all(single, authorized, tiered, clustered):
    definitions.main(next(real.jars().glob("kafka-clients-*.jar")))
    shares = [name for name in single if name.startswith("share_")]
    for names, settings in ([name for name in single if name not in shares], ""), (shares, real.SHARE_GROUPS):
        if names:
            with running(lambda: real.Kafka(free_port(1, 1), settings=settings)) as kafka:
                record(kafka.bootstrap, names)
    if authorized:
        with real.Kafka(free_port(1, 1), settings=real.AUTHORIZER) as kafka:
            record(kafka.bootstrap, authorized)
    if tiered:
        with real.Kafka(free_port(1, 1), settings=real.tiered_settings()) as kafka:
            record(kafka.bootstrap, tiered)
    if clustered:
        with real.KafkaCluster(free_port(1, 4)) as kafka:
            record(kafka, clustered)


def replay_all(single, authorized, tiered, clustered):
    if single:
        # The recorded Kafka had one controller.
        with running(lambda: running_cluster(controllers=1)) as cluster:
            for name in single:
                yield from replay(cluster.bootstrap, name)
    if authorized:
        with cluster_with_authorizer() as cluster:
            for name in authorized:
                yield from replay(cluster.bootstrap, name)
    if tiered:
        with cluster_with_store() as cluster:
            for name in tiered:
                yield from replay(cluster.bootstrap, name)
    if clustered:
        with running_cluster(controllers=1, brokers=3) as cluster:
            servers = Millrace(cluster)
            for name in clustered:
                yield from replay(servers, name)


def parse_arguments():
    parser = argparse.ArgumentParser(prog="scripts/conformance", description="Compares Millrace's responses with those of Apache Kafka.")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--record", action="store_true", help="record Kafka's responses again")
    mode.add_argument("--random", type=int, nargs="?", const=sys.maxsize, metavar="N", help="send the random requests of N seeds to both")
    mode.add_argument("--clients", action="store_true", help="run programs that use Go and JavaScript client libraries")
    parser.add_argument("--seed", type=int, default=1, help="the first seed of --random")
    parser.add_argument("--minutes", type=float, default=math.inf, help="end --random after this time")
    parser.add_argument("--shares", action="store_true", help="limit --random to the sequences of share groups")
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="a prefix of scenario names; all scenarios by default")
    arguments = parser.parse_args()
    if arguments.random == sys.maxsize and arguments.minutes == math.inf:
        parser.error("--random needs a count or --minutes")
    return arguments


def main():
    arguments = parse_arguments()
    if arguments.random is not None:
        return differ(arguments.random, arguments.seed, arguments.minutes, arguments.shares) > 0
    if arguments.clients:
        with running(running_cluster) as cluster:
            return clients.run(cluster.bootstrap) + clients.run_gap_readers(cluster.bootstrap) > 0
    names = [name for name in SCENARIOS if name.startswith(tuple(arguments.scenarios) or "")]
    authorized, tiered, clustered = ([name for name in names if name in kind] for kind in (AUTHORIZER_SCENARIOS, TIERED_SCENARIOS, CLUSTER_SCENARIOS))
    single = [name for name in names if name not in authorized + tiered + clustered]
    if arguments.record:
        return record_all(single, authorized, tiered, clustered)
    differing = 0
    for difference in replay_all(single, authorized, tiered, clustered):
        differing += 1
        print(difference, flush=True)
    print(f"{len(names)} scenarios, {differing} differences")
    return differing > 0


if __name__ == "__main__":
    sys.exit(main())
