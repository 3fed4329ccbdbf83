//! The JSON form of a record, which `topic consume` prints and `topic produce` reads.
//!
//! `mirror reverse` saves records with the same fields, but with keys and values in Base64. The
//! field `encoding` tells the two apart. Release 0.4.0 wrote it in neither.

use anyhow::{Context, Result, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::ValueEnum;
use kafka_client::records::Fetched;
use serde_json::{Value, json};

const FIELDS: [&str; 9] = [
    "topic",
    "partition",
    "offset",
    "timestamp",
    "key",
    "value",
    "headers",
    "delivery_count",
    "encoding",
];

/// What the strings of keys, values and header values hold.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Encoding {
    Text,
    Base64,
}

/// What a line shows about its [`Encoding`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// It says so itself, or reads the same in both.
    Irrelevant,
    /// `mirror reverse` cannot have saved it.
    Text,
    /// It has the fields of a saved record, and each of its strings is valid Base64.
    Ambiguous,
}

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
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
}

pub(super) fn encode(origin: Origin<'_>, fetched: &Fetched<'_>) -> Value {
    let headers = fetched.record.headers.clone();
    let headers = headers
        .map(|it| json!({"key": encode_bytes(Some(it.key)), "value": encode_bytes(it.value)}));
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
    if evidence(&object) == Evidence::Ambiguous {
        object["encoding"] = json!("text");
    }
    object
}

pub(super) fn evidence(record: &Value) -> Evidence {
    if record.get("encoding").is_some() {
        return Evidence::Irrelevant;
    }
    let headers = record["headers"].as_array().into_iter().flatten();
    let values = [&record["key"], &record["value"]].into_iter();
    let values = values.chain(headers.map(|it| &it["value"]));
    let mut values = values.filter(|it| !it.is_null() && *it != "").peekable();
    let is_base64 = |it: &Value| {
        it.as_str()
            .is_some_and(|it| BASE64_STANDARD.decode(it).is_ok())
    };
    let has_origin = record.get("topic").is_some() && record.get("offset").is_some();
    if values.peek().is_none() {
        Evidence::Irrelevant
    } else if has_origin && record.get("delivery_count").is_none() && values.all(is_base64) {
        Evidence::Ambiguous
    } else {
        Evidence::Text
    }
}

pub(super) fn parse(line: &[u8]) -> Result<Value> {
    serde_json::from_slice(line).map_err(|error| {
        anyhow!(
            "invalid JSON at column {}; write one object on each line",
            error.column()
        )
    })
}

/// `encoding` applies unless the record names its own. A missing or misspelled `value` is an error,
/// because it would otherwise become a tombstone.
pub(super) fn decode(record: &Value, encoding: Encoding) -> Result<JsonRecord> {
    check_fields(record, &FIELDS)?;
    let encoding = match record.get("encoding").map(Value::as_str) {
        None => encoding,
        Some(Some("text")) => Encoding::Text,
        Some(Some("base64")) => Encoding::Base64,
        Some(_) => bail!(r#"`encoding` must be "text" or "base64""#),
    };
    let value = record
        .get("value")
        .context("`value` is missing; write null for a tombstone")?;
    let headers = match &record["headers"] {
        Value::Null => &[][..],
        Value::Array(headers) => headers,
        _ => bail!("`headers` must be a list of objects with `key` and `value`"),
    };
    let headers = headers
        .iter()
        .map(|it| decode_header(it, encoding))
        .collect::<Result<_>>();
    Ok(JsonRecord {
        partition: record["partition"]
            .as_i64()
            .and_then(|it| it.try_into().ok()),
        timestamp: record["timestamp"].as_i64().filter(|it| *it >= 0),
        key: decode_bytes(&record["key"], encoding).context("`key`")?,
        value: decode_bytes(value, encoding).context("`value`")?,
        headers: headers.context("`headers`")?,
    })
}

fn decode_header(header: &Value, encoding: Encoding) -> Result<JsonHeader> {
    check_fields(header, &["key", "value"])?;
    let key = decode_bytes(&header["key"], Encoding::Text).context("`key`")?;
    Ok(JsonHeader {
        key: key.context("`key` must be a string")?,
        value: decode_bytes(&header["value"], encoding).context("`value`")?,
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
pub(crate) fn encode_bytes(bytes: Option<&[u8]>) -> Value {
    bytes.map_or(Value::Null, |bytes| match str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({"base64": BASE64_STANDARD.encode(bytes)}),
    })
}

fn decode_bytes(value: &Value, encoding: Encoding) -> Result<Option<Vec<u8>>> {
    let base64 = |text: &str| BASE64_STANDARD.decode(text).context("invalid base64");
    match (value, value["base64"].as_str()) {
        (Value::Null, _) => Ok(None),
        (Value::String(text), _) if encoding == Encoding::Base64 => base64(text).map(Some),
        (Value::String(text), _) => Ok(Some(text.clone().into_bytes())),
        (Value::Object(fields), Some(text)) if fields.len() == 1 => base64(text).map(Some),
        _ => bail!(r#"expected null, a string or {{"base64": "..."}}"#),
    }
}
