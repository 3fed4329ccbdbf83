"""Generates pairs of an old and a changed schema in each format."""

import copy
import hashlib
import itertools
import json
import random
from collections.abc import Iterator
from typing import Any, NamedTuple

from registries import Api, definition

PAIRS = 400

Node = dict[str, Any]


class Pair(NamedTuple):
    old: str
    new: str
    change: str


class Format:
    """A subclass has methods `change_*` that alter a schema in place."""

    def __init__(self) -> None:
        self.draw = random.Random(type(self).__name__)
        self.numbers = itertools.count(1)

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self.numbers)}"

    def schema(self, depth: int = 0) -> Node:
        raise NotImplementedError

    def text(self, schema: Node) -> str:
        return json.dumps(schema)

    def pairs(self) -> list[Pair]:
        found: list[Pair] = []
        changes = itertools.cycle(name for name in dir(self) if name.startswith("change_"))
        while len(found) < PAIRS:
            old = self.schema()
            new = copy.deepcopy(old)
            change = next(changes)
            try:
                getattr(self, change)(new)
            except IndexError:
                # It has nothing that this change applies to.
                continue
            if old != new:
                before, after = self.text(old), self.text(new)
                change = change.removeprefix("change_")
                found += [Pair(before, after, change), Pair(after, before, f"undo {change}")]
        return found


def nodes(value: Any) -> Iterator[Node]:
    """All objects inside a JSON value."""
    if isinstance(value, dict):
        yield value
    for inner in value.values() if isinstance(value, dict) else value if isinstance(value, list) else []:
        yield from nodes(inner)


class Avro(Format):
    PRIMITIVES = ("boolean", "int", "long", "float", "double", "bytes", "string")

    def schema(self, depth: int = 0) -> Node:
        fields = [{"name": self.name("f"), "type": self.type(depth + 1)} for _ in range(self.draw.randint(2, 4))]
        name = self.name("R")
        if self.draw.random() < 0.2:
            fields.append({"name": "next", "type": ["null", name], "default": None})
        return {"type": "record", "name": name, "fields": fields}

    def type(self, depth: int) -> Any:
        return self.draw.choice(
            [
                *[lambda: self.draw.choice(self.PRIMITIVES)] * 3,
                lambda: ["null", *self.draw.sample(self.PRIMITIVES, 2)],
                lambda: {"type": "enum", "name": self.name("E"), "symbols": ["A", "B", "C"]},
                lambda: {"type": "fixed", "name": self.name("F"), "size": 4},
                lambda: {"type": "array", "items": self.type(depth + 1)},
                lambda: {"type": "map", "values": self.draw.choice(self.PRIMITIVES)},
                lambda: self.schema(depth) if depth < 3 else "int",
            ]
        )()

    def some(self, schema: Node, *types: str) -> Node:
        return self.draw.choice([node for node in nodes(schema) if node.get("type") in types])

    def field(self, schema: Node, kind: Any = str) -> Any:
        return self.draw.choice(
            [field for field in self.some(schema, "record")["fields"] if isinstance(field["type"], kind) and "default" not in field]
        )

    def change_add_field(self, schema: Node) -> None:
        self.some(schema, "record")["fields"].append({"name": self.name("f"), "type": self.type(2)})

    def change_add_field_with_default(self, schema: Node) -> None:
        self.some(schema, "record")["fields"].insert(0, {"name": self.name("f"), "type": "long", "default": 7})

    def change_primitive(self, schema: Node) -> None:
        self.field(schema)["type"] = self.draw.choice(self.PRIMITIVES)

    def change_values(self, schema: Node) -> None:
        self.some(schema, "map")["values"] = self.draw.choice(self.PRIMITIVES)

    def change_type(self, schema: Node) -> None:
        self.field(schema, object)["type"] = self.type(2)

    def change_make_optional(self, schema: Node) -> None:
        field = self.field(schema, (str, dict))
        field["type"] = ["null", field["type"]]

    def change_remove_branch(self, schema: Node) -> None:
        self.field(schema, list)["type"].pop()

    def change_rename_field(self, schema: Node) -> None:
        field = self.field(schema, object)
        field |= {"name": self.name("f"), "aliases": [field["name"]] * self.draw.randint(0, 1)}

    def change_rename_type(self, schema: Node) -> None:
        named = self.some(schema, "enum", "fixed")
        named |= {"name": self.name("N"), "aliases": [named["name"]] * self.draw.randint(0, 1)}

    def change_namespace(self, schema: Node) -> None:
        schema["namespace"] = "moved"

    def change_remove_symbol(self, schema: Node) -> None:
        enum = self.some(schema, "enum")
        enum["symbols"].pop()
        enum |= self.draw.choice([{}, {"default": "A"}])

    def change_size(self, schema: Node) -> None:
        self.some(schema, "fixed")["size"] += 1

    def change_order(self, schema: Node) -> None:
        self.some(schema, "record")["fields"].reverse()


class Protobuf(Format):
    SCALARS = (
        "int32",
        "int64",
        "uint64",
        "bool",
        "sint32",
        "sint64",
        "fixed32",
        "sfixed32",
        "fixed64",
        "float",
        "double",
        "string",
        "bytes",
    )

    def schema(self, depth: int = 0) -> Node:
        messages = {name: [self.new_field(name) for _ in range(self.draw.randint(3, 5))] for name in ("Order", "Item", "Note")}
        return {"syntax": self.draw.choice([2, 3, 3]), "package": "shop", "messages": messages}

    def new_field(self, message: str) -> Node:
        number = next(self.numbers) % 18_000 + 1
        named = ["Item", "Note", "State"] if message == "Order" else ["State"]
        kind = self.draw.choice(self.draw.choice([list(self.SCALARS), list(self.SCALARS), named]))
        return {"name": f"f{number}", "number": number, "type": kind, "label": self.draw.choice(["", "", "repeated", "oneof"])}

    def text(self, schema: Node) -> str:
        plain = "optional" if schema["syntax"] == 2 else ""
        lines = [f'syntax = "proto{schema["syntax"]}";', f"package {schema['package']};"]
        for name, fields in schema["messages"].items():
            declared = [(field["label"], f"{field['type']} {field['name']} = {field['number']};") for field in fields]
            choices = [text for label, text in declared if label == "oneof"]
            lines += [f"message {name} {{", *(f"  {label or plain} {text}" for label, text in declared if label != "oneof")]
            lines += [*(["  oneof choice {", *choices, "  }"] if choices else []), "}"]
        return "\n".join([*lines, "enum State { NEW = 0; PAID = 1; }", ""])

    def fields(self, schema: Node) -> Any:
        return self.draw.choice(list(schema["messages"].values()))

    def field(self, schema: Node, *labels: str) -> Any:
        return self.draw.choice([field for field in self.fields(schema) if not labels or field["label"] in labels])

    def change_add_field(self, schema: Node) -> None:
        self.fields(schema).append(self.new_field("Item"))

    def change_add_required(self, schema: Node) -> None:
        if schema["syntax"] == 2:
            self.fields(schema).append(self.new_field("Item") | {"label": "required"})

    def change_scalar(self, schema: Node) -> None:
        self.field(schema)["type"] = self.draw.choice(self.SCALARS)

    def change_named_type(self, schema: Node) -> None:
        self.draw.choice(schema["messages"]["Order"])["type"] = self.draw.choice(["Item", "Note", "State"])

    def change_rename(self, schema: Node) -> None:
        self.field(schema)["name"] = self.name("g")

    def change_number(self, schema: Node) -> None:
        self.field(schema, "", "repeated")["number"] = 18_500

    def change_make_repeated(self, schema: Node) -> None:
        self.field(schema, "")["label"] = "repeated"

    def change_move_to_oneof(self, schema: Node) -> None:
        self.field(schema, "")["label"] = "oneof"

    def change_add_message(self, schema: Node) -> None:
        schema["messages"]["Extra"] = [self.new_field("Extra")]

    def change_package(self, schema: Node) -> None:
        schema["package"] = "store"


class Json(Format):
    def schema(self, depth: int = 0) -> Node:
        properties = {self.name("p"): self.type(depth + 1) for _ in range(self.draw.randint(2, 4))}
        return {
            "type": "object",
            "properties": properties,
            "required": list(properties)[:1],
            "additionalProperties": self.draw.random() < 0.5,
        }

    def type(self, depth: int) -> Any:
        return self.draw.choice(
            [
                lambda: {"type": self.draw.choice(["string", "integer", "number", "boolean"])},
                lambda: {"type": "string", "minLength": 2, "maxLength": 6},
                lambda: {"type": self.draw.choice(["integer", "number"]), "minimum": 0, "maximum": 12},
                lambda: {"type": "string", "enum": ["red", "green", "blue"]},
                lambda: {"type": "array", "items": self.type(depth + 1), "maxItems": 3},
                lambda: self.schema(depth) if depth < 2 else {"type": "boolean"},
            ]
        )()

    def some(self, schema: Node, *keywords: str) -> Node:
        return self.draw.choice([node for node in nodes(schema) if any(keyword in node for keyword in keywords)])

    def change_add_property(self, schema: Node) -> None:
        self.some(schema, "properties")["properties"][self.name("p")] = self.type(2)

    def change_require(self, schema: Node) -> None:
        node = self.some(schema, "properties")
        node["required"].append(list(node["properties"])[-1])

    def change_additional(self, schema: Node) -> None:
        node = self.some(schema, "properties")
        node["additionalProperties"] = not node["additionalProperties"]

    def change_type(self, schema: Node) -> None:
        node = self.draw.choice([node for node in nodes(schema) if list(node) == ["type"]])
        node["type"] = self.draw.choice(["string", "integer", "number", "boolean"])

    def change_allow_null(self, schema: Node) -> None:
        properties = self.some(schema, "properties")["properties"]
        name = self.draw.choice(list(properties))
        properties[name] = {"oneOf": [{"type": "null"}, properties[name]]}

    def change_raise_limit(self, schema: Node) -> None:
        keyword = self.draw.choice(["minLength", "maxLength", "minimum", "maximum", "maxItems"])
        self.some(schema, keyword)[keyword] += 1

    def change_remove_limit(self, schema: Node) -> None:
        keyword = self.draw.choice(["minLength", "maxLength", "minimum", "maximum", "maxItems"])
        del self.some(schema, keyword)[keyword]

    def change_add_pattern(self, schema: Node) -> None:
        self.some(schema, "maxLength")["pattern"] = "^a"

    def change_add_symbol(self, schema: Node) -> None:
        self.some(schema, "enum")["enum"].append("pink")

    def change_description(self, schema: Node) -> None:
        self.some(schema, "type")["description"] = "text"


FORMATS = {"AVRO": Avro, "PROTOBUF": Protobuf, "JSON": Json}


def digest(pairs: list[Pair]) -> str:
    return hashlib.sha256(json.dumps(pairs).encode()).hexdigest()


def subject_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def check(api: Api, kind: str, pairs: list[Pair]) -> list[Node]:
    """The response to whether each new schema is backward compatible."""
    responses = []
    for pair in pairs:
        subject = subject_of(pair.old)
        api.register(subject, pair.old, kind)
        responses.append(api.call("POST", f"/compatibility/subjects/{subject}/versions/latest?verbose=true", definition(pair.new, kind)))
    return responses
