//! Converts a message to and from JSON. The standard form has no place for an `Any` of an unknown
//! type, or for a time that is out of range. Such a message is printed as its fields.

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor,
    ReflectMessage, SerializeOptions, Value,
};
use serde_json::{Map, Value as Json, json};

const ANY: &str = "google.protobuf.Any";
/// The library limits the depth of a message, but begins again in each `Any`.
const ANY_DEPTH_MAX: usize = 8;

/// What the members of printed objects are named after.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Naming {
    Field,
    Json,
}

impl Naming {
    /// A parser takes a field's name for another field if that has it as its JSON name.
    pub(super) fn for_pool(pool: &DescriptorPool) -> Naming {
        let is_ambiguous = |message: MessageDescriptor| {
            let other = |field: FieldDescriptor| {
                message
                    .get_field_by_json_name(field.name())
                    .filter(|it| *it != field)
            };
            message.fields().any(|it| other(it).is_some())
        };
        if pool.all_messages().any(is_ambiguous) {
            Naming::Json
        } else {
            Naming::Field
        }
    }
}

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
    let standard = |json| DynamicMessage::deserialize(descriptor.clone(), json).ok();
    let is_any = descriptor.full_name() == ANY;
    let is_plain =
        |(name, json): &(String, Json)| !is_any && standard(json!({name: json})).is_some();
    let (plain, others): (Map<_, _>, Map<_, _>) = members.clone().into_iter().partition(is_plain);
    let mut message = if is_any {
        DynamicMessage::new(descriptor.clone())
    } else {
        standard(plain.into())?
    };
    for (name, json) in &others {
        let field = (descriptor.get_field_by_json_name(name))
            .or_else(|| descriptor.get_field_by_name(name))?;
        let value = match field.kind() {
            Kind::String if is_any => Value::String(json.as_str()?.to_owned()),
            Kind::Bytes if is_any => {
                Value::Bytes(BASE64_STANDARD.decode(json.as_str()?).ok()?.into())
            }
            _ => parse_messages(&field, json)?,
        };
        let oneof = field.containing_oneof();
        let has_rival = oneof.is_some_and(|it| it.fields().any(|it| message.has_field(&it)));
        if has_rival || message.has_field(&field) {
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

/// Whether it has at most so many of `Any` inside each other.
fn is_shallow(message: &DynamicMessage, depth: usize) -> bool {
    let descriptor = message.descriptor();
    if descriptor.full_name() == ANY {
        let packed = || {
            let url = message.get_field_by_number(1)?;
            let name = url.as_str()?.rsplit('/').next()?;
            let inner = descriptor.parent_pool().get_message_by_name(name)?;
            let bytes = message.get_field_by_number(2)?.as_bytes()?.clone();
            DynamicMessage::decode(inner, bytes).ok()
        };
        return depth > 0 && packed().is_none_or(|it| is_shallow(&it, depth - 1));
    }
    let fits = |it: &Value| it.as_message().is_none_or(|it| is_shallow(it, depth));
    let mut values = (message.fields().map(|it| it.1)).chain(message.extensions().map(|it| it.1));
    values.all(|value| match value {
        Value::List(items) => items.iter().all(fits),
        Value::Map(entries) => entries.values().all(fits),
        other => fits(other),
    })
}

pub(super) fn print(message: &DynamicMessage, naming: Naming) -> Result<String> {
    let options = SerializeOptions::new().use_proto_field_name(naming == Naming::Field);
    let options = options.skip_default_fields(false);
    let mut json = serde_json::Serializer::new(Vec::new());
    if is_shallow(message, ANY_DEPTH_MAX)
        && message.serialize_with_options(&mut json, &options).is_ok()
    {
        return Ok(String::from_utf8(json.into_inner())?);
    }
    let mut members = Vec::new();
    // Java prints an empty one as `{}`.
    let is_any = message.descriptor().full_name() == ANY;
    for field in message.descriptor().fields() {
        if !field.supports_presence() && !is_any || message.has_field(&field) {
            let value = print_value(&message.get_field(&field), &field.kind(), naming)?;
            let name = match naming {
                Naming::Field => field.name(),
                Naming::Json => field.json_name(),
            };
            members.push(format!("{}:{value}", json!(name)));
        }
    }
    for (extension, value) in message.extensions() {
        let value = print_value(value, &extension.kind(), naming)?;
        members.push(format!("{}:{value}", json!(extension.json_name())));
    }
    Ok(format!("{{{}}}", members.join(",")))
}

fn print_value(value: &Value, kind: &Kind, naming: Naming) -> Result<String> {
    let scalar = match value {
        Value::Message(message) => return print(message, naming),
        Value::List(items) => {
            let items: Result<Vec<_>> = items
                .iter()
                .map(|it| print_value(it, kind, naming))
                .collect();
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
                members.push(format!(
                    "{}:{}",
                    json!(key),
                    print_value(value, &kind, naming)?
                ));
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
