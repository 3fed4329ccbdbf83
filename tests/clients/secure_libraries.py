"""The part of test_security_clients.py for kafka-python and librdkafka. That file describes the input and the output.

The argument is `kafka-python`, or a shared library of librdkafka. Its C interface serves every version alike.
"""

import contextlib
import ctypes
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from ctypes import c_char_p, c_int, c_int32, c_int64, c_size_t, c_void_p
from pathlib import Path
from typing import Any, NamedTuple

import kafka
from kafka.net.sasl.oauth import AbstractTokenProvider

SECONDS_MAX = 60


class Case(NamedTuple):
    name: str
    bootstrap: str
    protocol: str
    mechanism: str
    secret: str
    ca: str
    keystore: str
    until: str


def exchange(case: Case, produce: Callable[[bytes], object], poll: Callable[[], list[bytes]]) -> int:
    count = 0
    while count < 3 or not Path(case.until).exists():
        produce(b"%d" % count)
        deadline = time.monotonic() + SECONDS_MAX
        while not (values := poll()) and time.monotonic() < deadline:
            pass
        assert values == [b"%d" % count], f"read {values} instead of {count}"
        count += 1
        time.sleep(0.05)
    return count


class GivenToken(AbstractTokenProvider):
    def __init__(self, value: str) -> None:
        self.value = value

    def token(self) -> str:
        return self.value


def run_kafka_python(case: Case) -> int:
    settings: dict[str, Any] = {"bootstrap_servers": case.bootstrap, "security_protocol": case.protocol}
    settings |= {"ssl_cafile": case.ca or None, "ssl_certfile": case.keystore or None, "ssl_keyfile": case.keystore or None}
    settings |= {"sasl_mechanism": case.mechanism or None, "sasl_plain_username": case.name, "sasl_plain_password": case.secret}
    settings["sasl_oauth_token_provider"] = GivenToken(case.secret)
    group = {"group_id": case.name, "auto_offset_reset": "earliest", "enable_auto_commit": False}
    with (
        contextlib.closing(kafka.KafkaProducer(**settings)) as producer,
        contextlib.closing(kafka.KafkaConsumer(case.name, **settings, **group)) as consumer,
    ):
        count = exchange(
            case,
            lambda value: producer.send(case.name, value).get(SECONDS_MAX),
            # Version 3.0.12 loses the assignment of a rejoin that ends between two polls, so a poll must outlast the join.
            lambda: [record.value for records in consumer.poll(SECONDS_MAX * 1000).values() for record in records],
        )
        consumer.commit()
    return count


class RdKafkaMessage(ctypes.Structure):
    """The first fields of `rd_kafka_message_t`."""

    _fields_ = [("err", c_int), ("rkt", c_void_p), ("partition", c_int32), ("payload", c_void_p), ("len", c_size_t)]


class RdKafka:
    PRODUCER, CONSUMER, COPY_PAYLOAD, ANY_PARTITION = 0, 1, 2, -1
    # The library reports a lost connection as an error, and connects again.
    TRANSPORT, ALL_BROKERS_DOWN = -195, -187

    def __init__(self, path: str) -> None:
        self.library = ctypes.CDLL(path)
        for name in "conf_new", "new", "topic_new", "topic_partition_list_new", "consumer_poll":
            getattr(self.library, f"rd_kafka_{name}").restype = c_void_p
        self.library.rd_kafka_version_str.restype = c_char_p
        print("librdkafka", self.library.rd_kafka_version_str().decode(), file=sys.stderr)

    def call(self, name: str, *arguments: object) -> Any:
        return getattr(self.library, f"rd_kafka_{name}")(*(it.encode() if isinstance(it, str) else it for it in arguments))

    def check(self, name: str, *arguments: object) -> None:
        code = self.call(name, *arguments)
        assert code == 0, f"rd_kafka_{name} returned {code}"

    def client(self, kind: int, case: Case, settings: dict[str, str]) -> c_void_p:
        settings |= {"bootstrap.servers": case.bootstrap, "security.protocol": case.protocol, "sasl.mechanism": case.mechanism}
        settings |= {"ssl.ca.location": case.ca, "ssl.certificate.location": case.keystore, "ssl.key.location": case.keystore}
        if case.mechanism not in ("", "OAUTHBEARER"):
            settings |= {"sasl.username": case.name, "sasl.password": case.secret}
        config, error = c_void_p(self.call("conf_new")), (ctypes.create_string_buffer(512), c_size_t(512))
        for key, value in settings.items():
            if value:
                self.check("conf_set", config, key, value, *error)
        client = c_void_p(self.call("new", kind, config, *error))
        assert client, error[0].value
        if case.mechanism == "OAUTHBEARER":
            expiry_ms = c_int64(int(time.time() + 3600) * 1000)
            self.check("oauthbearer_set_token", client, case.secret, expiry_ms, case.name, None, c_size_t(0), *error)
        return client

    def poll(self, consumer: c_void_p) -> list[bytes]:
        address = self.call("consumer_poll", consumer, 1000)
        if not address:
            return []
        message = RdKafkaMessage.from_address(address)
        code, payload = message.err, ctypes.string_at(message.payload, message.len)
        self.call("message_destroy", c_void_p(address))
        assert code in (0, self.TRANSPORT, self.ALL_BROKERS_DOWN), f"error {code}: {payload!r}"
        return [] if code else [payload]

    def run(self, case: Case) -> int:
        with contextlib.ExitStack() as cleanup:
            producer = self.client(self.PRODUCER, case, {"enable.idempotence": "true"})
            cleanup.callback(self.call, "destroy", producer)
            topic = c_void_p(self.call("topic_new", producer, case.name, None))
            cleanup.callback(self.call, "topic_destroy", topic)
            # Closing the consumer commits its offsets.
            consumer = self.client(self.CONSUMER, case, {"group.id": case.name, "auto.offset.reset": "earliest"})
            cleanup.callback(self.call, "destroy", consumer)
            self.check("poll_set_consumer", consumer)
            subscription = c_void_p(self.call("topic_partition_list_new", 1))
            cleanup.callback(self.call, "topic_partition_list_destroy", subscription)
            self.call("topic_partition_list_add", subscription, case.name, self.ANY_PARTITION)
            self.check("subscribe", consumer, subscription)

            def produce(value: bytes) -> None:
                self.check("produce", topic, 0, self.COPY_PAYLOAD, value, c_size_t(len(value)), None, c_size_t(0), None)
                self.check("flush", producer, SECONDS_MAX * 1000)

            count = exchange(case, produce, lambda: self.poll(consumer))
            self.check("consumer_close", consumer)
        return count


def main(library: str) -> None:
    run = run_kafka_python if library == "kafka-python" else RdKafka(library).run

    def report(line: str) -> None:
        case = Case(*line.rstrip("\n").split("\t"))
        try:
            outcome = str(run(case))
        except Exception as error:
            outcome = f"failed: {error!r}"
        sys.stdout.write(f"{case.name} {outcome}\n")
        sys.stdout.flush()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(report, sys.stdin))


if __name__ == "__main__":
    main(sys.argv[1])
