//! What Confluent's classes accept, find and print, and the libraries alone do not.

use super::*;

fn parse_protobuf(files: &[(&str, &str)]) -> Result<Schema> {
    let definition = |index: usize| Definition {
        schema_type: SchemaType::Protobuf,
        references: Vec::from_iter(index.checked_sub(1).map(|index| Reference {
            name: files[index].0.to_owned(),
            subject: index.to_string(),
            version: 1,
        })),
        text: format!("syntax = \"proto3\"; {}", files[index].1),
        ..Definition::default()
    };
    let mut lookup = |it: &Reference| Ok(Arc::new(definition(it.subject.parse()?)));
    Schema::parse(&definition(files.len() - 1), &mut lookup)
}

#[test]
fn a_type_is_visible_through_public_imports_in_a_row_and_through_no_others() {
    let chain = |kind: &str| {
        parse_protobuf(&[
            ("a", "message A { int32 n = 1; }"),
            ("b", &format!("import {kind} \"a\";")),
            ("c", "import public \"b\";"),
            ("d", "import public \"c\";"),
            ("own", "import \"d\"; message Own { A a = 1; }"),
        ])
    };
    let value = json!({"a": {"n": 1}});
    assert_eq!(round_trip(&chain("public").unwrap(), &value, None), value);
    assert!(chain("").is_err());
}

#[test]
fn protobuf_fields_may_differ_only_in_case_or_underscores() {
    let fields = "bool deleted = 1; string __deleted = 2; optional int32 a_b = 3; int32 aB = 4;";
    let schema = parse_protobuf(&[("own", &format!("message Row {{ {fields} }}"))]).unwrap();
    let value = json!({"deleted": true, "__deleted": "yes", "a_b": 1, "aB": 2});
    assert_eq!(round_trip(&schema, &value, None), value);
    let defaults = json!({"deleted": false, "__deleted": "", "aB": 0});
    assert_eq!(round_trip(&schema, &json!({}), None), defaults);
    let proto2 =
        "syntax = 'proto2'; message Row { optional int32 id = 1; optional int32 _id = 2; }";
    let proto2 = parse(SchemaType::Protobuf, proto2);
    assert_eq!(round_trip(&proto2, &json!({}), None), json!({}));
    let from_descriptor = parse(SchemaType::Protobuf, &schema.descriptor().unwrap());
    assert_eq!(from_descriptor.fingerprint(), schema.fingerprint());
    let text = from_descriptor.text_to_store().unwrap();
    assert!(
        text.contains("\"proto3\"") && text.contains("  bool deleted = 1;"),
        "{text}"
    );
}

#[test]
fn a_field_without_a_standard_json_form_does_not_hide_its_record() {
    let text = r#"import "google/protobuf/any.proto"; import "google/protobuf/timestamp.proto";
        message Event { int64 id = 1; google.protobuf.Any any = 2;
                        repeated google.protobuf.Timestamp times = 3; }"#;
    let schema = parse_protobuf(&[("own", text)]).unwrap();
    let payload =
        b"\0\x08\x07\x12\x08\x0a\x03a/b\x12\x01x\x1a\0\x1a\x07\x08\x80\x80\x80\x80\x80\x20";
    let times = json!(["1970-01-01T00:00:00Z", {"seconds": "1099511627776", "nanos": 0}]);
    assert_eq!(
        serde_json::from_str::<Value>(&schema.decode(payload).unwrap()).unwrap(),
        json!({"id": "7", "any": {"type_url": "a/b", "value": "eA=="}, "times": times})
    );
    let avro = avro_record("Row", &[json!("string"), json!("int")]);
    let decoded = parse(SchemaType::Avro, &avro.to_string()).decode(b"\x04a\xff\x02");
    assert_eq!(decoded.unwrap(), "{\"f0\":\"a\u{fffd}\",\"f1\":1}");
}

#[test]
fn a_protobuf_file_has_the_outline_of_its_normal_form() {
    let outline = |text: &str| {
        let definition = Definition {
            schema_type: SchemaType::Protobuf,
            text: text.to_owned(),
            ..Definition::default()
        };
        definition.outline()
    };
    for text in [PROTO2, EVENT] {
        let descriptor = parse(SchemaType::Protobuf, text).descriptor().unwrap();
        let schema = parse(SchemaType::Protobuf, &descriptor);
        let commented = format!("// int32 a = 1;\n/* message B {{}} */{text}");
        assert_eq!(
            outline(schema.text_to_store().unwrap()),
            outline(&commented)
        );
    }
    assert_ne!(outline(PROTO2), outline(&PROTO2.replace("weight", "mass")));
}

#[test]
fn only_the_rows_of_a_converter_may_renumber_their_fields() {
    for (name, count) in [("Value", 0), ("Customer", 1)] {
        let row = |fields: &str| {
            parse_protobuf(&[(
                "own",
                &format!("message {name} {{ int32 id = 1; {fields} }}"),
            )])
            .unwrap()
        };
        let old = row("string __deleted = 2;");
        let new = row("string email = 2; string __deleted = 3;");
        assert_eq!(new.problems_reading(&old).len(), count);
        assert_eq!(old.problems_reading(&new).len(), count);
        let swapped = row("string __deleted = 2; string email = 3;");
        assert_eq!(swapped.problems_reading(&new).len(), 2);
    }
}

#[test]
fn a_field_may_leave_its_oneof_but_not_vanish_from_it() {
    let message = |fields: &str| {
        parse_protobuf(&[(
            "own",
            &format!("message M {{ oneof o {{ int32 a = 1; {fields} }}"),
        )])
        .unwrap()
    };
    let old = message("int32 b = 2; }");
    assert_eq!(message("} int32 b = 2;").problems_reading(&old).len(), 0);
    assert_eq!(message("}").problems_reading(&old).len(), 1);
}

#[test]
fn options_that_confluent_accepts_are_accepted() {
    for text in [
        "message A { extensions 1000 [verification = UNVERIFIED]; }",
        r#"message A { optional int32 a = 1 [(.confluent.field_meta) = {doc: "x"}]; }"#,
        r#"package io.confluent.shop;
           message A { option (confluent.message_meta) = {rules: [{name: "n", expr: "true"}]}; }"#,
        r#"import "confluent/type/variant.proto";"#,
        r#"package shop; import "google/protobuf/descriptor.proto";
           message Note { extensions 5 to 9; extend Note { optional int32 inner = 5; } }
           extend Note { repeated int32 outer = 6; }
           extend google.protobuf.MessageOptions { optional Note note = 50000; }
           message A { option (note) = {[Note.inner]: 1, [outer]: [2]}; }"#,
    ] {
        let schema = parse(SchemaType::Protobuf, text);
        let again = parse(SchemaType::Protobuf, &schema.descriptor().unwrap());
        assert_eq!(schema.fingerprint(), again.fingerprint());
    }
}

#[test]
fn a_schema_has_the_fingerprint_of_the_form_that_java_sends() {
    let avro = [
        r#"{"type": "record", "name": "R", "aliases": [], "doc": "",
            "fields": [{"name": "f", "type": "float", "default": 1, "aliases": []}]}"#,
        r#"{"type":"record","name":"R","fields":[{"name":"f","type":"float","default":1.0}]}"#,
    ];
    let protobuf = [
        r#"package io.confluent.shop; import "confluent/meta.proto";
           enum E { option (confluent.enum_meta) = {doc: "d"};
                    Z = 0; B = 13; A = 2; reserved 14; reserved 9 to 11; }"#,
        r#"package io.confluent.shop; import "confluent/meta.proto";
           enum E { option (.confluent.enum_meta) = {doc: "d"};
                    reserved 9 to 11, 14; Z = 0; A = 2; B = 13; }"#,
    ];
    let aliased = [
        r#"{"type": "error", "name": "a.R", "aliases": ["b.X", "a.Y"], "fields": []}"#,
        r#"{"type":"record","name":"R","namespace":"a","fields":[],"aliases":["Y","b.X"]}"#,
    ];
    for (kind, texts) in [
        (SchemaType::Avro, avro),
        (SchemaType::Avro, aliased),
        (SchemaType::Protobuf, protobuf),
    ] {
        let [file, sent] = texts.map(|it| parse(kind, it).fingerprint());
        assert_eq!(file, sent, "{kind:?}");
    }
}

#[test]
fn changes_that_confluent_accepts_and_that_misread_nothing_are_accepted() {
    for (old, new) in [
        ("int32 a = 1;", "repeated int32 a = 1;"),
        (
            "int32 code = 1;",
            "int32 deprecated_code = 1; int32 code = 3;",
        ),
        (
            "oneof o { int32 a = 1; int32 b = 2; }",
            "oneof p { int32 a = 1; }",
        ),
    ] {
        let parse = |it| parse_protobuf(&[("own", &format!("message M {{ {it} }}"))]).unwrap();
        assert_eq!(parse(new).problems_reading(&parse(old)), [""; 0]);
    }
    let [old, new] = [4, 7].map(|draft| {
        let dialect = format!("http://json-schema.org/draft-0{draft}/schema#");
        let schema = json!({"$schema": dialect, "contentMediaType": "application/json"});
        parse(SchemaType::Json, &schema.to_string())
    });
    assert_eq!(new.problems_reading(&old), [""; 0]);
}

#[test]
fn an_integer_keeps_its_branch_of_a_union() {
    let schema = parse(SchemaType::Avro, r#"["long", "int"]"#);
    for (payload, json) in [([0, 14], "7"), ([2, 14], r#"{"int":7}"#)] {
        assert_eq!(schema.decode(&payload).unwrap(), json);
        let mut bytes = Vec::new();
        schema.encode(json.as_bytes(), None, &mut bytes).unwrap();
        assert_eq!(bytes, payload);
    }
}

#[test]
fn an_any_of_an_unknown_type_is_written_as_it_is_printed() {
    let text = r#"import "google/protobuf/any.proto";
        message Event { int64 id = 1; repeated google.protobuf.Any list = 2;
                        map<int32, google.protobuf.Any> map = 3;
                        oneof body { google.protobuf.Any any = 4; int32 number = 5; } }"#;
    let schema = parse_protobuf(&[("own", text)]).unwrap();
    let any = json!({"type_url": "a/b", "value": "eA=="});
    let value = json!({"id": "7", "list": [{}, any], "map": {"3": any}, "any": {}});
    assert_eq!(round_trip(&schema, &value, None), value);
    for wrong in [r#"{"any": {}, "number": 1}"#, r#"{"any": {"other": "x"}}"#] {
        assert!(
            schema
                .encode(wrong.as_bytes(), None, &mut Vec::new())
                .is_err()
        );
    }
}

#[test]
fn a_file_with_only_a_public_import_has_the_messages_of_that_file() {
    let files = [
        ("a", "message A {} message B { int32 n = 1; }"),
        ("own", "import public \"a\";"),
    ];
    let schema = parse_protobuf(&files).unwrap();
    assert_eq!(schema.decode(b"\x02\x02\x08\x07").unwrap(), r#"{"n":7}"#);
    let value = json!({"n": 7});
    assert_eq!(round_trip(&schema, &value, Some("B")), value);
}

#[test]
fn json_keywords_mean_what_they_mean_to_the_serializers() {
    let accepts = |schema: Value, value: &str| {
        let schema = parse(SchemaType::Json, &schema.to_string());
        (schema.encode(value.as_bytes(), None, &mut Vec::new())).is_ok()
    };
    for (dialect, is_applied) in [
        ("http://json-schema.org/draft-07/schema#", true),
        ("https://json-schema.org/draft/2020-12/schema", false),
    ] {
        let schema = json!({"$schema": dialect, "dependencies": {"a": ["b"]}});
        assert_eq!(accepts(schema, r#"{"a": 1}"#), !is_applied);
    }
    let named = json!({
        "$schema": "http://json-schema.org/draft-04/schema#",
        "properties": {"a": {"id": "shop.A", "items": {"$ref": "#/definitions/N"}}},
        "definitions": {"N": {"type": "integer"}},
    });
    assert!(accepts(named.clone(), r#"{"a": [1]}"#));
    assert!(!accepts(named, r#"{"a": ["x"]}"#));
}

#[test]
fn what_is_printed_is_written_as_the_same_bytes() {
    let event = |name: &str| json!({"type": "record", "name": name, "fields": []});
    let events = json!([event("a.Event"), event("Event")]).to_string();
    let not_a_number = [&[2][..], &f64::NAN.to_le_bytes()].concat();
    let renamed = r#"syntax = "proto3";
        message M { string name = 1 [json_name = "old"]; string title = 2 [json_name = "name"]; }"#;
    let extended = r#"import "google/protobuf/any.proto";
        message M { optional google.protobuf.Any any = 1; extensions 5; }
        extend M { optional string note = 5; }"#;
    for (kind, text, payload) in [
        (SchemaType::Avro, events.as_str(), &b"\x02"[..]),
        (SchemaType::Avro, r#"["string", "double"]"#, &not_a_number),
        (SchemaType::Avro, r#"["double", "bytes"]"#, b"\x02\x06NaN"),
        (SchemaType::Protobuf, renamed, b"\0\x0a\x01a\x12\x01b"),
        (
            SchemaType::Protobuf,
            extended,
            b"\0\x0a\x05\x0a\x03a/b\x2a\x01n",
        ),
    ] {
        let schema = parse(kind, text);
        let json = schema.decode(payload).unwrap();
        let mut bytes = Vec::new();
        schema.encode(json.as_bytes(), None, &mut bytes).unwrap();
        assert_eq!(bytes, payload, "{json}");
    }
}

#[test]
fn an_any_with_too_many_inside_it_is_not_unpacked() {
    use prost_reflect::prost::encoding::bytes;
    let text = r#"import "google/protobuf/any.proto"; message M { google.protobuf.Any any = 1; }"#;
    let schema = parse_protobuf(&[("own", text)]).unwrap();
    let mut message = Vec::new();
    for depth in 1..20 {
        let mut any = Vec::new();
        bytes::encode(1, &b"type.googleapis.com/M".to_vec(), &mut any);
        bytes::encode(2, &std::mem::take(&mut message), &mut any);
        bytes::encode(1, &any, &mut message);
        let json = schema.decode(&[&[0][..], &message].concat()).unwrap();
        assert_eq!(json.contains("@type"), depth <= 8, "{depth}");
    }
}

#[test]
fn schemas_that_differ_in_a_string_or_a_last_digit_are_different() {
    let with_default = |default: &str| {
        format!(
            r#"package p; extend M {{ optional string note = 5; }}
               message M {{ optional string s = 1 [default = "{default}"]; extensions 5; }}"#
        )
    };
    let bounds = ["99999999999.99999998", "99999999999.99999999"];
    for (kind, texts) in [
        (
            SchemaType::Protobuf,
            ["[note]: x", "[p.note]: x"].map(with_default),
        ),
        (
            SchemaType::Json,
            bounds.map(|it| format!(r#"{{"maximum": {it}}}"#)),
        ),
    ] {
        let [one, other] = texts.map(|it| parse(kind, &it).fingerprint());
        assert_ne!(one, other, "{kind:?}");
    }
}
