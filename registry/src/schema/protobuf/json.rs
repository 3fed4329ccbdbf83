//! Prints a message as JSON. The standard form has no place for an `Any` of an unknown type, or for
//! a time that is out of range. Such a message is printed as its fields.

use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{DynamicMessage, Kind, MapKey, ReflectMessage, SerializeOptions, Value};
use serde_json::json;

pub(super) fn print(message: &DynamicMessage) -> Result<String> {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let options = options.skip_default_fields(false);
    let mut json = serde_json::Serializer::new(Vec::new());
    if message.serialize_with_options(&mut json, &options).is_ok() {
        return Ok(String::from_utf8(json.into_inner())?);
    }
    let mut members = Vec::new();
    for field in message.descriptor().fields() {
        if !field.supports_presence() || message.has_field(&field) {
            let value = print_value(&message.get_field(&field), &field.kind())?;
            members.push(format!("{}:{value}", json!(field.name())));
        }
    }
    Ok(format!("{{{}}}", members.join(",")))
}

fn print_value(value: &Value, kind: &Kind) -> Result<String> {
    let scalar = match value {
        Value::Message(message) => return print(message),
        Value::List(items) => {
            let items: Result<Vec<_>> = items.iter().map(|it| print_value(it, kind)).collect();
            return Ok(format!("[{}]", items?.join(",")));
        }
        Value::Map(entries) => {
            let kind =
                (kind.as_message()).map_or(Kind::Bytes, |it| it.map_entry_value_field().kind());
            let mut members = Vec::new();
            for (key, value) in entries {
                let key = match key {
                    MapKey::String(text) => text.clone(),
                    other => Value::from(other.clone()).to_string(),
                };
                members.push(format!("{}:{}", json!(key), print_value(value, &kind)?));
            }
            return Ok(format!("{{{}}}", members.join(",")));
        }
        Value::EnumNumber(number) => (kind.as_enum().and_then(|it| it.get_value(*number)))
            .map_or(json!(number), |it| json!(it.name())),
        Value::Bool(flag) => json!(flag),
        Value::I32(number) => json!(number),
        Value::U32(number) => json!(number),
        Value::I64(number) => json!(number.to_string()),
        Value::U64(number) => json!(number.to_string()),
        Value::F32(number) if number.is_finite() => return Ok(serde_json::to_string(number)?),
        Value::F64(number) if number.is_finite() => json!(number),
        Value::F32(number) => json!(number.to_string().replace("inf", "Infinity")),
        Value::F64(number) => json!(number.to_string().replace("inf", "Infinity")),
        Value::String(text) => json!(text),
        Value::Bytes(bytes) => json!(BASE64_STANDARD.encode(bytes)),
    };
    Ok(scalar.to_string())
}
