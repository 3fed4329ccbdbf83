//! Converts a message to and from JSON. The standard form has no place for an `Any` of an unknown
//! type, or for a time that is out of range. Such a message is printed as its fields.

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage,
    SerializeOptions, Value,
};
use serde_json::{Map, Value as Json, json};

const ANY: &str = "google.protobuf.Any";

/// It also takes an `Any` as its fields.
pub(super) fn parse(descriptor: &MessageDescriptor, json: &Json) -> Result<DynamicMessage> {
    DynamicMessage::deserialize(descriptor.clone(), json).or_else(|error| {
        let by_fields = json.as_object().and_then(|it| parse_fields(descriptor, it));
        by_fields.with_context(|| error.to_string())
    })
}

fn parse_fields(
    descriptor: &MessageDescriptor,
    members: &Map<String, Json>,
) -> Option<DynamicMessage> {
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, json) in members {
        let field = (descriptor.get_field_by_name(name))
            .or_else(|| descriptor.get_field_by_json_name(name))?;
        let value = match (descriptor.full_name(), field.kind()) {
            (ANY, Kind::String) => Value::String(json.as_str()?.to_owned()),
            (ANY, _) => Value::Bytes(BASE64_STANDARD.decode(json.as_str()?).ok()?.into()),
            _ => {
                let alone = DynamicMessage::deserialize(descriptor.clone(), json!({name: json}));
                match alone {
                    Ok(alone) if !alone.has_field(&field) => continue,
                    Ok(alone) => alone.get_field(&field).into_owned(),
                    Err(_) => parse_messages(&field, json)?,
                }
            }
        };
        let mut rivals = field
            .containing_oneof()
            .into_iter()
            .flat_map(|it| Vec::from_iter(it.fields()));
        if message.has_field(&field) || rivals.any(|it| message.has_field(&it)) {
            return None;
        }
        message.try_set_field(&field, value).ok()?;
    }
    Some(message)
}

/// The value of a field that has a message, or a list or a map of them.
fn parse_messages(field: &FieldDescriptor, json: &Json) -> Option<Value> {
    let descriptor = field.kind().as_message()?.clone();
    let one = |json: &Json| parse(&descriptor, json).ok();
    if field.is_map() {
        let entries = json.as_object()?.iter().map(|(key, value)| {
            let entry = one(&json!({"key": key, "value": value}))?;
            let key = entry.get_field_by_number(1)?.into_owned().into_map_key()?;
            Some((key, entry.get_field_by_number(2)?.into_owned()))
        });
        entries.collect::<Option<_>>().map(Value::Map)
    } else if field.is_list() {
        let items = json
            .as_array()?
            .iter()
            .map(|it| one(it).map(Value::Message));
        items.collect::<Option<_>>().map(Value::List)
    } else {
        one(json).map(Value::Message)
    }
}

pub(super) fn print(message: &DynamicMessage) -> Result<String> {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let options = options.skip_default_fields(false);
    let mut json = serde_json::Serializer::new(Vec::new());
    if message.serialize_with_options(&mut json, &options).is_ok() {
        return Ok(String::from_utf8(json.into_inner())?);
    }
    let mut members = Vec::new();
    // Java prints an empty one as `{}`.
    let is_any = message.descriptor().full_name() == ANY;
    for field in message.descriptor().fields() {
        if !field.supports_presence() && !is_any || message.has_field(&field) {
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
