"""The confluent-kafka share consumer of share_group.py, which describes the arguments and the output."""

import json
import select
import sys
import time
from typing import Any

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

POLL_SECONDS, COMMIT_SECONDS = 0.2, 60.0


def action_for(message: Any) -> str:
    plan = dict(message.headers() or ()).get("plan", b"accept").decode().split(",")
    return plan[min(message.delivery_count(), len(plan)) - 1]


def report(**event: object) -> None:
    print(json.dumps(event), flush=True)


def poll_and_commit(consumer: Any) -> None:
    began = time.monotonic_ns()
    messages = list(consumer.poll(POLL_SECONDS))
    errors = [message.error() for message in messages if message.error()]
    assert not errors, errors
    report(polled=began, records=[[it.partition(), it.offset(), it.key().decode(), it.delivery_count(), action_for(it)] for it in messages])
    if not messages:
        return
    for message in messages:
        consumer.acknowledge(message, AcknowledgeType[action_for(message).upper()])
    results = consumer.commit_sync(COMMIT_SECONDS)
    report(committed=time.monotonic_ns(), partitions=[place.partition for place, error in results.items() if error is None])
    for place, error in results.items():
        if error is not None:
            print(f"partition {place.partition}: {error}", file=sys.stderr)


def main() -> None:
    bootstrap, group, topic = sys.argv[1:]
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "client.id": group, "share.acknowledgement.mode": "explicit"}
    with ShareConsumer(settings) as consumer:
        consumer.subscribe([topic])
        while not select.select([sys.stdin], [], [], 0)[0]:
            try:
                poll_and_commit(consumer)
            except KafkaException as error:
                if error.args[0].fatal():
                    raise
                print(error, file=sys.stderr)


if __name__ == "__main__":
    main()
