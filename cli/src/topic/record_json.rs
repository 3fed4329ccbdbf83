//! The JSON form of a record, which `topic consume` prints and `topic produce` reads.

use super::batches::Fetched;
use anyhow::{Context, Result, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

const FIELDS: [&str; 8] = [
    "topic",
    "partition",
    "offset",
    "timestamp",
    "key",
    "value",
    "headers",
    "delivery_count",
];

/// Where a fetched record comes from.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) topic: &'a str,
    pub(super) partition: i32,
    /// Only a share group counts deliveries.
    pub(super) delivery_count: Option<i16>,
}

pub(super) struct JsonRecord {
    pub(super) partition: Option<i32>,
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) value: Option<Vec<u8>>,
    pub(super) headers: Vec<JsonHeader>,
}

pub(super) struct JsonHeader {
    pub(super) key: String,
    pub(super) value: Option<Vec<u8>>,
}

pub(super) fn encode(origin: Origin<'_>, fetched: &Fetched<'_>) -> Value {
    let headers = fetched.record.headers.clone();
    let headers = headers.map(|it| json!({"key": it.key, "value": encode_bytes(it.value)}));
    let mut object = json!({
        "topic": origin.topic,
        "partition": origin.partition,
        "offset": fetched.offset,
        "timestamp": fetched.timestamp,
        "key": encode_bytes(fetched.record.key),
        "value": encode_bytes(fetched.record.value),
        "headers": Vec::from_iter(headers),
    });
    if let Some(count) = origin.delivery_count {
        object["delivery_count"] = json!(count);
    }
    object
}

/// A missing or misspelled `value` is an error, because it would otherwise become a tombstone.
pub(super) fn decode(line: &[u8]) -> Result<JsonRecord> {
    let record: Value = serde_json::from_slice(line).map_err(|error| {
        anyhow!(
            "invalid JSON at column {}; write one object on each line",
            error.column()
        )
    })?;
    check_fields(&record, &FIELDS)?;
    let value = record
        .get("value")
        .context("`value` is missing; write null for a tombstone")?;
    let headers = match &record["headers"] {
        Value::Null => &[][..],
        Value::Array(headers) => headers,
        _ => bail!("`headers` must be a list of objects with `key` and `value`"),
    };
    let headers = headers.iter().map(decode_header).collect::<Result<_>>();
    Ok(JsonRecord {
        partition: record["partition"]
            .as_i64()
            .and_then(|it| it.try_into().ok()),
        timestamp: record["timestamp"].as_i64().filter(|it| *it >= 0),
        key: decode_bytes(&record["key"]).context("`key`")?,
        value: decode_bytes(value).context("`value`")?,
        headers: headers.context("`headers`")?,
    })
}

fn decode_header(header: &Value) -> Result<JsonHeader> {
    check_fields(header, &["key", "value"])?;
    let key = header["key"].as_str().context("`key` must be a string")?;
    Ok(JsonHeader {
        key: key.to_owned(),
        value: decode_bytes(&header["value"]).context("`value`")?,
    })
}

fn check_fields(object: &Value, known: &[&str]) -> Result<()> {
    let object = object.as_object().context("expected a JSON object")?;
    match object.keys().find(|it| !known.contains(&it.as_str())) {
        Some(name) => bail!("`{name}` is not one of the fields {}", known.join(", ")),
        None => Ok(()),
    }
}

/// Null, a string, or `{"base64": ...}` for bytes that are not UTF-8.
fn encode_bytes(bytes: Option<&[u8]>) -> Value {
    bytes.map_or(Value::Null, |bytes| match str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({"base64": BASE64_STANDARD.encode(bytes)}),
    })
}

fn decode_bytes(value: &Value) -> Result<Option<Vec<u8>>> {
    match (value, value["base64"].as_str()) {
        (Value::Null, _) => Ok(None),
        (Value::String(text), _) => Ok(Some(text.clone().into_bytes())),
        (Value::Object(fields), Some(text)) if fields.len() == 1 => BASE64_STANDARD
            .decode(text)
            .map(Some)
            .context("invalid base64"),
        _ => bail!(r#"expected null, a string or {{"base64": "..."}}"#),
    }
}
