"""A short run of failing brokers on hosts of their own, and that its judge finds each thing that must not be. `scripts/chaos --minutes M`
runs it for long."""

import copy
import subprocess

import pytest

import chaos_records_check
import hosts
from cluster import SCRIPTS
from skips import needs

MINUTES, SEED = 0.5, 7


@pytest.mark.skipif(hosts.missing() is not None, reason=str(hosts.missing()))
@needs("javac", "mvn", "curl", "mkfs.ext4")
def test_what_brokers_acknowledged_is_kept_while_they_fail():
    command = [str(SCRIPTS / "chaos"), "--minutes", str(MINUTES), "--seed", str(SEED)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, stdin=subprocess.DEVNULL) as run:
        said, _ = run.communicate(timeout=900)
    assert run.returncode == 0, said
    assert "nothing that was acknowledged is lost" in said
    hosts_left = subprocess.run(["ip", "netns", "list"], capture_output=True, text=True, check=True).stdout
    assert f"mr{run.pid}-" not in hosts_left


HISTORY = {
    "one": [
        ["acked", "t", "0", "one:0", "0", "10", "12"], ["acked", "t", "0", "one:1", "-1", "11", "13"],
        ["saw", "t", "0", "0", "one:0"], ["saw", "t", "0", "1", "two:0"], ["saw", "t", "0", "2", "one:1"], ["end", "0"],
    ],
    "two": [["acked", "t", "0", "two:0", "1", "10", "12"], ["end", "0"]],
}
BATCHES = [[0, 11, 1], [1, 12, 2], [2, 13, 3]]
SEEN = {"t/0": {
    "records": [[0, "one:0"], [1, "two:0"], [2, "one:1"]], "replicas": {"broker-1": BATCHES, "broker-2": BATCHES},
    "in_sync": ["broker-1", "broker-2"],
}}


def test_what_may_be_is_no_fault():
    assert not chaos_records_check.check(HISTORY, SEEN)


def lose_last(_, seen):
    seen["t/0"]["records"].pop()


def move(_, seen):
    seen["t/0"]["records"][1:] = [[1, "one:1"], [2, "two:0"]]


def double(_, seen):
    seen["t/0"]["records"].append([3, "two:0"])


def turn_around(_, seen):
    seen["t/0"]["records"][0][1], seen["t/0"]["records"][2][1] = "one:1", "one:0"


def leave_a_gap(_, seen):
    seen["t/0"]["records"][2][0] = 3


def differ(_, seen):
    seen["t/0"]["replicas"]["broker-2"] = [[0, 11, 1], [1, 99, 2], [2, 13, 3]]


def lag(_, seen):
    seen["t/0"]["replicas"]["broker-2"] = BATCHES[:2]


def skip(history, _):
    del history["one"][3]


def replace_what_was_seen(history, _):
    history["one"][4][4] = "two:1"


def refuse(history, _):
    history["two"].insert(0, ["fault", "out of order"])


def leave_unanswered(history, _):
    history["two"][-1] = ["end", "3"]


def break_off(history, _):
    history["two"].pop()


@pytest.mark.parametrize("change, word", [
    (lose_last, "and it is gone"), (move, "where one:1 is"), (double, "where two:1 is due"), (turn_around, "where one:0 is due"),
    (leave_a_gap, "gaps"), (differ, "different batches of t/0 from offset 1 on"), (lag, "different batches of t/0 from offset 2 on"),
    (skip, "one saw offset 2 of t/0 after 0"), (replace_what_was_seen, "where one:1 is now"), (refuse, "was told: out of order"),
    (leave_unanswered, "3 records unanswered"), (break_off, "nobody knows how many records unanswered"),
])
def test_what_must_not_be_is_found(change, word):
    history, seen = copy.deepcopy(HISTORY), copy.deepcopy(SEEN)
    change(history, seen)
    faults = chaos_records_check.check(history, seen)
    assert any(word in fault for fault in faults), faults
