"""A broker as scenarios see it, Kafka or Millrace alike: what it is asked is written down with its answer."""

import functools
import itertools
import socket
import struct
import tempfile
import time
from pathlib import Path

import protocol
import records
from normal import Normal

SECONDS_MAX = 10
# Versions that both have, for what is not compared.
PLAIN = {"Metadata": 12, "CreateTopics": 7, "DeleteTopics": 6, "ListOffsets": 6, "Produce": 9, "Fetch": 12, "DescribeConfigs": 4}
LATEST, EARLIEST = -1, -2

SCENARIOS = {}


@functools.cache
def tools_directory() -> tempfile.TemporaryDirectory[str]:
    """The working directory of Kafka's tools. It is removed when this process exits."""
    return tempfile.TemporaryDirectory(prefix="conformance-")


def scenario(play):
    """Registers a function that asks a broker; its module and name say which scenario it is."""
    SCENARIOS[f"{play.__module__.removeprefix('scenarios.')}.{play.__name__}"] = play
    return play


class Closed(Exception):
    """The broker ended the connection instead of an answer."""


class Connection:
    def __init__(self, host, port):
        self.socket = socket.create_connection((host, port), SECONDS_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.correlations = itertools.count(1)

    def send(self, api, version, fields):
        correlation = next(self.correlations)
        self.send_frame(protocol.encode_request(api, version, correlation, fields))
        return correlation

    def exchange(self, api, version, fields):
        correlation = self.send(api, version, fields)
        return self.answer(api, version, correlation)

    def answer(self, api, version, correlation):
        answered, fields = protocol.decode_response(api, version, self.receive_frame())
        assert answered == correlation, f"an answer to {answered} where {correlation} was asked"
        return fields

    def send_frame(self, request):
        self.socket.sendall(struct.pack(">i", len(request)) + request)

    def receive_frame(self):
        length, = struct.unpack(">i", self.receive(4))
        return self.receive(length)

    def receive(self, count):
        content = bytearray()
        while len(content) < count:
            try:
                part = self.socket.recv(count - len(content))
            except ConnectionResetError:
                part = b""
            if not part:
                raise Closed
            content += part
        return bytes(content)

    def close(self):
        self.socket.close()


class Client:
    """Sends a request now and writes down its answer later."""

    def __init__(self, broker):
        self.broker, self.connection = broker, Connection(*broker.address)

    def send(self, api, version, case="", **fields):
        self.sent = api, version, case, self.connection.send(api, version, fields)

    def answer(self):
        api, version, case, correlation = self.sent
        answer = self.connection.answer(api, version, correlation)
        self.broker.note(f"{api} {version}" + (f": {case}" if case else ""), self.broker.normal.answer(answer))
        return answer

    def ask(self, api, version, case="", **fields):
        self.send(api, version, case, **fields)
        return self.answer()

    def close(self):
        self.connection.close()


class Broker:
    """One broker during one scenario. Topics and groups are named after the scenario, so that scenarios do not meet."""

    def __init__(self, bootstrap, name):
        host, _, port = bootstrap.rpartition(":")
        self.address = host, int(port)
        self.prefix = name.replace("_", "-")
        self.normal = Normal(int(port))
        self.transcript = {}
        self.open = None

    # --- Asked, answered and written down

    def ask(self, api, version, case="", **fields):
        """The answer as it came; None where the connection was closed instead."""
        answer = self.plain(api, version, fields)
        self.note(f"{api} {version}" + (f": {case}" if case else ""), "closed" if answer is None else self.normal.answer(answer))
        return answer

    def each(self, api, case="", versions=None, **fields):
        """The same in every version that differs; returns the last answer."""
        answer = None
        for version in versions or protocol.versions(api):
            answer = self.ask(api, version, case, **fields)
        return answer

    def note(self, title, what):
        """Writes down what came of something, under a title of its own."""
        titles = itertools.chain([title], (f"{title} ({number})" for number in itertools.count(2)))
        self.transcript[next(title for title in titles if title not in self.transcript)] = what

    def another(self):
        """A second client of the same broker, for requests that wait for each other."""
        return Client(self)

    # --- Asked along the way

    def plain(self, api, version, fields):
        try:
            if self.open is None:
                self.open = Connection(*self.address)
            return self.open.exchange(api, version, fields)
        except (Closed, TimeoutError):
            self.close()
            return None

    def tell(self, api, version, **fields):
        """Sends a request that wants no answer."""
        self.open = self.open or Connection(*self.address)
        self.open.send(api, version, fields)

    def do(self, api, **fields):
        return self.plain(api, PLAIN.get(api, protocol.versions(api)[-1]), fields)

    def close(self):
        if self.open:
            self.open.close()
        self.open = None

    def finish(self):
        """Called when the scenario has ended."""
        self.close()

    def until(self, what, condition, seconds=SECONDS_MAX):
        """Brokers learn of changes a moment after they were made."""
        deadline = time.monotonic() + seconds
        while not (found := condition()):
            assert time.monotonic() < deadline, f"waited {seconds} s for {what}"
            time.sleep(0.02)
        return found

    def topic(self, name="", partitions=1, **configs):
        """Makes a topic and returns its name once all its partitions answer."""
        topic = f"{self.prefix}-{name}" if name else self.prefix
        settings = [{"name": key.replace("_", "."), "value": str(value)} for key, value in configs.items()]
        self.remove(topic)
        made = self.do("CreateTopics", topics=[{
            "name": topic, "num_partitions": partitions, "replication_factor": 1, "configs": settings,
        }], timeout_ms=20_000)["topics"][0]
        assert made["error_code"] == 0, made
        self.normal.know("id", made["topic_id"], f"id of {topic}")
        numbers = [{"partition_index": number, "timestamp": LATEST} for number in range(partitions)]

        def answers():
            listed = self.do("ListOffsets", replica_id=-1, topics=[{"name": topic, "partitions": numbers}])
            return all(partition["error_code"] == 0 for partition in listed["topics"][0]["partitions"])
        self.until(f"{topic} to be led", answers)
        return topic

    def remove(self, *topics):
        """What a run before this one has left."""
        def gone():
            found = self.do("Metadata", topics=[{"name": topic} for topic in topics], allow_auto_topic_creation=False)["topics"]
            return all(topic["error_code"] == 3 for topic in found)
        if not gone():
            self.do("DeleteTopics", topics=[{"name": topic} for topic in topics], timeout_ms=20_000)
            self.until(f"{topics} to be gone", gone)

    def end(self, topic, partition=0):
        """The offset behind a partition's last record."""
        listed = self.do("ListOffsets", replica_id=-1, topics=[{"name": topic, "partitions": [{"partition_index": partition, "timestamp": LATEST}]}])
        return listed["topics"][0]["partitions"][0]["offset"]

    def settle(self, seconds=0.3):
        """Time for a change of settings to arrive, of which nothing tells."""
        time.sleep(seconds)

    def file(self, name, text):
        """Writes a file for a tool, and returns its path relative to the tools' directory."""
        Path(tools_directory().name, name).write_text(text)
        return Path(name)

    def topic_id(self, topic):
        return self.do("Metadata", topics=[{"name": topic}], allow_auto_topic_creation=False)["topics"][0]["topic_id"]

    def produce(self, topic, *batches, partition=0, acks=-1):
        """Appends batches, each in a request of its own, and returns the last one's offset."""
        for batch in batches:
            answer = self.do("Produce", acks=acks, timeout_ms=10_000, topic_data=[
                {"name": topic, "partition_data": [{"index": partition, "records": batch}]}])
            appended = answer["responses"][0]["partition_responses"][0]
            assert appended["error_code"] == 0, appended
        return appended["base_offset"]

    def fill(self, topic, count, partition=0):
        """`count` batches of one record each: `value 0` and so on."""
        return self.produce(topic, *(records.batch(b"value %d" % number) for number in range(count)), partition=partition)
