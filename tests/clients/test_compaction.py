"""The log cleaner of one real broker: SIGKILL during a pass, changes of policy, producer state, and lookups in gaps."""

import os
import random
import signal
import sys
from pathlib import Path

import pytest
from cluster import wait_until
from test_cluster_operations import delete_records

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

from gap_reading import CleanedLog  # noqa: E402
from keyed_log import CODECS, MAX_TIMESTAMP, WAIT_SECONDS, KeyedLog, Record, configure_brokers, encode, latest  # noqa: E402
from records import now_ms  # noqa: E402

OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_RECORD = 45, 87
HOUR_MS = 3_600_000
KILLS = 3


@pytest.fixture(autouse=True)
def eager_cleaner(cluster):
    limits = {"log_cleaner_io_max_bytes_per_second": 10**12, "log_cleaner_dedupe_buffer_size": 1 << 20}
    configure_brokers(cluster.port, log_cleaner_backoff_ms=20, **limits)


def files(cluster, log, pattern):
    return {path.name for path in (cluster.data / "broker-1/topics").glob(f"{log.topic}-*/0/{pattern}")}


def let_the_cleaner_look(cluster, topic):
    """Returns after the cleaners have had time for whatever is due: they have cleaned a new topic twice."""
    witness = KeyedLog(cluster.port, f"witness-{topic}")
    witness.clean()
    witness.clean()


def wait_for(log, expected):
    wait_until(lambda: log.read() == expected, f"{log.topic} to be cleaned", WAIT_SECONDS)


def test_sigkill_during_a_pass_loses_no_key_and_leaves_no_files(cluster, topic):
    draw = random.Random(1)
    log = KeyedLog(cluster.port, topic, cleanup_policy="delete")
    configure_brokers(cluster.port, log_cleaner_io_max_bytes_per_second=8_000_000)
    interrupted = 0
    # A kill may come after the pass has ended. Such a round is checked too, but does not count.
    while interrupted < KILLS:
        log.configure(cleanup_policy="delete")
        for _ in range(40):
            content = [Record(b"key-%d" % draw.randrange(300), draw.randbytes(8000), now_ms()) for _ in range(10)]
            log.append([*content, Record(b"key-%d" % draw.randrange(300), None, now_ms())], draw.choice(("none", "lz4")))
        marker = log.roll()
        cleaned_before = files(cluster, log, "*-*.log")
        log.configure(cleanup_policy="compact")

        def is_time_to_kill(before=cleaned_before, in_first_output=interrupted % 2 == 0):
            return files(cluster, log, "*-*.log") - before or (in_first_output and files(cluster, log, "*.cleaning.tmp"))

        wait_until(is_time_to_kill, "the cleaner's output", WAIT_SECONDS, every=0.002)
        # The script takes a while to deliver its signal.
        os.kill(cluster.pid(), signal.SIGSTOP)
        cluster.kill("broker")
        at_kill = files(cluster, log, "*.log") | files(cluster, log, "*.cleaning.tmp")
        cluster.start("broker")
        found = log.read()
        assert found.items() <= log.sent.items(), "each record equals its original"
        assert latest(found) == latest(log.sent)
        wait_until(lambda marker=marker: not log.has(marker), "the pass to be repeated", WAIT_SECONDS)
        assert log.read() == latest(log.sent)
        interrupted += at_kill != files(cluster, log, "*.log")
    wait_until(lambda: not files(cluster, log, "*.cleaning.tmp"), "the unfinished outputs to be removed")


def test_more_keys_than_fit_the_map_take_more_passes_and_small_segments_are_merged(cluster, topic):
    draw = random.Random(2)
    configure_brokers(cluster.port, log_cleaner_dedupe_buffer_size=16_384)
    log = KeyedLog(cluster.port, topic, cleanup_policy="delete", segment_ms=1)
    for number in range(40):
        log.append([Record(b"%d" % draw.randrange(3000), b"value", 1000 * number) for _ in range(150)], CODECS[number % len(CODECS)])
    log.roll()
    assert len(files(cluster, log, "*.log")) > 40
    log.configure(cleanup_policy="compact")
    wait_for(log, latest(log.sent))
    wait_until(lambda: len(files(cluster, log, "*.log")) == 2, "one cleaned segment before the active one")


def test_a_producer_whose_batches_were_emptied_continues_after_a_kill(cluster, topic):
    log = KeyedLog(cluster.port, topic)
    producer = log.new_producer()
    old = [Record(b"key", b"old", now_ms())] * 2
    offsets = [log.append(old, "zstd", producer) for _ in range(8)]
    log.append([Record(b"key", b"new", now_ms())])
    log.clean()
    cluster.restart("broker")

    # A producer may have five batches in flight, and retries all of them.
    producer.next_sequence = 3 * len(old)
    assert [log.append(old, "zstd", producer) for _ in range(5)] == offsets[3:]
    assert [record.value for record in log.read().values()] == [b"new"]
    producer.next_sequence += 1
    assert log.produce(encode(old, "none", producer))["error_code"] == OUT_OF_ORDER_SEQUENCE_NUMBER
    producer.next_sequence = 8 * len(old)
    end = log.end()
    assert log.append(old, "none", producer) == end


def test_lookups_by_time_ignore_removed_records(cluster, topic):
    log = KeyedLog(cluster.port, topic)
    log.append([Record(b"doomed", b"in a filler", 9000)])
    log.append([Record(b"doomed", b"in an emptied batch", 8000)], producer=log.new_producer())
    first = log.append([Record(b"doomed", b"beside a survivor", 7000), Record(b"first", b"stays", 2000)], "gzip") + 1
    second = log.append([Record(b"second", b"stays", 3000), Record(b"doomed", b"the last", 1000)])
    log.clean()
    expected = {2: (first, 2000), 2001: (second, 3000), 3001: (-1, -1), 8000: (-1, -1), MAX_TIMESTAMP: (second, 3000)}
    assert {timestamp: log.list_offset(timestamp) for timestamp in expected} == expected
    cluster.restart("broker")
    assert {timestamp: log.list_offset(timestamp) for timestamp in expected} == expected


def test_a_live_topic_changes_between_delete_and_compact(cluster, topic):
    log = KeyedLog(cluster.port, topic, cleanup_policy="delete")
    keyless = Record(None, b"no key", now_ms())
    log.append([Record(b"a", b"1", now_ms()), keyless, Record(b"a", b"2", now_ms()), Record(b"b", b"1", now_ms())])
    log.roll()
    let_the_cleaner_look(cluster, f"{topic}-1")
    assert log.read() == log.sent

    log.configure(cleanup_policy="compact")
    cleaned = latest(log.sent)
    wait_for(log, cleaned)
    assert log.produce(encode([keyless]))["error_code"] == INVALID_RECORD

    log.configure(cleanup_policy="delete")
    later = wait_until(lambda: max(0, log.produce(encode([keyless]))["base_offset"]), "a record without a key to be accepted")
    log.sent[later] = keyless
    log.append([Record(b"a", b"3", now_ms()), Record(b"a", b"4", now_ms()), Record(b"b", None, now_ms())])
    log.roll()
    cluster.restart("broker")
    let_the_cleaner_look(cluster, f"{topic}-2")
    assert log.read() == cleaned | {offset: record for offset, record in log.sent.items() if offset >= later}

    log.configure(cleanup_policy="compact")
    wait_for(log, latest(log.sent))
    # The tombstone expires although nothing more is written.
    log.configure(delete_retention_ms=0)
    wait_for(log, latest(log.sent, tombstones=False))


def test_compact_and_delete_also_applies_delete_records_and_retention(cluster, topic):
    log = CleanedLog(cluster.port, topic)
    log.configure(cleanup_policy="compact,delete")
    for start in log.starts[1:]:
        wait_until(lambda start=start: delete_records(cluster, topic, [start], 60_000) == [(0, start)], f"the log to start at {start}")
        kept = {offset: record for offset, record in latest(log.sent, tombstones=False).items() if offset >= start}
        assert {offset: record for offset, record in log.read().items() if offset >= start} == kept
    cluster.restart("broker")
    assert (log.start(), log.end()) == (log.starts[-1], len(log.sent))
    log.append([Record(b"last", b"expires", now_ms())])
    log.configure(retention_ms=1)
    wait_until(lambda: log.start() == len(log.sent), "retention to delete all segments", WAIT_SECONDS)


@pytest.mark.parametrize(
    ("holding", "releasing"),
    [
        ({"min_compaction_lag_ms": HOUR_MS}, {"min_compaction_lag_ms": 0}),
        ({"min_cleanable_dirty_ratio": 0.99}, {"min_cleanable_dirty_ratio": 0.01}),
        ({"min_cleanable_dirty_ratio": 0.99}, {"max_compaction_lag_ms": 1}),
    ],
    ids=["min-lag", "dirty-ratio", "max-lag"],
)
def test_a_setting_holds_cleaning_back_until_it_changes(cluster, topic, holding, releasing):
    log = KeyedLog(cluster.port, topic)
    log.append([Record(b"clean", bytes(500_000), now_ms())])
    log.clean()
    log.configure(**holding)
    let_the_cleaner_look(cluster, f"{topic}-1")
    log.append([Record(b"key", b"old", now_ms()), Record(b"key", b"new", now_ms())])
    log.roll()
    let_the_cleaner_look(cluster, f"{topic}-2")
    assert log.read() == log.sent
    log.configure(**releasing)
    wait_for(log, latest(log.sent))
