"""Sends the same random keyed histories to Apache Kafka and Millrace, has both clean them fully, and compares what is left.

`scripts/conformance --cleaner` does so with a live Kafka. The test suite compares Millrace with the recording in `golden/cleaner.json`."""

import argparse
import json
import random
import sys
import time
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parents[1] / "clients"))

import real  # noqa: E402
from cluster import free_port, running_cluster, wait_until  # noqa: E402
from keyed_log import CODECS, MAX_TIMESTAMP, NO_PRODUCER, WAIT_SECONDS, KeyedLog, Producer, Record, configure_brokers  # noqa: E402

RECORDING = Path(__file__).parent / "golden" / "cleaner.json"
RECORDED_SEEDS = (1, 2, 3)
BACKOFF_MS = 20
START_MS = 1_700_000_000_000
DAY_MS = 86_400_000
BATCHES_PER_PHASE = 50
TIME_LOOKUPS = 40
# Some are prefixes of others, and the long ones differ only in their last byte.
HOT_KEYS = [b"", b"\0", b"\0\0", *(bytes(300) + bytes([last]) for last in range(5))]

Result = dict[str, Any]


class History:
    """Writes one seed's history to a topic. Every third seed uses LogAppendTime."""

    def __init__(self, port: int, seed: int, expire: bool) -> None:
        self.random = random.Random(seed)
        self.is_log_append_time = seed % 3 == 0
        self.log = KeyedLog(
            port,
            case_name(seed, expire),
            cleanup_policy="delete",
            delete_retention_ms=1 if expire else DAY_MS,
            message_timestamp_type="LogAppendTime" if self.is_log_append_time else "CreateTime",
            segment_ms=20 if self.is_log_append_time else 5000,
        )
        self.producers = [self.log.new_producer() for _ in range(3)]
        self.clock_ms = START_MS
        # By offset: the codec, the producer id and the sequence number.
        self.origins: dict[int, tuple[str, int, int]] = {}

    def write(self) -> None:
        """The last phase supersedes records that an earlier pass has already rewritten."""
        self.write_phase(keyless_share=0.15)
        self.log.configure(cleanup_policy="compact")
        for _ in range(2):
            self.write_phase(keyless_share=0)
            self.log.clean()

    def write_phase(self, keyless_share: float) -> None:
        for _ in range(BATCHES_PER_PHASE):
            self.clock_ms += 1000
            content = [self.draw_record(keyless_share) for _ in range(self.random.choice((1, 1, 2, 3, 8, 30, 80)))]
            self.append(content, self.random.choice([None, None, *self.producers]))
        # Kafka keeps a producer's last batch with its timestamp even when it is empty, and a lookup by time that reaches it can miss the
        # later segments. So each producer ends with a record that stays.
        for producer in self.producers:
            self.append([Record(b"last-%d" % len(self.log.sent), b"stays", self.clock_ms)], producer)

    def draw_record(self, keyless_share: float) -> Record:
        draw = self.random
        # Hot keys make whole batches obsolete. The other keys drift with time, so that records survive all over the log.
        drifting = b"key-%d" % (len(self.log.sent) // 12 + draw.randrange(100))
        key = None if draw.random() < keyless_share else draw.choice((draw.choice(HOT_KEYS), drifting))
        (value_bytes,) = draw.choices((None, 0, 10, 200, 70_000), weights=(200, 100, 500, 195, 5))
        value = None if value_bytes is None else (draw.randbytes(50) * (value_bytes // 50 + 1))[:value_bytes]
        headers = [(draw.choice(("", "a", "größe")), draw.choice((None, b"", draw.randbytes(5)))) for _ in range(draw.choice((0, 0, 1, 3)))]
        jitter_ms = draw.randrange(-20_000, 20_000) if draw.random() < 0.03 else draw.randrange(-3, 3) * 500
        return Record(key, value, self.clock_ms + jitter_ms, tuple(headers))

    def append(self, content: list[Record], producer: Producer | None) -> None:
        codec, sequence = self.random.choice(CODECS), producer.next_sequence if producer else 0
        base_offset = self.log.append(content, codec, producer)
        if self.is_log_append_time:
            # Each batch needs a timestamp of its own for lookups by time to be comparable.
            time.sleep(0.002)
        for delta in range(len(content)):
            self.origins[base_offset + delta] = (codec, producer.id, sequence + delta) if producer else (codec, NO_PRODUCER, -1)

    def expire_tombstones(self) -> None:
        """Kafka removes a tombstone only in a pass that new records start."""

        def are_gone() -> bool:
            self.log.clean()
            return all(record.value is not None for record in self.log.read().values())

        wait_until(are_gone, "the tombstones to expire", WAIT_SECONDS)

    def result(self) -> Result:
        """It has no producer ids or wall-clock times: each record is compared with what was sent instead."""
        sent = self.log.sent
        offsets, tombstones, altered = [], [], []
        for batch in self.log.batches(max(sent) + 1):
            for offset, record in batch.records.items():
                offsets.append(offset)
                if record.value is None:
                    tombstones.append(offset)
                sequence = -1 if batch.producer_id == NO_PRODUCER else batch.base_sequence + offset - batch.base_offset
                found = record, (batch.codec, batch.producer_id, sequence), batch.is_log_append_time
                if offset in sent and found != (sent[offset], self.origins[offset], self.is_log_append_time):
                    altered.append(offset)
        times = [sent[offset].timestamp + self.random.randrange(2) for offset in self.random.sample(list(sent), TIME_LOOKUPS)]
        newest_ms = max(record.timestamp for record in sent.values())
        return {
            "log start": self.log.start(),
            "offsets": offsets,
            "tombstones": tombstones,
            "records that differ from those sent": altered,
            "offsets by time": [self.look_up(timestamp) for timestamp in (START_MS - DAY_MS, *times, newest_ms, newest_ms + DAY_MS)],
            "offset of the max timestamp": self.look_up(MAX_TIMESTAMP),
        }

    def look_up(self, timestamp: int) -> int | str:
        offset, found_ms = self.log.list_offset(timestamp)
        if offset > max(self.log.sent):
            return "after the history"
        is_wrong = offset in self.log.sent and found_ms != self.log.sent[offset].timestamp
        return f"{offset} with the wrong timestamp {found_ms}" if is_wrong else offset


def case_name(seed: int, expire: bool) -> str:
    return f"seed-{seed}-tombstones-{'expired' if expire else 'retained'}"


def play(port: int, seed: int, expire: bool) -> Result:
    """The broker needs a `log.cleaner.backoff.ms` like `BACKOFF_MS`."""
    history = History(port, seed, expire)
    history.write()
    if expire:
        history.expire_tombstones()
    return history.result()


def recorded() -> dict[str, Result]:
    return json.loads(RECORDING.read_text())


def record(results: dict[str, Result]) -> None:
    """One field per line, so that a change shows in a diff."""

    def fields(result: Result) -> str:
        return ",\n".join(f"  {json.dumps(name)}: {json.dumps(value, separators=(',', ':'))}" for name, value in result.items())

    cases = ",\n".join(f"{json.dumps(name)}: {{\n{fields(result)}\n}}" for name, result in results.items())
    RECORDING.write_text(f"{{\n{cases}\n}}\n")


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/conformance --cleaner", description=__doc__)
    parser.add_argument("--seeds", type=int, default=len(RECORDED_SEEDS), metavar="N", help="number of histories (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=RECORDED_SEEDS[0], help="the first seed (default: %(default)s)")
    parser.add_argument("--record", action="store_true", help="also record Kafka's results for the test suite")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + options.seeds)
    if not seeds or (options.record and not set(RECORDED_SEEDS) <= set(seeds)):
        parser.error(f"needs at least one seed, and --record needs the seeds {RECORDED_SEEDS}")
    recording, differences = {}, 0
    settings = f"log.cleaner.backoff.ms={BACKOFF_MS}\nlog.cleaner.dedupe.buffer.size=2097152\n"
    with real.Kafka(free_port(1, 1), settings=settings) as kafka, running_cluster(controllers=1) as cluster:
        configure_brokers(cluster.port, log_cleaner_backoff_ms=BACKOFF_MS)
        for seed in seeds:
            for expire in (False, True):
                name, expected, found = case_name(seed, expire), play(kafka.port, seed, expire), play(cluster.port, seed, expire)
                differing = [field for field in expected if expected[field] != found[field]]
                differences += len(differing)
                print(f"{name}: Kafka has {len(expected['offsets'])} records, {len(expected['tombstones'])} of them tombstones", flush=True)
                for field in differing:
                    print(f"  {field}:\n    Kafka    {expected[field]}\n    Millrace {found[field]}")
                if seed in RECORDED_SEEDS:
                    recording[name] = expected
    if options.record:
        record(recording)
    print(f"{len(seeds)} seeds, {differences} differences")
    sys.exit(differences > 0)


if __name__ == "__main__":
    main()
