//! Parses schemas of each format, and converts their data.

use super::*;
use serde_json::json;

fn parse(schema_type: SchemaType, text: &str) -> Schema {
    let definition = Definition {
        schema_type,
        references: Vec::new(),
        text: text.to_owned(),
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
    let cases: [(&str, &str, &[u8]); 9] = [
        (decimal, r#""12.34""#, &[4, 4, 210]),
        (decimal, r#""0.00""#, &[2, 0]),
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
    };
    let mut lookup = |it: &Reference| Ok(Arc::new(definition(&it.subject, &[])));
    let error = Schema::parse(&definition("{}", &["true", "false"]), &mut lookup).err();
    assert!(error.unwrap().to_string().contains("two different schemas"));
}
