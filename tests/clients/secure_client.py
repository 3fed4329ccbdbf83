"""A raw Kafka client with TLS and SASL. Requests and responses are dicts with the field names of tests/conformance/messages.json."""

import base64
import hashlib
import hmac
import itertools
import secrets
import socket
import ssl
import struct
import sys
from pathlib import Path
from typing import Any, Self

from cluster import wait_until
from secure_keys import Certificate

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import protocol  # noqa: E402
import records  # noqa: E402

Message = dict[str, Any]

SECONDS_MAX = 60
SCRAM = {"SCRAM-SHA-256": (1, "sha256"), "SCRAM-SHA-512": (2, "sha512")}
SCRAM_ITERATIONS = 4096
RESOURCE_TYPES = {"Topic": 2, "Group": 3, "Cluster": 4, "TransactionalId": 5, "DelegationToken": 6, "User": 7}
OPERATIONS = {
    "All": 2,
    "Read": 3,
    "Write": 4,
    "Create": 5,
    "Delete": 6,
    "Alter": 7,
    "Describe": 8,
    "ClusterAction": 9,
    "DescribeConfigs": 10,
    "AlterConfigs": 11,
    "IdempotentWrite": 12,
    "CreateTokens": 13,
    "DescribeTokens": 14,
    "TwoPhaseCommit": 15,
}
CLUSTER_NAME = "kafka-cluster"
ANY_ACL: dict[str, Any] = {"resource_type_filter": 1, "resource_name_filter": None, "pattern_type_filter": 1}
ANY_ACL |= {"principal_filter": None, "host_filter": None, "operation": 1, "permission_type": 1}


class Closed(Exception):
    """The broker closed the connection."""


class LoginFailed(Exception):
    def __init__(self, response: Message) -> None:
        super().__init__(response)
        self.response, self.code, self.message = response, response["error_code"], response.get("error_message")


def acl(
    user: str, operation: str, resource_type: str, name: str = CLUSTER_NAME, deny: bool = False, prefixed: bool = False, host: str = "*"
) -> Message:
    """An entry of CreateAcls for the principal `User:<user>`."""
    return {
        "resource_type": RESOURCE_TYPES[resource_type],
        "resource_name": name,
        "resource_pattern_type": 4 if prefixed else 3,
        "principal": f"User:{user}",
        "host": host,
        "operation": OPERATIONS[operation],
        "permission_type": 2 if deny else 3,
    }


def acl_filter(entry: Message) -> Message:
    """The filter of DescribeAcls and DeleteAcls that matches exactly one ACL."""
    fields = ("resource_type", "resource_name", "resource_pattern_type", "principal", "host", "operation", "permission_type")
    return {name: entry[field] for name, field in zip(ANY_ACL, fields, strict=True)}


def scram_upsertion(user: str, password: str, mechanism: str, iterations: int = SCRAM_ITERATIONS) -> Message:
    """An entry of AlterUserScramCredentials."""
    (code, digest), salt = SCRAM[mechanism], secrets.token_bytes(16)
    salted = hashlib.pbkdf2_hmac(digest, password.encode(), salt, iterations)
    return {"name": user, "mechanism": code, "iterations": iterations, "salt": salt, "salted_password": salted}


def tls_context(ca: Path, certificate: Certificate | None = None, version: str | None = None) -> ssl.SSLContext:
    """`version` is `TLSv1.2` or `TLSv1.3`."""
    context = ssl.create_default_context(cafile=ca)
    if certificate:
        context.load_cert_chain(certificate.cert, certificate.key)
    if version:
        context.minimum_version = context.maximum_version = ssl.TLSVersion[version.replace(".", "_")]
    return context


class Client:
    """One connection. With TLS, `socket` is an `ssl.SSLSocket`."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None, client_id: str | None = "test", source: str | None = None) -> None:
        """`source` is the local address, such as 127.0.0.2."""
        self.socket: Any = socket.create_connection(("127.0.0.1", port), SECONDS_MAX, (source, 0) if source else None)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.client_id, self.correlations = client_id, itertools.count(1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.socket.close()

    def call(self, api: str, version: int, /, **fields: Any) -> Message:
        return self.receive(api, version, self.send(api, version, **fields))

    def send(self, api: str, version: int, /, **fields: Any) -> int:
        """Returns the correlation id."""
        correlation = next(self.correlations)
        self.send_frame(protocol.encode_request(api, version, correlation, fields, self.client_id))
        return correlation

    def receive(self, api: str, version: int, correlation: int) -> Message:
        received, fields = protocol.decode_response(api, version, self.receive_frame())
        assert received == correlation, f"a response to request {received} instead of {correlation}"
        return fields

    def send_frame(self, content: bytes) -> None:
        try:
            self.socket.sendall(struct.pack(">i", len(content)) + content)
        except (ConnectionError, ssl.SSLError) as error:
            raise Closed(error) from error

    def receive_frame(self) -> bytes:
        return self.receive_bytes(struct.unpack(">i", self.receive_bytes(4))[0])

    def receive_bytes(self, count: int) -> bytes:
        content = bytearray()
        while len(content) < count:
            try:
                part = self.socket.recv(min(count - len(content), 1 << 20))
            except (ConnectionError, ssl.SSLError) as error:
                raise Closed(error) from error
            if not part:
                raise Closed
            content += part
        return bytes(content)

    # --- SASL

    def login(self, mechanism: str, user: str, secret: str) -> Message:
        """Authenticates or re-authenticates with a password or token. Returns the last response, or raises LoginFailed."""
        response = self.call("SaslHandshake", 1, mechanism=mechanism)
        if response["error_code"]:
            raise LoginFailed(response)
        if mechanism == "PLAIN":
            return self.authenticate(f"\0{user}\0{secret}".encode())
        if mechanism == "OAUTHBEARER":
            response = self.authenticate(f"n,,\x01auth=Bearer {secret}\x01\x01".encode())
            # RFC 7628: the server refuses a token with a challenge, which the client acknowledges.
            return self.authenticate(b"\x01") if response["auth_bytes"] else response
        return self.scram(SCRAM[mechanism][1], user, secret)

    def authenticate(self, token: bytes) -> Message:
        response = self.call("SaslAuthenticate", 2, auth_bytes=token)
        if response["error_code"]:
            raise LoginFailed(response)
        return response

    def scram(self, digest: str, user: str, password: str) -> Message:
        first = f"n={user.replace('=', '=3D').replace(',', '=2C')},r={secrets.token_hex(12)}"
        challenge = self.authenticate(f"n,,{first}".encode())["auth_bytes"].decode()
        attributes = dict(part.split("=", 1) for part in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(digest, password.encode(), base64.b64decode(attributes["s"]), int(attributes["i"]))
        final = f"c=biws,r={attributes['r']}"
        transcript = f"{first},{challenge},{final}".encode()
        client_key = hmac.digest(salted, b"Client Key", digest)
        signature = hmac.digest(hashlib.new(digest, client_key).digest(), transcript, digest)
        proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
        response = self.authenticate(f"{final},p=".encode() + base64.b64encode(proof))
        expected = hmac.digest(hmac.digest(salted, b"Server Key", digest), transcript, digest)
        assert response["auth_bytes"] == b"v=" + base64.b64encode(expected), "the server's signature is wrong"
        return response

    # --- Common requests

    def create_topic(self, name: str, partitions: int = 1, replicas: int = -1, configs: dict[str, str] | None = None) -> str:
        """Returns the topic's id, once this broker knows a leader for each partition and serves those that it leads."""
        settings = [{"name": key, "value": value} for key, value in (configs or {}).items()]
        topic = {"name": name, "num_partitions": partitions, "replication_factor": replicas, "configs": settings}
        created = self.call("CreateTopics", 7, topics=[topic], timeout_ms=30_000)["topics"][0]
        assert created["error_code"] == 0, created
        self.wait_for_leaders(name, partitions)
        return created["topic_id"]

    def wait_for_leaders(self, name: str, partitions: int) -> None:
        def is_served() -> bool:
            metadata = self.call("Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=False)
            found = metadata["topics"][0]["partitions"]
            here = [broker["node_id"] for broker in metadata["brokers"] if broker["port"] == self.socket.getpeername()[1]]
            led = [{"partition_index": it["partition_index"], "timestamp": -1} for it in found if it["leader_id"] in here]
            listed = self.call("ListOffsets", 6, replica_id=-1, topics=[{"name": name, "partitions": led}])["topics"]
            errors = [it["error_code"] for topic in listed for it in topic["partitions"]]
            return len(found) == partitions and all(it["leader_id"] >= 0 for it in found) and not any(errors)

        wait_until(is_served, f"the leaders of {name}", every=0.01)

    def produce(self, topic: str, *values: bytes, partition: int = 0, acks: int = -1) -> Message:
        """The partition's part of the response."""
        data = [{"name": topic, "partition_data": [{"index": partition, "records": records.batch(*values)}]}]
        return self.call("Produce", 9, acks=acks, timeout_ms=30_000, topic_data=data)["responses"][0]["partition_responses"][0]

    def fetch(self, topic: str, offset: int = 0, partition: int = 0, max_bytes: int = 1 << 20) -> Message:
        """The partition's part of the response. `records.read_batches` decodes its records."""
        topics = [{"topic": topic, "partitions": [{"partition": partition, "fetch_offset": offset, "partition_max_bytes": max_bytes}]}]
        return self.call("Fetch", 12, replica_id=-1, topics=topics)["responses"][0]["partitions"][0]

    def acls(self) -> list[Message]:
        """All ACLs that this broker knows, in the form of `acl`."""
        response = self.call("DescribeAcls", 3, **ANY_ACL)
        assert response["error_code"] == 0, response
        return [
            {"resource_type": it["resource_type"], "resource_name": it["resource_name"], "resource_pattern_type": it["pattern_type"]}
            | entry
            for it in response["resources"]
            for entry in it["acls"]
        ]

    def create_acls(self, *entries: Message) -> None:
        results = self.call("CreateAcls", 3, creations=entries)["results"]
        assert not any(result["error_code"] for result in results), results
        self.wait_for_acls(entries, present=True)

    def delete_acls(self, *entries: Message) -> None:
        results = self.call("DeleteAcls", 3, filters=[acl_filter(entry) for entry in entries])["filter_results"]
        assert not any(result["error_code"] for result in results), results
        self.wait_for_acls(entries, present=False)

    def wait_for_acls(self, entries: tuple[Message, ...], present: bool) -> None:
        wanted = {frozenset(entry.items()) for entry in entries}

        def has_arrived() -> bool:
            known = {frozenset(entry.items()) for entry in self.acls()}
            return wanted <= known if present else wanted.isdisjoint(known)

        wait_until(has_arrived, "the broker to learn of changed ACLs", every=0.01)

    def create_users(self, passwords: dict[str, str]) -> None:
        """Gives each user both SCRAM credentials. A request may name a user only once."""
        for mechanism in SCRAM:
            upsertions = [scram_upsertion(user, password, mechanism) for user, password in passwords.items()]
            results = self.call("AlterUserScramCredentials", 0, upsertions=upsertions)["results"]
            assert not any(result["error_code"] for result in results), results
        self.wait_for_users(*passwords)

    def wait_for_users(self, *users: str) -> None:
        def have_arrived() -> bool:
            results = self.call("DescribeUserScramCredentials", 0, users=[{"name": user} for user in users])["results"]
            return [len(result["credential_infos"]) for result in results] == [len(SCRAM)] * len(users)

        wait_until(have_arrived, "the broker to learn of new users", every=0.01)
