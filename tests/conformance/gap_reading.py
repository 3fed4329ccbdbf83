"""Checks that a client library reads a cleaned log: from inside each kind of gap, and with fetches as small as one batch.

A reader gets the bootstrap address, the topic and a list of `Read`s. For each it gives a line `OFFSET KEY VALUE` per record, and then the
line `end`. A reader that is a program takes each read as an argument `START:END:FETCH_BYTES`."""

import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from cluster import wait_until
from keyed_log import CODECS, NO_PRODUCER, WAIT_SECONDS, KeyedLog, Record, configure_brokers, latest
from records import now_ms

END = "end"
LARGE_FETCH_BYTES = 1 << 20
# One batch; a few, so that some responses end in empty batches; and the whole log.
FETCH_SIZES = (1, 300, LARGE_FETCH_BYTES)
# How long a reader may fetch the empty batches at the end of the log before a record follows them.
IDLE_SECONDS = 0.5


class Read(NamedTuple):
    start: int
    end: int
    fetch_bytes: int


Reader = Callable[[str, str, Sequence[Read]], Iterator[str]]


class CleanedLog(KeyedLog):
    """A log that begins and ends with a gap. Between them are fillers, emptied batches and partly cleaned batches of every codec."""

    def __init__(self, port: int, topic: str, codecs: Sequence[str] = CODECS) -> None:
        super().__init__(port, topic, cleanup_policy="delete", delete_retention_ms=0)
        doomed = Record(b"doomed", b"superseded", now_ms())
        self.append([doomed] * 3)
        for codec in codecs:
            partly_cleaned = self.append([doomed, self.survivor(1), doomed, doomed, self.survivor(4), doomed, doomed], codec)
            filler = self.append([doomed] * 3, codec)
            self.append([doomed] * 3, codec)
            self.append([self.survivor(0)], codec)
            # The cleaner keeps a producer's last five batches, even if they are empty.
            producer = self.new_producer()
            emptied = [self.append([doomed] * 2, codec, producer) for _ in range(5)]
        self.append([self.survivor(0)])
        self.append([doomed] * 2, "gzip", self.new_producer())
        tombstone = self.append([doomed._replace(value=None)])
        self.starts = [0, partly_cleaned + 2, partly_cleaned + 5, filler + 1, emptied[0] + 1, tombstone]
        # The maximum lag rolls the active segment, so that no record follows the last gap.
        configure_brokers(port, log_cleaner_backoff_ms=20)
        self.configure(cleanup_policy="compact", max_compaction_lag_ms=1)
        wait_until(lambda: self.read() == latest(self.sent, tombstones=False), f"{topic} to be cleaned", WAIT_SECONDS)
        are_fillers = {batch.producer_id == NO_PRODUCER for batch in self.fetch(0) if not batch.records}
        assert are_fillers == {True, False}, "a response has both fillers and emptied batches"

    def survivor(self, delta: int) -> Record:
        offset = len(self.sent) + delta
        return Record(b"key-%d" % offset, b"value-%d" % offset, now_ms())


def check(port: int, topic: str, reader: Reader, knows_position: bool, codecs: Sequence[str] = CODECS) -> None:
    """A reader that knows its position ends a read when it reaches `end`. Others end it at the record before `end`."""
    log = CleanedLog(port, topic, codecs)
    end, appended = len(log.sent), log.survivor(0)
    survivors = {**latest(log.sent, tombstones=False), end: appended}
    # Applications that restore state wait for their position to reach the end of the log, although no record is there.
    reads = [Read(start, end, size) for start in (0, end - 1) for size in (1, LARGE_FETCH_BYTES)] if knows_position else []
    # This read is waiting behind the last gap when a record is appended.
    waiting = Read(0, end + 1, 1)
    reads += [waiting, *(Read(start, end + 1, size) for size in FETCH_SIZES for start in log.starts)]
    lines = reader(f"127.0.0.1:{port}", topic, reads)
    appender = threading.Timer(IDLE_SECONDS, log.append, [[appended]])
    for read in reads:
        for offset, record in survivors.items():
            if not read.start <= offset < read.end:
                continue
            if read is waiting and offset == end:
                appender.start()
            expect(lines, line_of(offset, record.key, record.value), read)
        expect(lines, END, read)
    assert next(lines, None) is None
    appender.join()


def expect(lines: Iterator[str], expected: str, read: Read) -> None:
    found = next(lines, None)
    assert found == expected, f"{read}: expected {expected!r}, but the reader gave {found!r}"


def line_of(offset: int, key: bytes | None, value: bytes | None) -> str:
    return f"{offset} {(key or b'').decode()} {(value or b'').decode()}"


def program_reader(command: Sequence[object]) -> Reader:
    """The limit is on silence, because reading a long log takes any time on a busy host."""

    def reader(bootstrap: str, topic: str, reads: Sequence[Read]) -> Iterator[str]:
        arguments = [*map(str, command), bootstrap, topic, *(":".join(map(str, read)) for read in reads)]
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as process:
            has_printed = threading.Event()

            def end_if_silent() -> None:
                while has_printed.wait(WAIT_SECONDS) and process.poll() is None:
                    has_printed.clear()
                    time.sleep(1)
                process.kill()

            threading.Thread(target=end_if_silent, daemon=True).start()
            try:
                for line in process.stdout or ():
                    has_printed.set()
                    yield line.rstrip("\n")
                assert process.wait() == 0, f"the reader exited with status {process.returncode}"
            finally:
                process.kill()
                has_printed.set()

    return reader
