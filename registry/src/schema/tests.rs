//! Parses schemas of each format, and converts their data.

use super::*;
use serde_json::json;

fn parse(schema_type: SchemaType, text: &str) -> Schema {
    let definition = Definition {
        schema_type,
        references: Vec::new(),
        text: text.to_owned(),
        ..Definition::default()
    };
    Schema::parse(&definition, &mut |_| bail!("it has no references")).unwrap()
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

#[test]
fn a_protobuf_descriptor_is_the_same_schema_as_its_source() {
    let source = parse(SchemaType::Protobuf, PROTO2);
    let descriptor = parse(SchemaType::Protobuf, &source.descriptor().unwrap());
    assert_eq!(descriptor.fingerprint(), source.fingerprint());
    let text = descriptor.source_of_descriptor().unwrap();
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
    let comments = "// a < b. { \n".repeat(200);
    parse(SchemaType::Protobuf, &format!("{comments}message A {{}}"));
}
