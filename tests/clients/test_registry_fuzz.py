"""A seeded fuzzer of the registry's API and its three parsers. MILLRACE_SEEDS=A..B runs other seeds."""

import json
import os
import random
import re
import urllib.parse

import pytest

import schema_pairs
from registries import definition, serving

REQUESTS = 1_000
MEMORY_BYTES_MAX = 256 << 20
SUBJECTS = ["a", "b", "c-value", "d/e", ":.:a", ":.x:a", "é"]
NUMBERS = ["0", "1", "2", "-1", "latest", "2147483647", "2147483648", "18446744073709551616", "1e999", "536870912", "19000"]
KEYWORDS = {
    "AVRO": "type name namespace fields default aliases items values symbols size logicalType precision scale order",
    "JSON": "type $ref $id $schema $defs $anchor $dynamicRef allOf oneOf not if items enum const pattern required multipleOf properties",
}
VALUES = [
    *[None, True, 0, -1, 2**63, 2**64, 0.1, 1e308, "", [], {}, [[]], "\0", "é" * 50],
    *"null record enum fixed array map error decimal uuid duration bytes object integer .a a. a.b".split(),
    *["#", "#/", "#/properties", "#a", "other", "(a*)*b", "[", r"\p{L}{9999}", "https://json-schema.org/draft/2020-12/schema"],
]
STATEMENTS = [
    *"repeated optional required map<string,A> group oneof extend stream max to . ; { } [ ] = /* // ' \\".split(),
    *['import public "other";', 'import "google/protobuf/any.proto";', 'syntax = "proto2";', 'edition = "2023";'],
    *["option map_entry = true;", "option (a).b = {c: [1]};", "[default = 1]", '[json_name = "a"]', "[packed = true]"],
    *["reserved 1 to max;", "extensions 5 to 1;", "enum E {}", "string a_b = 70; string aB = 71; string ab = 72;"],
]


class Fuzzer:
    def __init__(self, seed):
        self.draw = random.Random(seed)
        self.prefix = f"{seed}-"
        self.formats = {kind: make() for kind, make in schema_pairs.FORMATS.items()}
        for generator in self.formats.values():
            generator.draw = self.draw

    def subject(self, kind):
        name = self.draw.choice(SUBJECTS)
        return name if name.startswith(":") else self.prefix + kind + name

    def change_members(self, value, keywords):
        if nodes := list(schema_pairs.nodes(value)):
            node = self.draw.choice(nodes)
            new = self.draw.choice([*VALUES, *self.draw.choices(nodes, k=5)])
            node[self.draw.choice([*keywords, *node])] = json.loads(json.dumps(new))

    def change_text(self, text):
        pieces = re.split(r"(\W)", text)
        place = self.draw.randrange(len(pieces))
        repeated = "".join(pieces[place : place + 4]) * self.draw.choice([2, 150])
        pieces[place] = self.draw.choice(["", repeated, f" {self.draw.choice(STATEMENTS)} ", *self.draw.choices(NUMBERS + pieces, k=2)])
        return "".join(pieces)

    def body(self, kind):
        schema = self.formats[kind].schema()
        for _ in range(self.draw.randrange(3) * (kind in KEYWORDS)):
            self.change_members(schema, KEYWORDS[kind].split())
        text = json.dumps(schema) if kind in KEYWORDS else self.formats[kind].text(schema)
        for _ in range(self.draw.choice([0, 0, 0, 1] if kind in KEYWORDS else [0, 1, 1, 3])):
            text = self.change_text(text)
        body = definition(text, kind)
        if self.draw.random() < 0.15:
            body["references"] = [{"name": "other", "subject": self.subject(kind), "version": self.draw.choice([-1, 1, 2])}]
        if self.draw.random() < 0.15:
            self.change_members(body, ["version", "references", "metadata", "ruleSet", "schemaType"])
        return body

    def request(self):
        kind = self.draw.choice(list(self.formats))
        subject = urllib.parse.quote(self.subject(kind), safe="")
        number = self.draw.choice(NUMBERS)
        versions = f"/subjects/{subject}/versions"
        level = self.draw.choice(["NONE", "NONE", "BACKWARD", "FULL_TRANSITIVE", *self.draw.choices(VALUES)])
        posts = [versions, versions, versions, f"/subjects/{subject}", f"/compatibility{versions}", f"/compatibility{versions}/{number}"]
        gets = ["/schemas", "/subjects", versions, f"{versions}/{number}", f"{versions}/latest", f"{versions}/{number}/referencedby"]
        gets += [f"/schemas/ids/{number}", f"/schemas/guids/{number}", f"/config/{subject}", f"/mode/{subject}"]
        method, path, body = self.draw.choice(
            [
                *[("POST", self.draw.choice(posts), self.body(kind))] * 12,
                *[("GET", self.draw.choice(gets), None)] * 4,
                ("DELETE", self.draw.choice([f"/subjects/{subject}", f"{versions}/{number}", f"/mode/{subject}"]), None),
                ("PUT", f"/config/{subject}", {"compatibility": level}),
                ("PUT", f"/mode/{subject}", {"mode": self.draw.choice(["READWRITE"] * 20 + ["IMPORT", "READONLY", None, 1])}),
                ("POST", versions, self.draw.randbytes(20)),
            ]
        )
        flags = ["deleted=true", "permanent=true", "format=serialized", "verbose=true", f"offset={number}", f"limit={number}", "%ff"]
        return method, f"{path}?{'&'.join(self.draw.sample(flags, 2))}", body


@pytest.fixture(scope="module")
def api(cluster):
    with serving(cluster.bootstrap, cluster.logs / "registry.log") as instance:
        yield instance


@pytest.mark.parametrize("seed", range(*map(int, os.environ.get("MILLRACE_SEEDS", "2").split(".."))))
def test_no_request_fails_or_ends_the_registry(api, seed):
    fuzzer = Fuzzer(seed)
    accepted = set()
    for _ in range(REQUESTS):
        method, path, body = fuzzer.request()
        status, content = api.exchange(method, path, body)
        assert status < 500, (method, path, body, content)
        json.loads(content)
        if status == 200 and method == "POST" and path.startswith("/subjects"):
            accepted.add(body["schemaType"])
    assert accepted >= set(schema_pairs.FORMATS)
    with open(f"/proc/{api.process.pid}/status") as status:
        assert int(re.search(r"VmHWM:\s+(\d+)", status.read())[1]) << 10 < MEMORY_BYTES_MAX
