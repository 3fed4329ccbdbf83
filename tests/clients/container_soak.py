"""Runs `millrace dev` in a small container under load and slow consumers, then kills its broker again and again.

Fails if a process runs out of memory, a health check gets no response, or an acknowledged record is missing."""

import argparse
import os
import random
import subprocess
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from container import Container, container

DEFAULT_PORT = 9092
LOAD, AUDIT = "load", "audit"
SLOW_CONSUMERS = 8
PATIENCE_SECONDS = 180


class Soak:
    """Half of the partitions take the load. The others take numbered records, which are read back at the end."""

    def __init__(self, box: Container, port: int, partitions: int) -> None:
        self.box, self.port, self.partitions = box, port, partitions // 2
        self.bootstrap = f"127.0.0.1:{port}"
        self.settings = {"bootstrap.servers": self.bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 200}
        self.acknowledged: set[tuple[int, int, bytes]] = set()
        self.peak_bytes = 0
        self.is_over = threading.Event()

    def run(self, seconds: int, records_per_second: int, kills: int) -> None:
        self.box.output("millrace", "dev", "--detach", *([] if self.port == DEFAULT_PORT else ["--port", self.port]))
        for topic in (LOAD, AUDIT):
            self.box.output("millrace", "topic", "create", topic, "--partitions", self.partitions, "--bootstrap", self.bootstrap)
        with ThreadPoolExecutor() as pool:
            tasks = [pool.submit(self.produce, "all"), pool.submit(self.produce, "1"), pool.submit(self.consume_slowly)]
            try:
                self.load(seconds, records_per_second)
                for _ in range(kills):
                    self.kill()
            finally:
                self.is_over.set()
            for task in tasks:
                task.result()
        self.verify()
        assert self.box.oom_kills() == 0
        print(f"{len(self.acknowledged)} acknowledged records survived {kills} kills; at most {self.peak_bytes >> 20} MiB were in use")

    def page(self, path: str) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port + 1000}{path}", timeout=PATIENCE_SECONDS) as response:
            return str(response.read().decode())

    def watch(self) -> None:
        assert self.box.oom_kills() == 0
        self.page("/healthz")
        self.peak_bytes = max(self.peak_bytes, self.box.used_bytes())
        time.sleep(0.2)

    def await_records(self, count: int) -> None:
        wanted, deadline = len(self.acknowledged) + count, time.monotonic() + PATIENCE_SECONDS
        while len(self.acknowledged) < wanted:
            assert time.monotonic() < deadline, "the broker acknowledges no records"
            self.watch()

    def load(self, seconds: int, records_per_second: int) -> None:
        self.await_records(self.partitions)
        command = [str(Path(os.environ["MILLRACE_BIN"]) / "millrace-bench"), "produce", "--keyed", "--record-bytes=1000", "--create=false"]
        command += [f"--bootstrap={self.bootstrap}", f"--topic={LOAD}", f"--seconds={seconds}"]
        command += [f"--records-per-second={records_per_second}"] if records_per_second else []
        with subprocess.Popen(command) as generator:
            try:
                while generator.poll() is None:
                    self.watch()
            finally:
                generator.kill()
        assert generator.returncode == 0

    def kill(self) -> None:
        self.box.output("millrace", "dev", "kill", "broker", 1)
        self.box.output("millrace", "dev", "start", "broker", 1)
        self.await_records(random.randrange(100, 500))

    def produce(self, acks: str) -> None:
        def delivered(error: KafkaError | None, message: Message) -> None:
            if not error:
                self.acknowledged.add((message.partition(), message.offset(), message.value()))

        producer = Producer({**self.settings, "acks": acks, "on_delivery": delivered})
        number = 0
        while not self.is_over.wait(0.05):
            for _ in range(20):
                number += 1
                producer.produce(AUDIT, f"{acks}-{number}", partition=number % self.partitions)
            producer.poll(0)
        assert producer.flush(PATIENCE_SECONDS) == 0

    def consumer(self, topic: str, settings: dict[str, object]) -> Consumer:
        consumer = Consumer({**self.settings, **settings})
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(self.partitions)])
        return consumer

    def consume_slowly(self) -> None:
        """Each takes 100 records a second, so it falls behind and reads from the disk. It commits its offsets."""
        small = {"queued.max.messages.kbytes": 1024, "fetch.max.bytes": 50 << 20, "socket.receive.buffer.bytes": 16 << 10}
        consumers = [self.consumer(LOAD, {**small, "group.id": f"slow-{number}"}) for number in range(SLOW_CONSUMERS)]
        while not self.is_over.wait(0.5):
            for consumer in consumers:
                consumer.consume(50, 0)
        for consumer in consumers:
            consumer.close()

    def verify(self) -> None:
        missing, deadline = set(self.acknowledged), time.monotonic() + PATIENCE_SECONDS
        consumer = self.consumer(AUDIT, {"group.id": AUDIT})
        while missing and time.monotonic() < deadline:
            missing -= {(it.partition(), it.offset(), it.value()) for it in consumer.consume(10_000, 0.5)}
        consumer.close()
        assert not missing, f"{len(missing)} acknowledged records are missing, such as {min(missing)}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/soak --container", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--records-per-second", type=int, default=0, help="of 1,000 bytes (default: as many as the broker takes)")
    parser.add_argument("--partitions", type=int, default=2000)
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--port", type=int, default=DEFAULT_PORT)
    options = parser.parse_args()
    with container() as box:
        try:
            Soak(box, options.port, options.partitions).run(round(options.minutes * 60), options.records_per_second, options.kills)
        except Exception:
            print(box.run("tail", "-n", 30, ".millrace/logs/broker-1.log").stdout)
            raise


if __name__ == "__main__":
    main()
