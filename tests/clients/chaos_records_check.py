"""Decides whether what clients were told of their records, and what a cluster has of them in the end, keep what is promised. It looks at
nothing else, so a run that was kept can be judged again.

`history`: by client, the lines that it wrote down (chaos_client.py), each a list of words. `seen`: by partition (`TOPIC/NUMBER`), the
`records` that a consumer finds in the end, as [offset, key], and of each of its `replicas` the batches on disk, as [offset, checksum, offset behind the
batch], and the replicas that are `in_sync`. chaos_deletion_check.py describes the keys about deleted records."""

import itertools

from chaos_deletion_check import Limits, deleted_records, log_starts


def check(history, seen):
    """One line for each promise that was broken."""
    whole = {place: {**found, "records": deleted_records(history, place, found) + found["records"]} for place, found in seen.items()}
    promises = (told, log_starts, acknowledged, once_and_in_order, read, replicas)
    return [fault for promise in promises for fault in promise(history, whole)]


def lines(history, what):
    for client, written in history.items():
        for words in written:
            if words[0] == what:
                yield client, words


def told(history, _):
    """No client was told of a failure that it cannot go on after, and in the end everything is answered."""
    for client, words in lines(history, "fault"):
        yield f"{client} was told: {words[1]}"
    ended = {client: int(words[1]) for client, words in lines(history, "end")}
    for client in history:
        if ended.get(client, -1) != 0:
            yield f"{client} has {ended.get(client, 'nobody knows how many')} records unanswered in the end"


def acknowledged(history, seen):
    """What was acknowledged is there, where the answer said."""
    by_offset = {place: dict(found["records"]) for place, found in seen.items()}
    by_key = {place: {key for _, key in found["records"]} for place, found in seen.items()}
    for client, (_, topic, partition, key, offset, *_) in lines(history, "acked"):
        place, offset = f"{topic}/{partition}", int(offset)
        # A producer that is told of a later record takes the earlier ones for stored, and then does not know where.
        if key not in by_key.get(place, ()):
            yield f"{client} was acknowledged {key} at {offset} of {place}, and it is gone"
        elif offset >= 0 and by_offset[place].get(offset) != key:
            yield f"{client} was acknowledged {key} at {offset} of {place}, where {by_offset[place].get(offset)} is"


def once_and_in_order(_, seen):
    """Of each producer a partition has the first record, the second, and so on, each of them once."""
    for place, found in seen.items():
        expected = {}
        for offset, key in found["records"]:
            producer, number = key.rsplit(":", 1)
            due = expected.get(producer, 0)
            if int(number) != due:
                yield f"{place} has {key} at {offset}, where {producer}:{due} is due"
            expected[producer] = int(number) + 1


def read(history, seen):
    """Consumers saw every record in turn unless retention had deleted it, and what they saw has not changed."""
    kept = {place: dict(found["records"]) for place, found in seen.items()}
    limits = {place: Limits(history, place, found) for place, found in seen.items()}
    position = {}
    for client, (_, topic, partition, offset, key, *time) in lines(history, "saw"):
        place, offset = f"{topic}/{partition}", int(offset)
        due = position.get((client, place), 0)
        was_overtaken = time and place in limits and due < offset <= limits[place].by_retention(int(time[0]))
        if offset != due and not was_overtaken:
            yield f"{client} saw offset {offset} of {place} after {due - 1}"
        position[client, place] = offset + 1
        if kept.get(place, {}).get(offset) != key:
            yield f"{client} saw {key} at {offset} of {place}, where {kept.get(place, {}).get(offset)} is now"


def replicas(history, seen):
    """All replicas are in sync, and have the same batches from the log start to the last record that consumers find."""
    for place, found in seen.items():
        for replica in sorted(set(found["replicas"]) - set(found["in_sync"])):
            yield f"{replica} is not in the ISR of {place} in the end"
        # Each replica enforces retention on segments of its own, so it may have deleted more than the leader.
        start = max(found.get("log_start", 0), Limits(history, place, found).by_retention())
        end = len(found["records"])
        batches = sorted((replica, [batch for batch in stored if batch[2] > start]) for replica, stored in found["replicas"].items())
        for replica, stored in batches:
            offsets = [offset for first, _, behind in stored for offset in range(max(first, start), behind)]
            if offsets != list(range(start, end)):
                yield f"{replica} does not store exactly the offsets from {start} up to {end} of {place}"
        for (one, left), (other, right) in itertools.pairwise(batches):
            if left != right:
                pairs = itertools.zip_longest(left, right)
                where = next(min(batch[0] for batch in pair if batch) for pair in pairs if pair[0] != pair[1])
                yield f"{one} and {other} have different batches of {place} from offset {where} on"
        offsets = [offset for offset, _ in found["records"]]
        if offsets != list(range(len(offsets))):
            yield f"{place} has gaps between its offsets"
