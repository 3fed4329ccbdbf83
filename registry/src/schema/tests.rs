//! Parses schemas of each format, and converts their data.

mod confluent;

use super::*;
use serde_json::json;

impl Schema {
    fn problems_reading(&self, writer: &Schema) -> Vec<String> {
        let mut problems = Vec::new();
        self.compare(writer, &mut |it| problems = it);
        problems
    }
}

fn parse(schema_type: SchemaType, text: &str) -> Schema {
    let definition = Definition {
        schema_type,
        references: Vec::new(),
        text: text.to_owned(),
        ..Definition::default()
    };
    Schema::parse(&definition, &mut |_| bail!("it has no references")).unwrap()
}

/// Each text is the only version of the subject with its index. A reference is a name and an index.
fn parse_last(schema_type: SchemaType, texts: &[(Value, &[(&str, usize)])]) -> Result<Schema> {
    let definition = |index: usize| Definition {
        schema_type,
        references: Vec::from_iter(texts[index].1.iter().map(|(name, index)| Reference {
            name: (*name).to_owned(),
            subject: index.to_string(),
            version: 1,
        })),
        text: texts[index].0.to_string(),
        ..Definition::default()
    };
    let mut lookup = |it: &Reference| Ok(Arc::new(definition(it.subject.parse()?)));
    Schema::parse(&definition(texts.len() - 1), &mut lookup)
}

/// Its fields are `f0`, `f1` and so on.
fn avro_record(name: &str, types: &[Value]) -> Value {
    let fields = types.iter().enumerate();
    let fields = fields.map(|(index, it)| json!({"name": format!("f{index}"), "type": it}));
    json!({"type": "record", "name": name, "fields": Vec::from_iter(fields)})
}

fn round_trip(schema: &Schema, value: &Value, message: Option<&str>) -> Value {
    let mut bytes = Vec::new();
    schema
        .encode(value.to_string().as_bytes(), message, &mut bytes)
        .unwrap();
    serde_json::from_str(&schema.decode(&bytes).unwrap()).unwrap()
}

const PROTO2: &str = r#"
    syntax = "proto2";
    package shop;
    import "google/protobuf/descriptor.proto";
    import "google/protobuf/timestamp.proto";
    import "confluent/meta.proto";
    option java_package = "com.example";
    extend google.protobuf.FieldOptions { optional string unit = 50000; }
    message Order {
      reserved 9, 20 to 30;
      reserved "old";
      extensions 100 to max;
      map<string, Line> lines = 1;
      message Line { required int32 count = 1 [default = -1, (unit) = "piece\n"]; }
      oneof payer { string name = 3; bytes key = 2 [default = "\x00\""]; }
      optional google.protobuf.Timestamp time = 4 [(confluent.field_meta) = { doc: "d" }];
      repeated State states = 5 [packed = true, json_name = "S"];
      optional double weight = 6 [default = inf];
    }
    enum State { option allow_alias = true; OPEN = 1; NEW = 1; GONE = -1; reserved 5 to max; }
    service Shop { rpc Watch (Order) returns (stream Order.Line); }
"#;

/// Java counts `Paid` as the first nested message. In protoc's descriptor it is the second.
pub(crate) const EVENT: &str = r#"syntax = "proto3";
message Event {
  map<string, string> tags = 1;
  message Paid {
    int32 paid = 1;
  }
  message Refunded {
    int32 refunded = 1;
  }
}
"#;

/// The path to the nested message with this index, and then a first field of 7.
fn nested_event(index: u8) -> [u8; 5] {
    [4, 0, index * 2, 8, 7]
}

#[test]
fn a_map_has_no_index_before_the_declared_messages_of_a_text() {
    let schema = parse(SchemaType::Protobuf, EVENT);
    assert_eq!(schema.decode(&nested_event(0)).unwrap(), r#"{"paid":7}"#);
    let mut bytes = Vec::new();
    (schema.encode(br#"{"refunded":7}"#, Some("Event.Refunded"), &mut bytes)).unwrap();
    assert_eq!(bytes, nested_event(1));
}

#[test]
fn the_text_of_a_descriptor_declares_the_map_entries_that_its_records_count() {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use prost_reflect::prost::Message;
    let file = protox::file::File::from_source("event.proto", EVENT).unwrap();
    let descriptor = BASE64_STANDARD.encode(file.file_descriptor_proto().encode_to_vec());
    let sent = parse(SchemaType::Protobuf, &descriptor);
    let text = sent.text_to_store().unwrap();
    let declared = text.lines().filter_map(|it| it.strip_prefix("  message "));
    let expected = ["TagsEntry {", "Paid {", "Refunded {"];
    assert_eq!(Vec::from_iter(declared), expected);
    let own = parse(SchemaType::Protobuf, EVENT);
    assert_ne!(sent.fingerprint(), own.fingerprint());

    // This is what version 0.5.0 has stored for that descriptor.
    let upgrade = |text: &str| {
        let stored = Definition {
            schema_type: SchemaType::Protobuf,
            text: text.to_owned(),
            ..Definition::default()
        };
        stored.upgraded_text()
    };
    for (printed, by_hand) in [("> ", ">  "), ("\n  ", "\n    "), (";\n", ";\n\n")] {
        assert_eq!(upgrade(&EVENT.replace(printed, by_hand)), None);
    }
    assert!(upgrade(&EVENT.replace("tags = 1", "tags = 1 [(rule) = {  }]")).is_some());
    let upgraded = parse(SchemaType::Protobuf, &upgrade(EVENT).unwrap());
    assert_eq!(upgraded.fingerprint(), sent.fingerprint());
    assert_eq!(upgraded.decode(&nested_event(1)).unwrap(), r#"{"paid":7}"#);
    let event = json!({"tags": {"a": "b"}});
    assert_eq!(round_trip(&upgraded, &event, None), event);
}

#[test]
fn the_options_of_confluent_need_no_import() {
    let text =
        r#"syntax = "proto3"; message A { int32 n = 1 [(confluent.field_meta) = {doc: "d"}]; }"#;
    let imported = format!("{text} import \"confluent/meta.proto\";");
    assert_eq!(
        parse(SchemaType::Protobuf, text).fingerprint(),
        parse(SchemaType::Protobuf, &imported).fingerprint()
    );
}

#[test]
fn a_protobuf_descriptor_is_the_same_schema_as_its_source() {
    let source = parse(SchemaType::Protobuf, PROTO2);
    let descriptor = parse(SchemaType::Protobuf, &source.descriptor().unwrap());
    assert_eq!(descriptor.fingerprint(), source.fingerprint());
    let text = descriptor.text_to_store().unwrap();
    for kept in [
        "piece\\n",
        "default = inf",
        "json_name",
        "stream",
        "GONE = -1",
        "doc: \"d\"",
    ] {
        assert!(text.contains(kept), "{kept} is missing from {text}");
    }
    let line = json!({"count": 3});
    assert_eq!(round_trip(&descriptor, &line, Some("Order.Line")), line);
}

#[test]
fn avro_data_keeps_its_values_as_json() {
    let field = |name: &str, kind: Value| json!({"name": name, "type": kind});
    let fields = [
        field("optional", json!(["null", "string"])),
        field("large", json!("long")),
        field("ratio", json!("double")),
        field(
            "state",
            json!({"type": "enum", "name": "State", "symbols": ["OPEN"]}),
        ),
        field(
            "time",
            json!({"type": "long", "logicalType": "timestamp-millis"}),
        ),
        field("day", json!({"type": "int", "logicalType": "date"})),
        field("key", json!({"type": "string", "logicalType": "uuid"})),
        field("raw", json!("bytes")),
        field(
            "price",
            json!({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}),
        ),
        field(
            "counts",
            json!({"type": "map", "values": {"type": "array", "items": "int"}}),
        ),
        field("next", json!(["null", "Row"])),
    ];
    let schema = json!({"type": "record", "name": "Row", "fields": fields});
    let schema = parse(SchemaType::Avro, &schema.to_string());
    let mut row = json!({
        "optional": "text", "large": i64::MAX, "ratio": 0.1, "state": "OPEN",
        "time": 1_700_000_000_000_i64, "day": 19_000, "key": "123e4567-e89b-12d3-a456-426614174000",
        "raw": "\0\u{ff}", "price": "-12.30", "counts": {"a": [1, 2]}, "next": null,
    });
    row["next"] = row.clone();
    assert_eq!(round_trip(&schema, &row, None), row);
}

#[test]
fn a_long_chain_of_avro_types_is_undecided() {
    let chain = |last: &str| {
        let fields = (0..600).map(|index| {
            let inner = if index == 0 { last.to_owned() } else { format!("T{}", index - 1) };
            let record = json!({"type": "record", "name": format!("T{index}"), "fields": [{"name": "f", "type": inner}]});
            let name = if index == 599 { "shared".to_owned() } else { format!("{last}{index}") };
            json!({"name": name, "type": ["null", record], "default": null})
        });
        let schema = json!({"type": "record", "name": "Root", "fields": Vec::from_iter(fields)});
        parse(SchemaType::Avro, &schema.to_string())
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let comparing = thread.spawn(move || chain("long").problems_reading(&chain("int")));
    let problems = comparing.unwrap().join().unwrap();
    assert!(problems[0].ends_with("(UNDECIDED)"), "{problems:?}");
}

#[test]
fn avro_values_have_the_bytes_of_the_specification() {
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":4,"scale":2}"#;
    let fixed = r#"{"type":"fixed","name":"F","size":3,"logicalType":"decimal","precision":4}"#;
    let events =
        r#"[{"type":"record","name":"A","fields":[]},{"type":"record","name":"B","fields":[]}]"#;
    let decimals = &format!(r#"{{"type":"array","items":{decimal}}}"#);
    let weight = r#"["null","double",{"type":"map","values":"double"}]"#;
    let cases: [(&str, &str, &[u8]); 12] = [
        // Confluent's serializers write no length if the whole schema is `bytes`.
        (r#""bytes""#, r#""hi""#, b"hi"),
        (decimal, r#""12.34""#, &[4, 210]),
        (decimals, r#"["12.34","0.00"]"#, &[4, 4, 4, 210, 2, 0, 0]),
        (
            weight,
            r#"{"map":{"null":0.0}}"#,
            b"\x04\x02\x08null\0\0\0\0\0\0\0\0\0",
        ),
        (r#"["long","double"]"#, "2.0", &[2, 0, 0, 0, 0, 0, 0, 0, 64]),
        (fixed, r#""-2""#, &[255, 255, 254]),
        (events, r#"{"B":{}}"#, &[2]),
        (r#"["float","long"]"#, "-65", &[2, 129, 1]),
        (r#"["bytes","string"]"#, r#""a""#, &[2, 2, 97]),
        (r#"["bytes","string"]"#, r#"{"bytes":"a"}"#, &[0, 2, 97]),
        (r#""float""#, r#""-Infinity""#, &[0, 0, 128, 255]),
        (
            r#"{"type":"map","values":"null"}"#,
            r#"{"a":null}"#,
            &[2, 2, 97, 0],
        ),
    ];
    for (text, json, expected) in cases {
        let schema = parse(SchemaType::Avro, text);
        let mut bytes = Vec::new();
        schema.encode(json.as_bytes(), None, &mut bytes).unwrap();
        assert_eq!(bytes, expected, "{json}");
        assert_eq!(schema.decode(expected).unwrap(), json);
    }
    for (text, json) in [
        (decimal, "1.234"),
        (decimal, "100"),
        (decimal, r#""1e999999999""#),
        (events, "{}"),
        (r#""long""#, "12.5"),
        (r#""long""#, "9007199254740993.0"),
    ] {
        let encoded = parse(SchemaType::Avro, text).encode(json.as_bytes(), None, &mut Vec::new());
        assert!(encoded.is_err(), "{json}");
    }
}

#[test]
fn an_avro_default_of_another_type_matters_only_where_it_is_needed() {
    let record = |fields: &str| {
        parse(
            SchemaType::Avro,
            &format!(r#"{{"type":"record","name":"R","doc":null,"fields":[{fields}]}}"#),
        )
    };
    let sloppy = record(r#"{"name":"n","type":"string","default":null}"#);
    assert_eq!(
        sloppy.problems_reading(&record(r#"{"name":"n","type":"string"}"#)),
        [""; 0]
    );
    assert_eq!(sloppy.problems_reading(&record("")).len(), 1);
}

#[test]
fn json_data_keeps_its_digits() {
    let schema = parse(SchemaType::Json, "{}");
    let json = "[12345678901234567890123, 1234567890.1234567891]";
    let mut bytes = Vec::new();
    schema.encode(json.as_bytes(), None, &mut bytes).unwrap();
    assert_eq!(schema.decode(&bytes).unwrap(), json);
}

#[test]
fn every_built_in_protobuf_file_compiles() {
    for (name, _) in protobuf::BUILT_IN {
        let schema = parse(SchemaType::Protobuf, &format!("import \"{name}\";"));
        assert!(schema.descriptor().is_some());
    }
}

#[test]
fn one_name_for_two_schemas_is_refused() {
    let definition = |text: &str, subjects: &[&str]| Definition {
        schema_type: SchemaType::Json,
        references: Vec::from_iter(subjects.iter().map(|it| Reference {
            name: "common.json".to_owned(),
            subject: (*it).to_owned(),
            version: 1,
        })),
        text: text.to_owned(),
        ..Definition::default()
    };
    let mut lookup = |it: &Reference| Ok(Arc::new(definition(&it.subject, &[])));
    let error = Schema::parse(&definition("{}", &["true", "false"]), &mut lookup).err();
    assert!(error.unwrap().to_string().contains("two different schemas"));
}

#[test]
fn avro_values_in_the_forms_of_other_tools_are_written_as_they_mean_them() {
    let weight = r#"["null","double",{"type":"map","values":"double"}]"#;
    let cases = [
        (weight, json!({"double": 0.5}), json!(0.5)),
        (weight, json!({"net": 0.5}), json!({"net": 0.5})),
        (r#"["null","long"]"#, json!(12.0), json!(12)),
    ];
    for (text, given, meant) in cases {
        let schema = parse(SchemaType::Avro, text);
        assert_eq!(round_trip(&schema, &given, None), meant);
    }
}

#[test]
fn what_java_drops_from_an_avro_type_without_a_name_makes_no_other_schema() {
    let fingerprint = |text| parse(SchemaType::Avro, text).fingerprint();
    assert_eq!(
        fingerprint(r#"{"type":"array","name":"tag","items":{"type":"bytes","doc":"Packed."}}"#),
        fingerprint(r#"{"type":"array","items":"bytes"}"#)
    );
}

#[test]
fn an_unknown_json_dialect_is_draft_7() {
    let text = r#"{"$schema":"https://example.com/house-style#","items":[{"type":"string"}]}"#;
    let schema = parse(SchemaType::Json, text);
    assert!(schema.encode(br#"["a",1]"#, None, &mut Vec::new()).is_ok());
    assert!(schema.encode(b"[1]", None, &mut Vec::new()).is_err());
}

#[test]
fn a_refusal_names_its_cause() {
    let option = |rest: String| format!(r#"syntax = "proto3"; option (x){rest};"#);
    let angles = option(format!(" = {{{}", "a< /* > */".repeat(200)));
    let strings = option(format!(" = {{{}", "b: '}' a {".repeat(200)));
    let dots = option(".a".repeat(200));
    let postcode = r#"{"properties":{"postcode":{"minimum":null}}}"#;
    let cases = [
        (SchemaType::Protobuf, &*angles, "levels deep"),
        (SchemaType::Protobuf, &*strings, "levels deep"),
        (SchemaType::Protobuf, &*dots, "levels deep"),
        (SchemaType::Protobuf, r#"edition = "2023";"#, "editions"),
        (SchemaType::Json, postcode, "#/properties/postcode"),
    ];
    for (schema_type, text, cause) in cases {
        let definition = Definition {
            schema_type,
            text: text.to_owned(),
            ..Definition::default()
        };
        let error = Schema::parse(&definition, &mut |_| bail!("it has no references")).err();
        let error = format!("{:#}", error.unwrap());
        assert!(error.contains(cause), "{error}");
    }
    let rpc = |index| format!("rpc M{index} (.a.b.A) returns (.a.b.A) {{}}");
    let rpcs = String::from_iter((0..50).map(rpc));
    let service = format!("package a.b; message A {{}} service S {{ {rpcs} }}");
    parse(SchemaType::Protobuf, &service);
    let comments = "// a < b. { \n".repeat(200);
    parse(SchemaType::Protobuf, &format!("{comments}message A {{}}"));
}

#[test]
fn avro_references_may_have_equal_copies_of_a_type() {
    let event = |name, cents: &str| avro_record(name, &[avro_record("Money", &[json!(cents)])]);
    let union = |cents| {
        let texts: [(Value, &[_]); 3] = [
            (event("shop.Paid", "long"), &[]),
            (event("shop.Refunded", cents), &[]),
            (json!(["shop.Paid", "shop.Refunded"]), &[("a", 0), ("b", 1)]),
        ];
        parse_last(SchemaType::Avro, &texts)
    };
    let refund = json!({"shop.Refunded": {"f0": {"f0": 7}}});
    assert_eq!(round_trip(&union("long").unwrap(), &refund, None), refund);
    let error = union("string").err().unwrap().to_string();
    assert_eq!(error, "the type shop.Money has two different definitions");
}

#[test]
fn an_avro_name_is_found_in_its_namespace_and_then_outside_any() {
    let local = avro_record("Place", &[json!("boolean")]);
    let outside = |name| avro_record(name, &[json!("string")]);
    let trip = avro_record("shop.Trip", &[json!("Place"), json!("Address"), local]);
    let texts: [(Value, &[_]); 3] = [
        (outside("Address"), &[]),
        (outside("Place"), &[]),
        (trip, &[("Address", 0), ("Place", 1)]),
    ];
    let schema = parse_last(SchemaType::Avro, &texts).unwrap();
    let trip = json!({"f0": {"f0": true}, "f1": {"f0": "a"}, "f2": {"f0": false}});
    assert_eq!(round_trip(&schema, &trip, None), trip);
    assert_eq!(schema.problems_reading(&schema), [""; 0]);
}

#[test]
fn avro_types_that_are_used_before_their_definitions_have_a_limited_depth() {
    let link = |index| avro_record(&format!("T{index}"), &[json!(format!("T{}", index + 1))]);
    let mut types = Vec::from_iter((0..1_000).map(link));
    types.push(avro_record("T1000", &[]));
    let error = parse_last(SchemaType::Avro, &[(types.into(), &[])]).err();
    assert!(error.unwrap().to_string().contains("levels deep"));
}

#[test]
fn an_avro_schema_is_stored_without_its_comments() {
    let plain = r#"{"type":"enum","name":"E","doc":"/* a */","symbols":["A"],"default":null}"#;
    assert_eq!(parse(SchemaType::Avro, plain).text_to_store(), None);
    let commented = parse(SchemaType::Avro, &format!("/* é */ // b\n{plain}// c"));
    assert_eq!(commented.text_to_store().unwrap().trim(), plain);
}

#[test]
fn a_relative_json_reference_is_that_of_its_own_schema() {
    let id = |kind: &str| {
        let own = json!({"$ref": "id.json#/definitions/id"});
        json!({"allOf": [own], "definitions": {"id": {"type": kind}}})
    };
    let event = |name: &str| json!({"properties": {name: {"$ref": "id.json"}}});
    let both = json!({"allOf": [{"$ref": "billing.json"}, {"$ref": "shop.json"}]});
    let texts: [(Value, &[_]); 5] = [
        (id("integer"), &[]),
        (id("string"), &[]),
        (event("bill"), &[("id.json", 0)]),
        (event("order"), &[("id.json", 1)]),
        (both, &[("billing.json", 2), ("shop.json", 3)]),
    ];
    let schema = parse_last(SchemaType::Json, &texts).unwrap();
    let accepts = |json: &str| {
        schema
            .encode(json.as_bytes(), None, &mut Vec::new())
            .is_ok()
    };
    assert!(accepts(r#"{"bill": 1, "order": "a"}"#));
    assert!(!accepts(r#"{"bill": "a"}"#));
    assert!(!accepts(r#"{"order": 1}"#));
}

#[test]
fn json_schemas_that_only_java_accepts_keep_their_meaning() {
    let draft_4 = "http://json-schema.org/draft-04/schema#";
    let draft_2020 = "https://json-schema.org/draft/2020-12/schema";
    let title = json!({"$id": "#/properties/title", "examples": "a", "type": "string"});
    let cases = [
        (json!({"pattern": r"^[\w-.]+$"}), r#""a-.""#, r#""a,""#),
        (json!({"pattern": r"^[\\d-f]$"}), r#""e""#, r#""-""#),
        (json!({"pattern": "(?i)^eur$"}), r#""EUR""#, r#""USD""#),
        (
            json!({"patternProperties": {r"^[\w-.]+$": false}}),
            r#"{"a,":1}"#,
            r#"{"a-":1}"#,
        ),
        (json!({"format": "date"}), r#""2026-01-31""#, r#""soon""#),
        (json!({"required": ["a", "a"]}), r#"{"a":1}"#, "{}"),
        (
            json!({"$schema": draft_4, "required": [], "enum": [1, 1]}),
            "1",
            "2",
        ),
        (
            json!({"$schema": draft_2020, "properties": {"title": title}}),
            r#"{"title":"a"}"#,
            r#"{"title":1}"#,
        ),
    ];
    for (text, valid, invalid) in cases {
        let schema = parse(SchemaType::Json, &text.to_string());
        let accepts = |json: &str| {
            schema
                .encode(json.as_bytes(), None, &mut Vec::new())
                .is_ok()
        };
        assert!(accepts(valid) && !accepts(invalid), "{text}");
    }
}

#[test]
fn a_descriptor_brings_no_text_to_the_parser() {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use prost_reflect::prost::Message;
    let source = "message A { optional int32 n = 1 [deprecated = true]; }";
    let file = protox::file::File::from_source("a.proto", source).unwrap();
    let definition = Definition {
        schema_type: SchemaType::Protobuf,
        text: BASE64_STANDARD.encode(file.file_descriptor_proto().encode_to_vec()),
        ..Definition::default()
    };
    let error = Schema::parse(&definition, &mut |_| bail!("it has no references")).err();
    assert!(error.unwrap().to_string().contains("uninterpreted option"));
}
