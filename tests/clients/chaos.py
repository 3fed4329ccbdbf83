"""What `scripts/chaos` runs: failures of every kind against clusters of its own, and what they did to what was acknowledged."""

import argparse
import collections
import json
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import chaos_check
import chaos_control
import chaos_groups
import chaos_records
import chaos_records_check
import chaos_share
import failover
import failover_load
import hosts
import java_clients
import skips
import slow_disk

MINUTES = 10


def main():
    options = argparse.ArgumentParser(prog="scripts/chaos", description=__doc__)
    options.add_argument("--minutes", type=float, help="for how long what brokers keep is tried")
    options.add_argument("--seed", type=int, default=1)
    commands = options.add_subparsers(dest="command")
    rounds = commands.add_parser("control", help="controllers fail while clients change what they keep")
    rounds.add_argument("--rounds", type=int, default=200)
    rounds.add_argument("--seed", type=int, default=1)
    members = commands.add_parser("groups", help="coordinators fail while members of consumer groups read and commit")
    members.add_argument("--rounds", type=int, default=100)
    members.add_argument("--seed", type=int, default=1)
    queue = commands.add_parser("share", help="consumers of a share group, brokers and controllers are killed")
    queue.add_argument("--kills", type=int, default=30)
    queue.add_argument("--seed", type=int, default=1)
    again = commands.add_parser("check", help="judge again what a run has kept")
    again.add_argument("kept", type=Path)
    times = commands.add_parser("failover", help="how long a failure keeps a cluster from its work")
    times.add_argument("--only", choices=failover.KINDS, action="append")
    times.add_argument("--tries", type=int, default=20)
    times.add_argument("--records-per-second", type=int, default=failover_load.RECORDS_PER_SECOND, help="of all clients, where there is load")
    slow = commands.add_parser("slow-disk", help="a broker's disk takes much less than its producers send")
    slow.add_argument("--minutes", type=float, default=10)
    options = options.parse_args()
    # However it is ended, what it made is removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    runs = {None: records, "control": control, "groups": groups, "share": share, "check": check, "failover": measure, "slow-disk": throttled}
    passed = runs[options.command](options)
    sys.exit(0 if passed else 1)


def skip(why):
    """Whether a run that this machine cannot do counts as passed."""
    print(f"skipped: {why}")
    return not skips.are_failures()


def records(options):
    why = hosts.missing()
    if why:
        return skip(why)
    command = f"scripts/chaos --minutes {options.minutes or MINUTES:g} --seed {options.seed}"
    programs = Path(os.environ["MILLRACE_BIN"])
    run = chaos_records.Chaos(options.minutes or MINUTES, options.seed, programs, lambda line: print(line, flush=True))
    faults = None
    try:
        faults = run.run()
    finally:
        # Without an answer it was ended from outside.
        if not faults:
            run.remove()
    print(", ".join(f"{name} {count}" for name, count in sorted(run.done.items())))
    print(run.summary())
    if java_clients.missing():
        print(f"without the Java client: {java_clients.missing()}")
    return report(faults, command, run.folder)


def throttled(options):
    why = slow_disk.missing()
    if why:
        return skip(why)
    faults = slow_disk.run(options.minutes)
    print("\n".join(faults) or "no violation")
    return not faults


def control(options):
    run = chaos_control.Chaos(options.rounds, options.seed, lambda line: print(line, flush=True))
    keep = None
    try:
        faults = run.run()
        if faults:
            keep = Path(tempfile.mkdtemp(prefix=f"millrace-chaos-{options.seed}-"))
    finally:
        run.close(keep)
    print(", ".join(f"{name} {count}" for name, count in sorted(run.done.items())))
    asked = collections.Counter((entry["what"], entry["outcome"] == 0) for entry in run.history.entries)
    for what in sorted({what for what, _ in asked}):
        print(f"{what}: {asked[what, True]} acknowledged, {asked[what, False]} not")
    if not run.controllers.can_fill:
        print("no disk was filled: this user may not mount a file system")
    return report(faults, f"scripts/chaos control --rounds {options.rounds} --seed {options.seed}", keep)


def groups(options):
    run = chaos_groups.Chaos(options.rounds, options.seed, lambda line: print(line, flush=True))
    faults = ["it did not come to its end"]
    try:
        faults = run.run()
    finally:
        run.close()
        run.cluster.remove(keep_logs=bool(faults))
    print(", ".join(f"{name.replace('_', ' ')}: {count}" for name, count in sorted(run.done.items())))
    print(f"committed offsets were read {sum(watcher.looks for watcher in run.watchers)} times")
    for fault in faults[:20]:
        print(f"  {fault}")
    print("failed" if faults else "no commit that was acknowledged is lost or undone, and every record was processed")
    return not faults


def share(options):
    kept = Path(tempfile.mkdtemp(prefix=f"millrace-chaos-share-{options.seed}-"))
    print(f"the logs are in {kept}, and stay there if the run fails", flush=True)
    faults = chaos_share.run(options.kills, options.seed, kept, lambda line: print(line, flush=True))
    if faults:
        print(f"failed with {len(faults)} violations:", *faults[:20], sep="\n  ")
        return False
    shutil.rmtree(kept)
    print("every record was accepted or is a dead letter, and none was delivered after a confirmed acceptance")
    return True


def check(options):
    again = f"scripts/chaos check {options.kept}"
    if (options.kept / "history.json").exists():
        history, seen = (json.loads((options.kept / name).read_text()) for name in ("history.json", "seen.json"))
        return report(chaos_records_check.check(history, seen), again, options.kept)
    history = [json.loads(line) for line in (options.kept / "history.jsonl").read_text().splitlines()]
    seen = json.loads((options.kept / "seen.json").read_text())
    if "logs" not in seen:
        print("the run did not come to its end, so there is nothing to judge: see its logs")
        return False
    return report(chaos_check.check(history, seen), again, options.kept)


def report(faults, command, keep):
    if not faults:
        print("nothing that was acknowledged is lost, and all members have the same")
        return True
    print(f"failed: {len(faults)} promises were broken")
    for fault in faults[:20]:
        print(f"  {fault}")
    print(f"the history is in {keep}: scripts/chaos check {keep} judges it again; once more: {command}")
    return False


def measure(options):
    return failover.run(options.only or failover.KINDS, options.tries, options.records_per_second)


if __name__ == "__main__":
    main()
