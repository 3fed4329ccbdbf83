"""Random requests to two brokers side by side: their answers are the same, and so is what can be read in the end.

A world is a few topics that both make anew, under the same names. Its requests are sent to both before either answer is read, and several
worlds are at work at once, so that neither broker waits for the other or for this program. Where answers differ, the steps are reduced to those
that it takes.
"""

import itertools
import multiprocessing
import os
import time
import uuid
from concurrent import futures

import protocol
import records
from broker import Broker, Closed, Connection
from group_differential import GroupPair, signature
from group_steps import group_steps
from known_differences import unexpected
from scenarios.offsets_of_groups import ready
from share_differential import SharePair
from share_steps import share_steps
from steps import GROUPS, SEQUENCE_STEPS, TOPICS, Ref, steps

WORLD_SEQUENCES = 100
SHARE_SEQUENCES_PER_TASK = 10
WORLDS_AT_ONCE = 4
# A group sequence takes several times as long as a log sequence.
SEEDS_PER_GROUP_SEQUENCE = 2
# A share sequence makes its own topics and waits for Kafka's background work.
SEEDS_PER_SHARE_SEQUENCE = 50


def placeholder(topic):
    """What stands for the topic's id, which each broker draws itself, until a request is sent; and in answers, until they are compared."""
    return uuid.UUID(bytes=f"id of topic {topic}   ".encode()[:16])


class World:
    """One broker's side."""

    def __init__(self, bootstrap, name):
        self.broker = Broker(bootstrap, name)
        self.names = {topic: self.broker.topic(topic, partitions, retention_ms=-1) for topic, partitions in TOPICS.items()}
        self.ids = {placeholder(topic).bytes: uuid.UUID(self.broker.topic_id(name)).bytes for topic, name in self.names.items()}

    def send(self, request):
        for topic, own in self.ids.items():
            request = request.replace(topic, own)
        self.broker.open = self.broker.open or Connection(*self.broker.address)
        self.broker.open.send_frame(request)

    def receive(self):
        """The answer's bytes; nothing where the connection was closed instead."""
        try:
            return self.broker.open.receive_frame()
        except (Closed, TimeoutError):
            self.broker.close()
            return b""

    def comparable(self, answer):
        """The same bytes for the same answer, whichever broker gave it, unless it says something that brokers draw themselves."""
        for topic, own in self.ids.items():
            answer = answer.replace(own, topic)
        return answer

    def read(self, api, version, answer):
        return self.broker.normal.answer(protocol.decode_response(api, version, answer)[1]) if answer else "closed"

    def log(self):
        """Everything that can be read."""
        found = {}
        for topic, partitions in TOPICS.items():
            for partition in range(partitions):
                found[f"{topic} {partition}"] = self.batches(self.names[topic], partition)
        return found

    def batches(self, topic, partition):
        listed = self.broker.do("ListOffsets", replica_id=-1, topics=[{"name": topic, "partitions": [{"partition_index": partition, "timestamp": -2}]}])
        offset, batches = listed["topics"][0]["partitions"][0]["offset"], []
        while True:
            answer = self.broker.do("Fetch", max_wait_ms=0, topics=[
                {"topic": topic, "partitions": [{"partition": partition, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]}])
            read = records.read_batches(answer["responses"][0]["partitions"][0]["records"] or b"")
            if not read:
                return self.broker.normal.answer(batches, "batches")
            batches += read
            offset = read[-1]["base_offset"] + read[-1]["last_offset_delta"] + 1

    def end(self):
        self.broker.do("DeleteTopics", topics=[{"name": name} for name in self.names.values()], timeout_ms=10_000)
        self.broker.do("DeleteGroups", groups_names=[f"{self.broker.prefix}-{group}" for group in GROUPS])
        self.broker.close()


class Pair:
    """Kafka and Millrace; no sequence starts after `deadline`."""

    def __init__(self, kafka, millrace, deadline):
        self.bootstraps, self.deadline, self.worlds_made = (kafka, millrace), deadline, 0
        self.reported = set()

    def worlds(self):
        self.worlds_made += 1
        return [World(bootstrap, f"random-{os.getpid()}-{self.worlds_made}") for bootstrap in self.bootstraps]

    def differences(self, kafka, millrace, title):
        return unexpected("random.logs", title, kafka, millrace)

    def run(self, sequence, worlds):
        """The first step that is answered differently, and how."""
        for number, (api, version, fields) in enumerate(sequence):
            request = protocol.encode_request(api, version, 1, resolve(fields, worlds[0].broker.prefix))
            for world in worlds:
                world.send(request)
            answers = [world.receive() for world in worlds]
            plain = {world.comparable(answer) for world, answer in zip(worlds, answers)}
            if len(plain) > 1:
                read = [world.read(api, version, answer) for world, answer in zip(worlds, answers)]
                if found := self.differences(*read, f"{api} {version}"):
                    return number, found
        return None

    def play(self, sequence):
        """What differs when a world has nothing but these steps."""
        worlds = self.worlds()
        try:
            found = self.run(sequence, worlds)
            return found or self.log_differences(worlds, len(sequence))
        finally:
            self.end(worlds)

    def log_differences(self, worlds, number):
        found = self.differences(*(world.log() for world in worlds), "the log")
        return (number, found) if found else None

    @staticmethod
    def end(worlds):
        for world in worlds:
            world.end()

    def shrink(self, sequence):
        """Leaves out steps, many at a time and then single ones, as long as something differs."""
        size = max(1, len(sequence) // 2)
        while True:
            start = 0
            while start < len(sequence):
                shorter = sequence[:start] + sequence[start + size:]
                if shorter and self.play(shorter):
                    sequence = shorter
                else:
                    start += size
            if size == 1:
                return sequence
            size = max(1, size // 2)

    def explore(self, seeds):
        """Plays the sequences of these seeds in one world; how many were played, and lines about what differed."""
        worlds, history, found = self.worlds(), [], None
        for seed in seeds:
            history += steps(seed)
            if (found := self.run(history[-SEQUENCE_STEPS:], worlds)) or time.monotonic() > self.deadline:
                break
        found = found or self.log_differences(worlds, 0)
        self.end(worlds)
        return seed + 1 - seeds.start, list(map(str, self.report(history, found, seed))) if found else []

    def explore_groups(self, seeds):
        """Plays the group sequences of these seeds. Returns how many were played, and a report for each new kind of difference."""
        worlds = self.worlds()
        found = self.check_each(GroupPair([world.broker for world in worlds], worlds[0].names), group_steps, seeds)
        self.end(worlds)
        return found

    def explore_shares(self, seeds):
        """The same for share sequences."""
        brokers = [Broker(bootstrap, f"random-{os.getpid()}") for bootstrap in self.bootstraps]
        found = self.check_each(SharePair(brokers), share_steps, seeds)
        for broker in brokers:
            broker.close()
        return found

    def check_each(self, groups, steps_of, seeds):
        played, reports = 0, []
        for seed in itertools.takewhile(lambda _: time.monotonic() < self.deadline, seeds):
            played += 1
            sequence, found = groups.check(steps_of(seed))
            if found and signature(found) not in self.reported:
                self.reported.add(signature(found))
                sequence, found = groups.shrink(sequence, found)
                reports.append([f"seed {seed}:", *(f"  {step}" for step in sequence), *found[:5]])
        return played, [[str(line) for line in lines] for lines in reports]

    def report(self, history, found, seed):
        yield f"seed {seed}:"
        yield from found[1][:5]
        alone = history[-SEQUENCE_STEPS:]
        sequence = self.shrink(alone if self.play(alone) else history)
        yield from (f"  {api} {version} {fields}"[:600] for api, version, fields in sequence)
        yield from (self.play(sequence) or (0, ["and not again"]))[1][:5]


def resolve(value, prefix):
    if isinstance(value, Ref):
        return f"{prefix}-{value.topic}" if value.kind == "name" else str(placeholder(value.topic))
    if isinstance(value, dict):
        return {name: resolve(inner, prefix) for name, inner in value.items()}
    if isinstance(value, (list, tuple)):
        return [resolve(inner, prefix) for inner in value]
    return value


# --- Several at a time

def begin(*of_pair):
    global pair
    pair = Pair(*of_pair)


def explore(seeds, only_shares):
    """How many log, group and share sequences were played, and a report for each difference."""
    played_shares, share_reports = pair.explore_shares([seed for seed in seeds if only_shares or seed % SEEDS_PER_SHARE_SEQUENCE == 0])
    if only_shares:
        return (0, 0, played_shares), share_reports
    played, lines = pair.explore(seeds)
    played_groups, reports = pair.explore_groups([seed for seed in seeds if seed % SEEDS_PER_GROUP_SEQUENCE == 0])
    return (played, played_groups, played_shares), ([lines] if lines else []) + reports + share_reports


def run(kafka, millrace, count, seed, seconds, only_shares=False):
    """Plays `count` seeds from `seed` on, for at most `seconds`. Prints each difference with the fewest steps that show it, and returns how
    many there were."""
    for bootstrap in (kafka, millrace):
        ready(Broker(bootstrap, "random"))
    deadline = time.monotonic() + seconds
    size = SHARE_SEQUENCES_PER_TASK if only_shares else WORLD_SEQUENCES
    ranges = (range(first, min(first + size, seed + count)) for first in range(seed, seed + count, size))
    played, faults, running = (0, 0, 0), 0, set()
    with futures.ProcessPoolExecutor(WORLDS_AT_ONCE, multiprocessing.get_context("fork"), begin, (kafka, millrace, deadline)) as pool:
        while True:
            if time.monotonic() < deadline:
                running |= {pool.submit(explore, seeds, only_shares) for seeds in itertools.islice(ranges, WORLDS_AT_ONCE - len(running))}
            if not running:
                return faults
            done, running = futures.wait(running, return_when=futures.FIRST_COMPLETED)
            for counts, reports in (future.result() for future in done):
                played, faults = [*map(sum, zip(played, counts))], faults + len(reports)
                for lines in reports:
                    print(*lines, sep="\n  ")
            print("{} log sequences, {} group sequences, {} share sequences, {} differences".format(*played, faults), flush=True)
