"""A short run of `scripts/chaos share`, and its checker against planted violations."""


import chaos_share
import java_clients
import pytest
from chaos_share_check import DeadLetter, History, check
from share_group import DELIVERY_LIMIT, parse_deliveries
from skips import needs

POSITION = (0, 7)


def polled(began, action=None, key="k", number=1):
    return {"polled": began, "records": [[*POSITION, key, number, action]] if action else []}


def committed(returned, partitions=(0,)):
    return {"committed": returned, "partitions": list(partitions)}


def violations(*members, dead=(), log=None):
    """Of a run with one record. `dead` has the delivery count of each dead letter."""
    deliveries = [delivery for events in members for delivery in parse_deliveries(events)]
    return check(History(["k"], {POSITION: "k"} if log is None else log, deliveries, [DeadLetter(POSITION, count) for count in dead]))


ACCEPTED = [polled(10, "accept"), committed(20)]
REJECTED = [polled(10, "reject"), committed(20)]
RELEASED = [polled(10, "release"), committed(20)]
LATER = [polled(30), polled(40, "accept", number=2)]

ALLOWED = {
    "accepted": violations(ACCEPTED),
    "released and then accepted": violations(RELEASED, LATER),
    "killed before the confirmation": violations([polled(10, "accept")]),
    "redelivered after a kill before the confirmation": violations([polled(10, "accept")], LATER),
    "redelivered after the commit failed for its partition": violations([polled(10, "accept"), committed(20, [1])], LATER),
    "fetched ahead before the confirmation": violations(ACCEPTED, [polled(15), polled(25, "accept")]),
    "rejected, with two dead letters": violations(REJECTED, dead=[1, 1]),
    "out of deliveries": violations(RELEASED, dead=[DELIVERY_LIMIT]),
}
PLANTED = {
    "never delivered": (violations(), "neither accepted nor a dead letter"),
    "lost after a release": (violations(RELEASED), "neither accepted nor a dead letter"),
    "lost after an unconfirmed rejection": (violations([polled(10, "reject")]), "neither accepted nor a dead letter"),
    "rejected without a dead letter": (violations(REJECTED), "has no dead letter"),
    "missing in the topic": (violations(log={}), "not in the topic"),
    "redelivered to another member": (violations(ACCEPTED, LATER), "delivered after a confirmed acceptance"),
    "redelivered to the same member": (violations(ACCEPTED + LATER), "delivered after a confirmed acceptance"),
    "another record at the offset": (violations([polled(10, "accept", key="other")]), "delivered with key other"),
    "accepted and dead": (violations(ACCEPTED, dead=[DELIVERY_LIMIT]), "despite a confirmed acceptance"),
    "dead too early": (violations(RELEASED, dead=[1]), "nobody rejected it"),
}


@pytest.mark.parametrize("case", ALLOWED)
def test_the_checker_allows(case):
    assert ALLOWED[case] == []


@pytest.mark.parametrize("case", PLANTED)
def test_the_checker_finds(case):
    (violation,), expected = PLANTED[case]
    assert expected in violation


@pytest.mark.skipif(java_clients.missing() is not None, reason=str(java_clients.missing()))
@needs("go")
@pytest.mark.timeout(900)
def test_every_record_is_finished_despite_kills(tmp_path):
    assert chaos_share.run(kills=4, seed=1, directory=tmp_path, say=print, members=3) == []
