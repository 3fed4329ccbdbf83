"""The operator commands of release 95020d4 can read the status of a new cluster. The test sends their request itself."""

import hmac
import socket
import struct

import crc32c

from cluster import ROOT, running_cluster

OPERATOR, REQUEST, META_GROUP = 3, 1, 0
ANSWER_BYTES, PROOF_BYTES, FRAME_HEADER_BYTES = 115, 32, 10
GOLDEN = ROOT / "tests/golden"


def test_the_status_has_the_version_that_the_release_reads():
    with running_cluster(controllers=1, brokers=1) as cluster:
        secret = (cluster.data / "secret").read_bytes().strip()
        with socket.create_connection(("127.0.0.1", cluster.port + 3000), 60) as connection, connection.makefile("rb") as received:
            hello = struct.pack("<8sBBQQ32sB64s", b"MILLRACE", 1, OPERATOR, 0, 0, b"nonce", 0, b"")
            connection.sendall(hello)
            answer = received.read(ANSWER_BYTES + PROOF_BYTES)[:ANSWER_BYTES]
            connection.sendall(hmac.digest(secret, b"millrace client" + hello + answer, "sha256"))
            request = bytes([REQUEST, META_GROUP]) + (GOLDEN / "request-Status.1").read_bytes()
            connection.sendall(struct.pack("<II", len(request), crc32c.crc32c(request)) + request)
            kind_and_version = received.read(FRAME_HEADER_BYTES + 2)[FRAME_HEADER_BYTES:]
    assert kind_and_version == (GOLDEN / "response-Status.2").read_bytes()[:2]
