"""Follows the standby procedures of the migration page: two clusters fail over and back twice, once by force."""

import base64
import json

import pytest

from launcher import wait_until
from mirror_sites import Application, Site, commands, committed

TOPICS = ["orders", "balances"]


def steps(heading, primary, standby):
    """The page's commands, with `primary` as its `east`."""
    names = {"east-1:9092": primary.addresses, "west-1:9092": standby.addresses, "east": primary.data.name, "west": standby.data.name}
    return commands("use/migrate.md", heading, names | {"left-behind": str(primary.data / "left-behind")})


def saved_records(site):
    lines = [json.loads(line) for file in site.data.glob("left-behind/*.jsonl") for line in file.read_text().splitlines()]
    return sorted((it["topic"], it["partition"], base64.b64decode(it["key"]), base64.b64decode(it["value"])) for it in lines)


def wait_for_standby(primary, standby):
    standby.wait_for_copy(primary.client, *TOPICS)
    offsets, client = committed(primary.client), standby.client
    wait_until(lambda: committed(client) == offsets, "the group's offsets", every=0.3)


def reverse(former, promoted):
    reversal, deletion = steps("Reverse the mirror", former, promoted)
    for _ in range(2):
        former.do(f"{reversal} --yes")
    promoted.do(deletion)
    assert "read-only mirror" in former.execute("", "topic", "produce", "orders", "-b", former.addresses, stdin="late\n").stderr
    wait_for_standby(promoted, former)


def fail_over(application, primary, standby):
    promotion, _ = steps("Fail over", primary, standby)
    standby.do(promotion)
    application.work(standby.client, TOPICS)
    wrong_way, _ = steps("Reverse the mirror", standby, primary)
    standby.refusal(f"{wrong_way} --yes")
    reverse(primary, standby)
    application.work(standby.client, TOPICS)


def fail_over_by_force(application, primary, standby):
    wait_for_standby(primary, standby)
    standby.stop_brokers()
    lost = []
    for topic in TOPICS:
        records = application.new_records()
        primary.client.produce(topic, records)
        lost += [(topic, it.partition, it.key, it.value) for it in records]
    # This offset is beyond the cut, where the standby will have other records.
    primary.do("group reset-offsets billing --topic orders --to-latest --execute")
    primary.stop_brokers()
    standby.start_all()
    _, promotion = steps("Fail over", primary, standby)
    standby.do(f"{promotion} --yes")
    application.work(standby.client, TOPICS)

    primary.start_all()
    wait_until(lambda: primary.attempt("status").returncode == 0, "the former primary to recover", every=0.3)
    reversal, _ = steps("Reverse the mirror", primary, standby)
    assert "--save-to" in primary.refusal(f"{reversal.partition(' --save-to')[0]} --yes")
    reverse(primary, standby)
    assert saved_records(primary) == sorted(lost)
    application.work(standby.client, TOPICS)


@pytest.mark.timeout(900)
def test_a_group_reads_each_record_once_through_two_failovers_and_failbacks(tmp_path):
    with Site(tmp_path / "east", brokers=2) as east, Site(tmp_path / "west", brokers=2) as west:
        application = Application()
        east.create("orders")
        east.create("balances", "-c cleanup.policy=compact")
        east.client.produce("orders", history := [it._replace(value=it.value * 10_000) for it in application.new_records()])
        for record in history:
            application.written["orders", record.partition].append(record.value)
        application.work(east.client, TOPICS)
        for command in steps("Run a standby cluster", east, west):
            west.do(command)

        fail_over(application, east, west)
        copied = sum(east.metric("millrace_mirror_copied_bytes_total", broker) for broker in (1, 2))
        assert copied < sum(len(it.value) for it in history) / 10, "the reversal has copied the history again"
        fail_over(application, west, east)
        fail_over_by_force(application, east, west)

        # The followers must have dropped the saved records too.
        wait_until(lambda: east.attempt("status").returncode == 0, "all replicas to be in sync", every=0.3)
        east.stop("broker", 1)
        east.wait_for_copy(west.client, *TOPICS)
        east.start_all()
        fail_over(application, west, east)
        application.consume(east.client, TOPICS)
        wait_for_standby(east, west)
        assert saved_records(west) == []
