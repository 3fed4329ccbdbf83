"""`python record_karapace.py URL BOOTSTRAP` records the topic and the responses of a new Karapace.

Karapace has no package, so the tests use this recording. It was made with version 6.2.0."""

import json
import sys
from pathlib import Path
from typing import Any

import millrace_command
from registries import Api, definition, record

FILE = Path(__file__).with_name("karapace.json")
ITEMS = {"AVRO": record("Item"), "PROTOBUF": 'syntax = "proto3"; package shop; message Item { int64 id = 1; }', "JSON": {"type": "object"}}
CARTS = {
    "AVRO": ("Item", record("Cart", {"name": "item", "type": "Item"})),
    "PROTOBUF": (
        "item.proto",
        'syntax = "proto3"; package shop; import "item.proto"; message Cart { Item item = 1; map<string, int32> n = 2; }',
    ),
}


def record_topic(api: Api, bootstrap: str) -> dict[str, Any]:
    bodies = {f"item-{kind}": definition(schema, kind) for kind, schema in ITEMS.items()}
    for kind, (name, schema) in CARTS.items():
        bodies[f"cart-{kind}"] = definition(schema, kind, references=[{"name": name, "subject": f"item-{kind}", "version": 1}])
    bodies["gr%C3%B6%C3%9Fe"] = bodies["item-AVRO"]
    registrations = [(subject, body, api.call("POST", f"/subjects/{subject}/versions", body)["id"]) for subject, body in bodies.items()]
    api.call("PUT", "/config/evolved", {"compatibility": "NONE"})
    ids = [api.register(subject, record(f"Changed{number}")) for number, subject in enumerate(["evolved"] * 3 + ["deleted", "erased"])]
    for path in ("evolved/versions/2", "deleted", "erased", "erased?permanent=true"):
        api.call("DELETE", f"/subjects/{path}")
    paths = [
        "/subjects/evolved/versions",
        "/subjects/deleted/versions?deleted=true",
        "/config/evolved",
        "/subjects/item-AVRO/versions/1/referencedby",
    ]
    paths += [f"/schemas/ids/{schema_id}" for schema_id in range(1, ids[-1])]
    lines = millrace_command.output("topic", "consume", "_schemas", "-e", "--json", "--bootstrap", bootstrap).splitlines()
    records = [(it["key"], it["value"]) for it in map(json.loads, lines)]
    return {"records": records, "registrations": registrations, "responses": {path: api.get(path) for path in paths}, "highest_id": ids[-1]}


if __name__ == "__main__":
    FILE.write_text(json.dumps(record_topic(Api(sys.argv[1]), sys.argv[2]), indent=1) + "\n")
