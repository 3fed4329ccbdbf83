"""The registry's verdicts on generated pairs of schemas, beside those of independent judges and libraries."""

import base64
import io
import json
import random
import subprocess
from pathlib import Path

import fastavro
import jsonschema
import pytest
from fastavro.utils import generate_many
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.unknown_fields import UnknownFieldSet

import java_clients
import schema_pairs
from libraries import Confluent, Record, create_topic
from registries import definition, serving

VALUES = 10
# For each generated pair, whether `isBackwardCompatible` of Confluent's classes, version 8.3.0, finds no problem.
VERDICTS = Path(__file__).with_name("confluent_verdicts.json")
# The next test shows that old data decodes after these.
ONLY_CONFLUENT_REFUSES = {"PROTOBUF": ["undo move_to_oneof", "make_repeated"], "JSON": ["allow_null"]}
# The manual lists these.
ONLY_CONFLUENT_ACCEPTS = {"PROTOBUF": ["number", "undo number", "undo make_repeated"]}


@pytest.fixture(scope="module")
def api(cluster):
    """It begins with all schemas, because a transaction for each would take a minute."""
    records = []
    for kind, generator in schema_pairs.FORMATS.items():
        for pair in generator().pairs():
            key = {"subject": schema_pairs.subject_of(pair.old), "version": 1}
            value = key | definition(pair.old, kind, id=len(records) + 1)
            records.append(Record(json.dumps(value).encode(), json.dumps(key | {"keytype": "SCHEMA"}).encode()))
    create_topic(cluster.bootstrap, "_schemas", cleanup_policy="compact")
    Confluent().produce(cluster.bootstrap, "_schemas", records)
    with serving(cluster.bootstrap, cluster.logs / "registry.log") as instance:
        yield instance


@pytest.fixture(scope="module", params=schema_pairs.FORMATS)
def judged(request, api):
    pairs = schema_pairs.FORMATS[request.param]().pairs()
    return request.param, pairs, schema_pairs.check(api, request.param, pairs)


def verdicts_of_judge(kind, pairs):
    if kind == "AVRO":
        if missing := java_clients.missing():
            pytest.skip(missing)
        lines = "".join(f"{pair.old}\t{pair.new}\n" for pair in pairs)
        return subprocess.run(java_clients.command("AvroJudge"), input=lines, capture_output=True, text=True, check=True).stdout
    recorded = json.loads(VERDICTS.read_text())[kind]
    assert recorded["pairs_sha256"] == schema_pairs.digest(pairs), "record the verdicts again"
    return recorded["compatible"]


def is_intended(kind, pair, response):
    return pair.change in (ONLY_CONFLUENT_REFUSES if response["is_compatible"] else ONLY_CONFLUENT_ACCEPTS).get(kind, [])


def test_the_verdicts_agree_with_an_independent_judge(judged):
    kind, pairs, responses = judged
    cases = zip(pairs, responses, verdicts_of_judge(kind, pairs), strict=True)
    different = [(pair, response) for pair, response, verdict in cases if response["is_compatible"] != (verdict == "1")]
    assert [(pair.change, response, pair) for pair, response in different if not is_intended(kind, pair, response)] == []
    assert len(pairs) - len(different) >= 300
    assert 100 < sum(response["is_compatible"] for response in responses) < len(pairs) - 100
    assert all(response["is_compatible"] or response["messages"] for response in responses)


def test_data_of_the_old_schema_decodes_with_every_compatible_one(judged, api):
    kind, pairs, responses = judged
    random.seed(1)
    exchange = {"AVRO": exchange_avro, "PROTOBUF": exchange_protobuf, "JSON": exchange_json}[kind]
    for pair, response in zip(pairs, responses, strict=True):
        if response["is_compatible"]:
            exchange(api, pair)


def exchange_avro(_, pair):
    writer, reader = json.loads(pair.old), json.loads(pair.new)
    for value in generate_many(writer, 3):
        data = io.BytesIO()
        fastavro.schemaless_writer(data, writer, value)
        # Random bytes that are read as a string are not UTF-8.
        fastavro.schemaless_reader(io.BytesIO(data.getvalue()), writer, reader, handle_unicode_errors="replace")


def exchange_protobuf(api, pair):
    writers, readers = (message_classes(api, text) for text in (pair.old, pair.new))
    for name, writer in writers.items():
        for _ in range(VALUES):
            written = fill(writer())
            read = readers[name].FromString(written.SerializeToString())
            assert read.IsInitialized(), pair
            known = read.DESCRIPTOR.fields_by_number
            # A field with another wire type becomes an unknown one, and a oneof keeps only one field.
            assert not [field for field in UnknownFieldSet(read) if field.field_number in known], pair
            assert {field.number for field, _ in written.ListFields() if field.number in known} == {
                field.number for field, _ in read.ListFields()
            }, pair


def message_classes(api, text):
    schema_id = api.register(schema_pairs.subject_of(text), text, "PROTOBUF")
    serialized = base64.b64decode(api.get(f"/schemas/ids/{schema_id}?format=serialized")["schema"])
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file := descriptor_pb2.FileDescriptorProto.FromString(serialized))
    return {
        name: message_factory.GetMessageClass(message) for name, message in pool.FindFileByName(file.name).message_types_by_name.items()
    }


def fill(message):
    for field in random.sample(list(message.DESCRIPTOR.fields), len(message.DESCRIPTOR.fields)):
        if random.random() < 0.3 and not field.is_required:
            continue
        if field.message_type:
            inner = getattr(message, field.name)
            fill(inner.add() if field.is_repeated else inner)
            continue
        value = {field.TYPE_STRING: "text", field.TYPE_BYTES: b"bytes", field.TYPE_BOOL: True}.get(field.type, 1)
        if field.is_repeated:
            getattr(message, field.name).extend([value, value])
        else:
            setattr(message, field.name, value)
    return message


def exchange_json(_, pair):
    old = json.loads(pair.old)
    writer, reader = jsonschema.Draft7Validator(old), jsonschema.Draft7Validator(json.loads(pair.new))
    others = [name for node in schema_pairs.nodes(reader.schema) for name in node.get("properties", {})]
    values = [value for value in (json_value(old, others) for _ in range(VALUES)) if writer.is_valid(value)]
    assert values, pair
    assert [value for value in values if not reader.is_valid(value)] == [], pair


def json_value(schema, others):
    """Usually valid, and often at a limit. An open object also gets the properties that only the reader names."""
    if "oneOf" in schema:
        return json_value(random.choice(schema["oneOf"]), others)
    if "enum" in schema:
        return random.choice(schema["enum"])
    if schema["type"] == "object":
        members = {
            name: json_value(inner, others)
            for name, inner in schema["properties"].items()
            if name in schema["required"] or random.random() < 0.7
        }
        extra = [name for name in [*others, "unknown"] if name not in schema["properties"] and schema["additionalProperties"]]
        return members | {name: random.choice([None, 1, "text", []]) for name in extra}
    if schema["type"] == "array":
        return [json_value(schema["items"], others) for _ in range(random.choice([0, schema.get("maxItems", 5)]))]
    low, high = schema.get("minimum", -100), schema.get("maximum", 100)
    letter = "a" if "pattern" in schema else "b"
    texts = [letter * schema.get("minLength", 0), letter * schema.get("maxLength", 20)]
    return random.choice(
        {"null": [None], "boolean": [True], "integer": [low, high], "number": [low, low + 0.5, high], "string": texts}[schema["type"]]
    )
