"""The registry's REST API: Confluent's responses and error codes, and the limits of a schema."""

import contextlib
import functools
import hashlib
import json
import os
import signal
import socket
import uuid
from pathlib import Path

import pytest

from cluster import wait_until
from registries import Api, definition, record, serving

NOTE = {"name": "note", "type": "string"}
OPTIONAL_NOTE = NOTE | {"default": ""}
NUMBERED_NOTE = {"name": "note", "type": "long", "default": 0}


@pytest.fixture(scope="module")
def api(cluster):
    with serving(cluster.bootstrap, cluster.logs / "registry.log") as instance:
        yield instance


def guid_of(*parts):
    return str(uuid.UUID(bytes=hashlib.md5("".join(parts).encode()).digest()))


def test_a_schema_has_one_id_in_every_spelling_and_subject(api, topic):
    schema = record("Spelled") | {"namespace": "shop"}
    schema_id = api.register(topic, schema)
    respelled = {"fields": [{"type": {"type": "long"}, "name": "id"}], "name": "shop.Spelled", "type": "record"}
    assert api.register(topic, json.dumps(respelled, indent=2)) == api.register(f"{topic}-other", respelled) == schema_id
    assert api.register(topic, schema | {"doc": "Another text is another schema."}) > schema_id

    stored = {"schema": json.dumps(schema), "guid": guid_of(json.dumps(schema))}
    assert api.get(f"/schemas/ids/{schema_id}") == api.get(f"/schemas/guids/{stored['guid']}") == stored
    assert api.get(f"/subjects/{topic}/versions") == [1, 2]
    assert api.get(f"/subjects/{topic}/versions/1/schema") == schema
    assert api.get(f"/schemas/ids/{schema_id}/versions") == [{"subject": name, "version": 1} for name in (topic, f"{topic}-other")]
    found = api.call("POST", f"/subjects/{topic}?normalize=true", definition(respelled))
    assert found == {"subject": topic, "version": 1, "id": schema_id} | stored
    assert api.get(f"/subjects?subjectPrefix={topic}") == [topic, f"{topic}-other"]


@pytest.mark.parametrize(
    ("method", "path", "body", "code"),
    [
        ("GET", "/subjects/absent/versions", None, 40401),
        ("GET", "/subjects/known/versions/9", None, 40402),
        ("GET", "/subjects/known/versions/0", None, 42202),
        ("GET", "/schemas/ids/999999", None, 40403),
        ("GET", f"/schemas/guids/{uuid.UUID(int=1)}", None, 40403),
        ("GET", "/schemas/ids/1?subject=:.other:known", None, 42208),
        ("GET", "/config/known", None, 40408),
        ("GET", "/mode/known", None, 40409),
        ("POST", "/subjects/known", definition('"int"'), 40403),
        ("POST", "/subjects/known/versions", definition("{"), 42201),
        ("POST", "/subjects/known/versions", definition("{}", "XML"), 42201),
        ("POST", "/subjects/known/versions", definition(record("Known", NOTE | {"type": "text"})), 42201),
        ("POST", "/subjects/known/versions", definition('"int"', id=77), 42205),
        ("PUT", "/config/known", {"defaultRuleSet": {"domainRules": [{"name": "rule"}]}}, 42210),
        ("POST", "/subjects/known/versions", b"[", 400),
        ("POST", "/subjects/:.other:known/versions", definition('"int"'), 42208),
        ("GET", "/exporters", None, 42205),
        ("PUT", "/config", {"compatibility": "SIDEWAYS"}, 42203),
        ("PUT", "/mode", {"mode": "CLOSED"}, 42204),
        ("PUT", "/mode/known", {"mode": "IMPORT"}, 42205),
        ("DELETE", "/subjects/known?permanent=true", None, 40405),
        ("DELETE", "/subjects/known/versions/1?permanent=true", None, 40407),
    ],
)
def test_error_codes(api, method, path, body, code):
    api.register("known", record("Known"))
    refusal = api.refusal(method, path, body)
    assert (refusal.code, refusal.status) == (code, int(str(code)[:3])), refusal.message


@pytest.mark.parametrize(
    ("level", "accepted"),
    [
        ("NONE", "required removed retyped"),
        ("BACKWARD", "removed retyped"),
        ("BACKWARD_TRANSITIVE", "removed"),
        ("FORWARD", "required retyped"),
        ("FORWARD_TRANSITIVE", "required"),
        ("FULL", "retyped"),
        ("FULL_TRANSITIVE", ""),
    ],
)
def test_each_level_compares_its_versions_in_its_directions(api, topic, level, accepted):
    api.register(topic, record("Order", OPTIONAL_NOTE))
    api.register(topic, record("Order"))
    assert api.call("PUT", f"/config/{topic}", {"compatibility": level}) == {"compatibility": level}
    candidates = {
        "required": record("Order", {"name": "total", "type": "long"}),
        "removed": record("Order") | {"fields": []},
        "retyped": record("Order", NUMBERED_NOTE),
    }
    path = f"/compatibility/subjects/{topic}/versions"
    assert [name for name, schema in candidates.items() if api.call("POST", path, definition(schema))["is_compatible"]] == accepted.split()


@pytest.mark.parametrize(
    ("kind", "old", "new", "named"),
    [
        ("AVRO", record(), record("Order", NOTE), "Order.note READER_FIELD_MISSING_DEFAULT_VALUE"),
        (
            "PROTOBUF",
            'syntax="proto3"; message A { int32 n = 1; }',
            'syntax="proto3"; message A { string n = 1; }',
            "A.n FIELD_SCALAR_KIND_CHANGED",
        ),
        ("JSON", {"type": "object"}, {"type": "object", "required": ["note"]}, "#/properties/note REQUIRED_PROPERTY_ADDED"),
        ("JSON", {"properties": {"n": {"maximum": 9}}}, {"properties": {"n": {"maximum": 5}}}, "#/properties/n `maximum` NARROWED"),
    ],
)
def test_a_refusal_names_the_field_and_the_rule(api, topic, kind, old, new, named):
    api.register(topic, old, kind)
    refusal = api.refusal("POST", f"/subjects/{topic}/versions", definition(new, kind))
    assert refusal.status == 409
    assert [word for word in named.split() if word not in refusal.message] == [], refusal.message


def test_a_soft_deleted_schema_still_decodes_and_an_erased_id_is_not_reused(api, topic):
    schema_id = api.register(topic, record("Deleted"))
    assert api.call("DELETE", f"/subjects/{topic}") == [1]
    assert topic not in api.get("/subjects")
    assert topic in api.get("/subjects?deleted=true")
    assert api.refusal("DELETE", f"/subjects/{topic}").code == 40404
    assert api.get(f"/schemas/ids/{schema_id}")
    assert api.call("DELETE", f"/subjects/{topic}?permanent=true") == [1]
    assert api.refusal("GET", f"/schemas/ids/{schema_id}").code == 40403
    assert api.register(topic, record("Later")) == schema_id + 1


def test_a_version_stays_while_another_refers_to_it(api, topic):
    api.register(topic, record("Item"))
    references = [{"name": "Item", "subject": topic, "version": 1}]
    cart = api.register(f"{topic}-cart", record("Cart", {"name": "item", "type": "Item"}), references=references)
    assert api.get(f"/subjects/{topic}/versions/1/referencedby") == [cart]
    stored = api.get(f"/schemas/ids/{cart}")
    assert stored["guid"] == guid_of(stored["schema"], "Item", topic, "\0\0\0\1")
    assert api.refusal("DELETE", f"/subjects/{topic}/versions/1").code == 42206
    api.call("DELETE", f"/subjects/{topic}-cart")
    assert api.call("DELETE", f"/subjects/{topic}/versions/1") == 1


def test_a_generated_class_finds_the_version_that_has_references(api, topic):
    api.register(f"{topic}-item", record("Item"))
    references = [{"name": "Item", "subject": f"{topic}-item", "version": 1}]
    cart = api.register(topic, record("Cart", {"name": "item", "type": "Item"}), references=references)
    written_out = record("Cart", {"name": "item", "type": record("Item")})
    assert api.call("POST", f"/subjects/{topic}", definition(written_out))["id"] == api.register(topic, written_out) == cart
    assert api.register(f"{topic}-other", written_out) != cart


def test_a_cycle_of_references_is_refused(api, topic):
    for own, other, schema_id in (("a", "b", 500_001), ("b", "a", 500_002)):
        api.call("PUT", f"/mode/{topic}-{own}", {"mode": "IMPORT"})
        references = [{"name": other, "subject": f"{topic}-{other}", "version": 1}]
        api.register(f"{topic}-{own}", {"$ref": other}, "JSON", references=references, id=schema_id)
    assert "cycle" in api.refusal("POST", f"/subjects/{topic}/versions", definition({"$ref": "a"}, "JSON", references=references)).message


def nested(depth, wrap, innermost):
    for _ in range(depth):
        innermost = wrap.replace("@", innermost)
    return innermost


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (definition(record() | {"doc": "x" * 2**20}), "larger than 1 MiB"),
        (definition(nested(110, '{"type":"array","items":@}', '"int"')), "nested"),
        (definition("[" * 500_000, "JSON"), "nested"),
        (definition(nested(5_000, "message A { @ }", ""), "PROTOBUF"), "nested"),
        (definition('"int"', references=[{"name": "a", "subject": "a", "version": 1}] * 257), "256 references"),
        (definition('syntax="proto3"; import "/etc/hostname";', "PROTOBUF"), "Invalid schema"),
    ],
    ids=range(6),
)
def test_a_schema_past_a_limit_is_refused(api, topic, body, reason):
    refusal = api.refusal("POST", f"/subjects/{topic}/versions", body)
    assert refusal.status == 422
    assert reason in refusal.message


def test_a_comparison_that_would_take_exponential_time_is_refused(api, topic):
    def chain(innermost):
        links = {
            f"d{n + 1}": {"oneOf": [{"$ref": f"#/$defs/d{n}"}, {"type": "object", "properties": {f"p{n}": {"$ref": f"#/$defs/d{n}"}}}]}
            for n in range(30)
        }
        return {"$defs": {"d0": {"type": innermost}, **links}, "$ref": "#/$defs/d30"}

    api.register(topic, chain("string"), "JSON")
    assert api.refusal("POST", f"/subjects/{topic}/versions", definition(chain(["string", "null"]), "JSON")).status == 409


def test_bounds_at_the_end_of_64_bits_are_compared(api, topic):
    def is_compatible(maximum):
        schema = {"type": "integer", "maximum": maximum, "description": "A counter."}
        return api.call("POST", f"/compatibility/subjects/{topic}/versions", definition(schema, "JSON"))["is_compatible"]

    api.register(topic, {"type": "integer", "maximum": 2**64 - 2}, "JSON")
    assert [is_compatible(2**64 - less) for less in (1, 2, 3)] == [True, True, False]
    api.register(f"{topic}-odd", {"type": "integer", "enum": [2**53 + 1]}, "JSON")
    assert api.refusal("POST", f"/subjects/{topic}-odd/versions", definition({"type": "integer", "multipleOf": 2}, "JSON")).status == 409


def test_only_a_normalized_lookup_ignores_the_first_value_of_an_enum(api, topic):
    number = api.register(topic, "message M { optional E e = 1; } enum E { B = 2; A = 1; }", "PROTOBUF")
    in_order = definition("message M { optional E e = 1; } enum E { A = 1; B = 2; }", "PROTOBUF")
    assert api.refusal("POST", f"/subjects/{topic}", in_order).status == 404
    assert api.call("POST", f"/subjects/{topic}?normalize=true", in_order)["id"] == number
    assert api.call("POST", f"/subjects/{topic}/versions?normalize=true", in_order)["id"] == number


def test_clients_that_do_not_read_their_listings_make_room_for_others(cluster, api, topic, tmp_path):
    # Together they are larger than a socket's buffers.
    ids = [api.register(f"{topic}-{number}", record() | {"doc": "x" * 900_000}) for number in range(12)]
    with serving(cluster.bootstrap, tmp_path / "log") as other, contextlib.ExitStack() as stack:
        readers = []
        for _ in range(9):
            reader = stack.enter_context(socket.create_connection(other.address.split(":")))
            reader.sendall(b"GET /schemas HTTP/1.1\r\nHost: registry\r\nConnection: close\r\n\r\n")
            assert reader.recv(12, socket.MSG_WAITALL) == b"HTTP/1.1 200"
            readers.append(reader)
        # Which one stalls first depends on how fast the socket buffers fill, not on the order of the requests.
        sizes = [sum(map(len, iter(functools.partial(reader.recv, 1 << 20), b""))) for reader in reversed(readers)]
        assert sizes[0] > 12 * 900_000 > min(sizes), "an earlier one was cut off for the ninth"
        assert other.get(f"/schemas/ids/{ids[0]}")
    for permanent in ("false", "true"):
        [api.call("DELETE", f"/subjects/{topic}-{number}?permanent={permanent}") for number in range(12)]


def test_clients_that_do_not_send_their_bodies_make_room_for_others(api, topic):
    with contextlib.ExitStack() as stack:
        senders = [stack.enter_context(socket.create_connection(api.address.split(":"), 60)) for _ in range(16)]
        for sender in senders:
            sender.sendall(b"POST /subjects/a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4194304\r\n\r\n")
            assert sender.recv(100).startswith(b"HTTP/1.1 100")
        assert api.register(topic, record() | {"doc": "x" * 100_000})
        assert senders[0].recv(100) == b"", "it was closed before its own time had run out"


def test_a_worker_that_is_killed_is_replaced(api, topic):
    api.register(topic, record("BeforeTheKill"))
    tasks = Path(f"/proc/{api.process.pid}/task")
    workers = [int(pid) for it in tasks.glob("*/children") for pid in it.read_text().split()]
    assert workers
    for pid in workers:
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda pid=pid: os.listdir(f"/proc/{pid}/task") == [str(pid)] and not os.listdir(f"/proc/{pid}/fd"), "its end")
    assert api.register(f"{topic}-other", record("AfterTheKill"))


def test_an_imported_schema_that_does_not_parse_keeps_its_id(api, topic):
    api.call("PUT", f"/mode/{topic}", {"mode": "IMPORT"})
    text = '"OnlyTheOtherRegistryKnowsThis"'
    api.register(topic, text, id=400_000)
    api.call("DELETE", f"/mode/{topic}")
    assert api.register(topic, text) == api.call("POST", f"/subjects/{topic}", definition(text))["id"] == 400_000


def test_a_ref_is_never_fetched(api, topic, tmp_path):
    (file := tmp_path / "other.json").write_text("{}")
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}/other.json"
        for target in (file.as_uri(), url):
            assert api.refusal("POST", f"/subjects/{topic}/versions", definition({"$ref": target}, "JSON")).code == 42201
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_a_web_page_cannot_register_a_schema(api, topic):
    form = Api(api.url)
    form.headers = {"Content-Type": "text/plain"}
    assert form.refusal("POST", f"/subjects/{topic}/versions", definition('"int"')).status == 415


def test_the_metrics_count_schemas_and_responses(api, topic):
    api.register(topic, '"string"')
    page = api.exchange("GET", "/metrics")[1].decode()
    count = len({it["id"] for it in api.get("/schemas?deleted=true")})
    assert f"\nmillrace_registry_schemas {count}\n" in page
    assert "\nmillrace_registry_topic_readable 1\n" in page
    assert '\nmillrace_registry_responses_total{status="200"} ' in page
