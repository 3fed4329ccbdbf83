"""One librdkafka client with its own topic, and the final read of that topic."""

import contextlib
import time
from collections.abc import Sequence

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from launcher import wait_until
from recording import Client

from driver.incidents.accounting import Ack, RecordId, acks_of
from driver.incidents.clusters import WAIT_SECONDS_MAX, IncidentCluster

# Low enough that six cold JVMs keep up on two cores.
RECORDS_PER_SECOND = 30
SETTINGS = [
    "bulk.value.bytes=100",
    "enable.idempotence=false",
    # With the defaults, the client's timers would hide how soon a cluster recovers.
    "socket.timeout.ms=5000",
    "topic.metadata.refresh.interval.ms=1000",
    "metadata.max.age.ms=900000",
    "reconnect.backoff.max.ms=1000",
]
# A partition is served if it acknowledged a record this recently.
RECENT_SECONDS = 2
END_KEY = "end"


class Load:
    def __init__(self, cluster: IncidentCluster, topic: str, partitions: int, acks: str, overrides: Sequence[str] = ()) -> None:
        self.bootstrap = cluster.bootstrap
        self.topic = topic
        self.partitions = partitions
        self.client = Client(topic, self.bootstrap, cluster.data, RECORDS_PER_SECOND, settings=[*SETTINGS, f"acks={acks}", *overrides])
        self.client.tell(topic, partitions)

    def close(self) -> None:
        self.client.end()

    def acks(self) -> list[Ack]:
        return acks_of(self.client.history())

    def is_served(self) -> bool:
        assert self.client.process.poll() is None, f"the client of {self.topic} has exited"
        since = time.monotonic() - RECENT_SECONDS
        return len({ack.record.partition for ack in self.acks() if ack.acked_at > since}) == self.partitions

    def finish(self) -> int:
        """Returns the number of records that were refused or never answered."""
        self.client.finish()
        history = self.client.history()
        assert history[-1][0] == "end", f"the client of {self.topic} has crashed"
        return int(history[-1][1]) + sum(words[0] == "fault" for words in history)

    def stored(self) -> set[RecordId]:
        """Reads up to a final record, so that a lagging high watermark does not look like a loss."""
        settings = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        ends = {RecordId(partition, END_KEY) for partition in range(self.partitions)}
        producer = Producer(settings)
        for end in ends:
            producer.produce(self.topic, key=end.key, partition=end.partition)
        assert producer.flush(WAIT_SECONDS_MAX) == 0, f"{self.topic} takes no writes after the repair"
        found: set[RecordId] = set()
        with contextlib.closing(Consumer(settings | {"group.id": "audit", "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition(self.topic, end.partition, OFFSET_BEGINNING) for end in ends])

            def read() -> bool:
                found.update(RecordId(it.partition(), it.key().decode()) for it in consumer.consume(10_000, 0.1) if not it.error())
                return ends <= found

            wait_until(read, f"the end of {self.topic}", WAIT_SECONDS_MAX)
        return found
