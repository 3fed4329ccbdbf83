"""A cluster that the driver did not start. It touches only the topics that it creates."""

import os
from pathlib import Path
from typing import Any

from cluster import wait_until
from confluent_kafka import Producer, admin

from driver.servers import ADMIN_SECONDS, Server

CONNECT_SECONDS = 10


class External(Server):
    def __init__(self, bootstrap: str, ca: Path | None, user: str | None) -> None:
        super().__init__(0)
        self.bootstrap = bootstrap
        self.settings: dict[str, Any] = {"bootstrap.servers": bootstrap, "log_level": 3}
        if ca:
            self.settings |= {
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": str(ca),
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": user,
                "sasl.password": os.environ["PASSWORD"],
            }
        self.brokers = len(self.connect().list_topics(timeout=CONNECT_SECONDS).brokers)

    @property
    def broker_pids(self) -> list[int]:
        return []

    def connect(self) -> Any:
        return admin.AdminClient(self.settings)

    def open_partitions(self, count: int) -> None:
        """Uses librdkafka, so that no build of Millrace is needed."""
        producer = Producer(self.settings)
        errors: list[object] = []

        def has_partitions() -> bool:
            topic = producer.list_topics(timeout=CONNECT_SECONDS).topics.get(self.topic_name)
            return topic is not None and len(topic.partitions) == count

        wait_until(has_partitions, "the new partitions")
        for partition in range(count):
            producer.produce(self.topic_name, bytes(8), partition=partition, on_delivery=lambda error, _: errors.append(error))
        if producer.flush(ADMIN_SECONDS) or any(errors):
            raise RuntimeError(f"cannot write to {self.topic_name}: {next(filter(None, errors), 'timed out')}")
