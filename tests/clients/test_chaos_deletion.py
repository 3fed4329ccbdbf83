"""The checker of `scripts/chaos` accepts what DeleteRecords and retention may do, and nothing else."""

import pytest

import chaos_records_check


def acked(topic, client, number):
    return ["acked", topic, "0", f"{client}:{number}", str(number), str(10 * number), str(10 * number + 1)]


def saw(topic, client, number, time):
    return ["saw", topic, "0", str(number), f"{client}:{number}", str(time)]


class Run:
    """Two partitions of six records in batches of two. DeleteRecords moved one's start to 3, and retention moved the other's to 2."""

    def __init__(self):
        self.history = {
            "one": [*(acked("t", "one", n) for n in range(6)), *(saw("t", "one", n, 60) for n in range(6)), ["end", "0"]],
            "bulk": [*(acked("r", "bulk", n) for n in range(6)), *(saw("r", "bulk", n, 60) for n in (0, 2, 3, 4, 5)), ["end", "0"]],
        }
        self.deleted = self.partition("one", 3, deletions=[{"offset": 3, "sent": 70, "acknowledged": 80}])
        self.retained = self.partition("bulk", 2, retention={"bytes": 200, "record_bytes_max": 100})

    @staticmethod
    def partition(client, start, **more):
        batches = [[0, 11, 2], [2, 12, 4], [4, 13, 6]]
        return {
            "log_start": start, "records": [[n, f"{client}:{n}"] for n in range(start, 6)], "log_starts": [],
            "replicas": {"broker-1": batches, "broker-2": batches[1:]}, "in_sync": ["broker-1", "broker-2"], **more,
        }

    def sample(self, partition, offset, time, healthy=True):
        partition["log_starts"].append({"offset": offset, "sent": time, "received": time + 1, "healthy": healthy})

    def faults(self):
        return chaos_records_check.check(self.history, {"t/0": self.deleted, "r/0": self.retained})


def test_allowed_deletions_are_no_fault():
    run = Run()
    run.sample(run.deleted, 0, 75)
    run.sample(run.deleted, 3, 75)
    run.sample(run.deleted, 0, 90, healthy=False)
    run.sample(run.retained, 2, 30)
    run.retained["replicas"]["broker-2"].pop(0)
    assert run.faults() == []


VIOLATIONS = {
    "only the records below 3 may be deleted": lambda run: run.deleted.update(log_start=4, records=run.deleted["records"][1:]),
    "starts at 3 at 60 ms, but only the records below 0": lambda run: run.sample(run.deleted, 3, 60),
    "starts at 2 at 20 ms, but only the records below 1": lambda run: run.sample(run.retained, 2, 20),
    "r/0 starts at 5 at the end": lambda run: run.retained.update(log_start=5, records=run.retained["records"][3:]),
    "at 90 ms: the deleted records below 3 have returned": lambda run: run.sample(run.deleted, 2, 90),
    "at the end: the deleted records below 3 have returned": lambda run: run.deleted.update(Run.partition("one", 2)),
    "one:3 at 3 of t/0, and it is gone": lambda run: run.deleted["records"].pop(0),
    "bulk:2 at 2 of r/0, and it is gone": lambda run: run.retained["records"].pop(0),
    "t/0 has one:0 at 1, where one:1 is due": lambda run: run.history["one"][7].__setitem__(4, "one:0"),
    "one saw offset 2 of t/0 after 0": lambda run: run.history["one"].pop(7),
    "bulk saw offset 2 of r/0 after 0": lambda run: run.history["bulk"][7].__setitem__(5, "20"),
    "bulk saw offset 5 of r/0 after 3": lambda run: run.history["bulk"].pop(9),
    "bulk saw offset 2 of r/0 after 5": lambda run: run.history["bulk"].append(saw("r", "bulk", 2, 70)),
    "broker-2 does not store exactly the offsets from 3": lambda run: run.deleted["replicas"]["broker-2"].pop(0),
    "broker-2 is not in the ISR of t/0": lambda run: run.deleted["in_sync"].pop(),
}


@pytest.mark.parametrize("message", VIOLATIONS)
def test_a_violation_is_found(message):
    run = Run()
    VIOLATIONS[message](run)
    assert any(message in fault for fault in run.faults()), run.faults()
