"""Unmodified clients and the `millrace` command with the registry, and the brokers' validation of ids."""

import hashlib
import io
import json
import random
import struct
import subprocess
import sys
import uuid

import fastavro
import pytest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, SchemaRegistryError, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from fastavro.utils import generate_many
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format

import millrace_command
import prerequisites
import schema_pairs
from cluster import ROOT, running_cluster
from libraries import Confluent, Record, create_topic
from registries import record, serving

sys.path.append(str(ROOT / "tests" / "conformance"))

import clients  # noqa: E402

ITEM = {"name": "item", "type": "Item"}
CARTS = [{"id": 1, "item": {"id": 7}}, {"id": 2, "item": {"id": 8}, "note": "gift"}]


@pytest.fixture(scope="module")
def api(cluster):
    with serving(cluster.bootstrap, cluster.logs / "registry.log") as instance:
        yield instance


@pytest.fixture
def flags(cluster, api):
    return ["--bootstrap", cluster.bootstrap, "--registry", api.url]


def avro_codecs(client, topic):
    client.register_schema(f"{topic}-item", Schema(json.dumps(record("Item")), "AVRO"))
    references = [SchemaReference("Item", f"{topic}-item", 1)]
    fields = [[], [{"name": "note", "type": "string", "default": ""}], [{"name": "note", "type": "long"}]]
    schemas = [Schema(json.dumps(record("Cart", ITEM, *more)), "AVRO", references) for more in fields]
    return [(AvroSerializer(client, schema), dict) for schema in schemas], AvroDeserializer(client)


def json_codecs(client, topic):
    client.register_schema(f"{topic}-item", Schema(json.dumps({"properties": {"id": {"type": "integer"}}}), "JSON"))
    references = [SchemaReference("item.json", f"{topic}-item", 1)]
    fields = [{}, {"note": {"type": "string"}}, {"note": {"type": "integer"}}]
    common = {"id": {"type": "integer"}, "item": {"$ref": "item.json"}}
    texts = [json.dumps({"title": "Cart", "properties": common | more, "additionalProperties": False}) for more in fields]
    return [(JSONSerializer(Schema(text, "JSON", references), client), dict) for text in texts], JSONDeserializer(
        None, schema_registry_client=client
    )


def protobuf_codecs(client, _):
    def cart(more):
        pool = descriptor_pool.DescriptorPool()
        number = 'field {name: "id" number: 1 type: TYPE_INT32 label: LABEL_OPTIONAL}'
        item = 'field {name: "item" number: 2 type: TYPE_MESSAGE type_name: ".shop.Item" label: LABEL_OPTIONAL}'
        messages = f'message_type {{name: "Unused"}} message_type {{name: "Cart" {number} {item} {more}}}'
        for text in (
            f'name: "shop/item.proto" message_type {{name: "Item" {number}}}',
            f'name: "shop/cart.proto" dependency: "shop/item.proto" {messages}',
        ):
            pool.Add(text_format.Parse(f'syntax: "proto3" package: "shop" {text}', descriptor_pb2.FileDescriptorProto()))
        return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Cart"))

    note = 'field {name: "note" number: 3 type: TYPE_%s label: LABEL_OPTIONAL}'
    classes = [cart(""), cart(note % "STRING"), cart(note % "INT64")]
    return [(ProtobufSerializer(it, client), it) for it in classes], ProtobufDeserializer(classes[1], schema_registry_client=client)


@pytest.mark.parametrize("codecs", [avro_codecs, json_codecs, protobuf_codecs])
def test_confluent_kafka_and_the_command_read_each_other(cluster, api, flags, topic, codecs):
    create_topic(cluster.bootstrap, topic, confluent_value_schema_validation="true")
    (first, second, conflicting), decode = codecs(SchemaRegistryClient({"url": api.url}), topic)
    context = SerializationContext(topic, "value")
    values = [encode(make(**cart), context) for (encode, make), cart in zip((first, second), CARTS, strict=True)]
    with pytest.raises(SchemaRegistryError) as refusal:
        conflicting[0](conflicting[1](**CARTS[0], note=1), context)
    assert refusal.value.http_status_code == 409
    Confluent().produce(cluster.bootstrap, topic, [Record(value) for value in values])

    printed = millrace_command.output("topic", "consume", topic, "--decode", "-n", 2, *flags)
    assert list(map(json.loads, printed.splitlines())) == CARTS
    message = ["--message", "Cart"] if codecs is protobuf_codecs else []
    millrace_command.output("topic", "produce", topic, "--schema", *message, *flags, stdin=printed.splitlines()[1])
    assert decode(Confluent().fetch(cluster.bootstrap, topic, 3)[2].value, context) == second[1](**CARTS[1])


def test_a_record_with_a_guid_in_its_header_is_validated_and_decoded(cluster, api, flags, topic):
    create_topic(cluster.bootstrap, topic, confluent_value_schema_validation="true")
    client, context = SchemaRegistryClient({"url": api.url}), SerializationContext(topic, "value", [])
    encode = AvroSerializer(client, json.dumps(record("Headed")), conf={"schema.id.serializer": header_schema_id_serializer})
    value = encode({"id": 2**41}, context)
    assert value == b"\x80" * 6 + b"\x01"
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    errors = []
    producer.produce(topic, value, headers=context.headers, on_delivery=lambda error, _: errors.append(error))
    assert (producer.flush(60), errors) == (0, [None])
    assert AvroDeserializer(SchemaRegistryClient({"url": api.url}))(value, context) == {"id": 2**41}
    assert millrace_command.output("topic", "consume", topic, "--decode", "-n", 1, *flags) == b'{"id":%d}\n' % 2**41


@pytest.mark.parametrize(("tool", "program"), [("go", clients.go_program), ("npm", clients.javascript_program)])
def test_other_languages(api, tool, program):
    if missing := prerequisites.missing(tool):
        pytest.skip(missing)
    done = subprocess.run([*program("registry"), api.url], capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == "ok\n", done.stderr


def test_the_schema_command(flags, topic, tmp_path):
    def run(*arguments):
        return millrace_command.result("schema", *arguments, *flags)

    text = json.dumps(record("Saved"), indent=1)
    (first := tmp_path / "first.avsc").write_text(text, encoding="utf-16", newline="\r\n")
    (second := tmp_path / "second.avsc").write_text(json.dumps(record("Saved", {"name": "note", "type": "string"})))
    created = run("create", topic, first)
    guid = str(uuid.UUID(hashlib.md5(text.encode()).hexdigest()))
    assert run("get", topic) == created | {"schema": text, "guid": guid}
    assert run("get", "--id", created["id"]) == {"schema": text, "guid": str(uuid.UUID(bytes=hashlib.md5(text.encode()).digest()))}
    assert created | {"type": "AVRO"} in run("list")

    checked = millrace_command.run("schema", "check", topic, second, *flags)
    assert checked.returncode == 1
    assert b"Saved.note" in checked.stdout
    assert run("compatibility", topic, "--set", "forward")["compatibility"] == "FORWARD"
    assert run("check", topic, second)["compatible"]
    assert run("create", topic, second)["version"] == 2
    assert run("delete", topic, "--version", 1)["versions"] == [1]
    assert [it["version"] for it in run("list", topic)] == [2]
    assert "--yes" in millrace_command.error("schema", "delete", topic, "--permanent", *flags)
    assert run("delete", topic, "--permanent", "--yes")["versions"] == [1, 2]
    assert "not found" in millrace_command.error("schema", "get", topic, *flags)


def test_decoded_records_can_be_produced_again_and_others_are_kept(cluster, api, flags, topic):
    create_topic(cluster.bootstrap, topic)
    key_id, value_id = api.register(f"{topic}-key", '"string"'), api.register(f"{topic}-value", record())
    produce = ["topic", "produce", topic, *flags]
    millrace_command.output(*produce, "--schema", "--key-schema", "-K", "=", "-Z", stdin=b'"a"={"id": 1}\n"b"=\n')
    assert "line 2: the value: it does not match" in millrace_command.error(*produce, "--schema", stdin=b'\n{"id": 1, "di": 2}\n')
    Confluent().produce(cluster.bootstrap, topic, [Record(b"plain", struct.pack(">q", 1)), Record(b"\0\x7f\0\0\0x")])

    done = millrace_command.run("topic", "consume", topic, "--decode", "--json", "-e", *flags)
    records = list(map(json.loads, done.stdout.splitlines()))
    assert [(it["key"], it["value"]) for it in records[:2]] == [("a", {"id": 1}), ("b", None)]
    assert (records[0]["key_schema_id"], records[0]["value_schema_id"]) == (key_id, value_id)
    assert [it["value"] for it in records[2:]] == ["plain", "\0\x7f\0\0\0x"]
    assert b"cannot decode offset 3" in done.stderr

    millrace_command.output(*produce, "--schema", "--key-schema", "-f", "json", stdin=b"\n".join(done.stdout.splitlines()[:2]))
    stored = Confluent().fetch(cluster.bootstrap, topic, 6)
    assert stored[4:] == stored[:2]


def test_random_avro_data_survives_decoding_and_encoding(cluster, api, flags, topic):
    random.seed(1)
    generator = schema_pairs.Avro()
    schema = record("Wide", *({"name": f"part{number}", "type": generator.schema()} for number in range(60)))
    prefix = struct.pack(">bi", 0, api.register(f"{topic}-value", schema))
    written = []
    for value in generate_many(schema, 10):
        fastavro.schemaless_writer(data := io.BytesIO(), schema, value)
        written.append(Record(prefix + data.getvalue()))
    create_topic(cluster.bootstrap, topic)
    Confluent().produce(cluster.bootstrap, topic, written)
    printed = millrace_command.output("topic", "consume", topic, "--decode", "-e", *flags)
    millrace_command.output("topic", "produce", topic, "--schema", *flags, stdin=printed)
    stored = Confluent().fetch(cluster.bootstrap, topic, 20)
    values = [fastavro.schemaless_reader(io.BytesIO(it.value[len(prefix) :]), schema) for it in stored]
    assert values[10:] == values[:10]


def test_an_import_keeps_ids_deletions_and_levels(api, topic, tmp_path):
    with running_cluster(controllers=1) as other, serving(other.bootstrap, tmp_path / "log") as target:
        api.register(topic, record("Item"))
        api.register(topic, record("Cart", ITEM) | {"aliases": ["Item"], "fields": []})
        api.register(f"{topic}-cart", record("Cart", ITEM), references=[{"name": "Item", "subject": topic, "version": 1}])
        api.call("DELETE", f"/subjects/{topic}/versions/2")
        api.call("PUT", f"/config/{topic}", {"compatibility": "FULL"})
        erased = api.register(f"{topic}-erased", record("Erased"))
        api.call("DELETE", f"/subjects/{topic}-erased")
        api.call("DELETE", f"/subjects/{topic}-erased?permanent=true")
        command = ["schema", "import", "--from", api.url, "--registry", target.url]
        everything = api.get("/schemas?deleted=true")
        assert millrace_command.result(*command) == {"imported": len(everything), "versions": len(everything)}
        assert millrace_command.result(*command)["imported"] == 0
        for path in ("/schemas?deleted=true", "/schemas", f"/config/{topic}", "/mode"):
            assert target.get(path) == api.get(path)

        assert target.register(f"{topic}-new", record("Here")) > erased
        api.register(f"{topic}-new", record("There"))
        assert "nothing was changed" in millrace_command.error(*command)


def test_a_broker_refuses_an_id_of_another_subject(cluster, api, topic):
    def produce(value, key=None, header=None, headers=None):
        errors = []
        if header:
            headers = [("__value_schema_id", b"an earlier one"), ("long", bytes(200_000)), ("__value_schema_id", header)]
        producer.produce(topic, value, key, headers=headers, on_delivery=lambda error, _: errors.append(error and error.code()))
        producer.flush(60)
        return errors[0]

    def with_id(schema_id):
        return struct.pack(">bi", 0, schema_id) + b"not decoded"

    create_topic(cluster.bootstrap, topic, confluent_value_schema_validation="true")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "compression.type": "zstd", "linger.ms": 0})
    foreign = api.register(f"{topic}-key", record("Foreign"))
    for value in (with_id(foreign), with_id(foreign + 1), b"text" * 100, b""):
        assert produce(value) == KafkaError.INVALID_RECORD
    assert "schema id" in millrace_command.error("topic", "produce", topic, "-b", cluster.bootstrap, stdin=b"text")
    assert api.register(f"{topic}-value", record("Own")) == foreign + 1
    assert produce(with_id(foreign + 1), b"any key") is None
    cluster.restart("broker")
    assert produce(with_id(foreign)) == KafkaError.INVALID_RECORD
    assert produce(None, b"tombstone") is None
    assert [it.key for it in Confluent().fetch(cluster.bootstrap, topic, 2)] == [b"any key", b"tombstone"]

    of_key, of_value = [b"\1" + uuid.UUID(api.get(f"/schemas/ids/{it}")["guid"]).bytes for it in (foreign, foreign + 1)]
    for header in (of_key, with_id(foreign), of_value[:-1]):
        assert produce(with_id(foreign + 1), header=header) == KafkaError.INVALID_RECORD
    for header in (of_value, of_value + b"\0", with_id(foreign + 1)):
        assert produce(b"no prefix", header=header) is None
    assert produce(with_id(foreign + 1), headers=[("__value_schema_id", None)]) is None


def test_a_rule_reaches_serializers_and_imports_and_stops_the_produce_command(api, cluster, topic, tmp_path):
    rules = {"domainRules": [{"name": "protect", "kind": "TRANSFORM", "mode": "WRITEREAD", "type": "ENCRYPT"}]}
    metadata = {"properties": {"owner": "clinic"}}
    schema_id = api.register(f"{topic}-value", record("Patient"), ruleSet=rules, metadata=metadata)
    latest = SchemaRegistryClient({"url": api.url}).get_latest_version(f"{topic}-value")
    assert [it.name for it in latest.schema.rule_set.domain_rules] == ["protect"]
    flags = ["--bootstrap", cluster.bootstrap, "--registry", api.url]
    assert "has the rule `protect`" in millrace_command.error("topic", "produce", topic, "--schema", *flags, stdin=b'{"id": 1}\n')
    with running_cluster(controllers=1) as other, serving(other.bootstrap, tmp_path / "log") as target:
        millrace_command.output("schema", "import", "--from", api.url, "--registry", target.url)
        imported = target.get(f"/schemas/ids/{schema_id}")
    assert (imported["ruleSet"], imported["metadata"]) == (rules, metadata)


def test_a_json_file_that_is_no_json_schema_does_not_become_one(api, topic, tmp_path):
    schema_id = api.register(topic, record("Saved"))
    file = tmp_path / "saved.json"
    create = ["schema", "create", f"{topic}-copy", file, "--registry", api.url]
    file.write_text('{"id": 7}')
    assert "add --type json" in millrace_command.error(*create)
    file.write_bytes(millrace_command.output("schema", "get", topic, "--json", "--registry", api.url))
    assert millrace_command.result(*create)["id"] == schema_id
